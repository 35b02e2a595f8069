package source

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/utils/ptr"

	"minato/internal/model"
	"minato/internal/source/annotation"
)

// metalLBPrefixes are the prefixes of MetalLB's annotations: the current one first, then the legacy one.
var metalLBPrefixes = []string{"metallb.io/", "metallb.universe.tf/"}

// metalLBAnnotation returns the value of a MetalLB annotation under either prefix, or "" if it is not set.
func metalLBAnnotation(svc *corev1.Service, name string) string {
	for _, prefix := range metalLBPrefixes {
		if v, ok := svc.Annotations[prefix+name]; ok {
			return strings.TrimSpace(v)
		}
	}
	return ""
}

// parseAddressRequest returns the load balancer address that a Service requests. The result is zero unless the Service
// has type LoadBalancer.
func parseAddressRequest(
	svc *corev1.Service, annotations annotation.Values, warnings *model.Warnings,
) model.AddressRequest {
	if svc.Spec.Type != corev1.ServiceTypeLoadBalancer {
		return model.AddressRequest{}
	}

	request := model.AddressRequest{
		Pool:               metalLBAnnotation(svc, "address-pool"),
		SharingKey:         metalLBAnnotation(svc, "allow-shared-ip"),
		PreferLastAddress:  annotations.Enabled(model.LastAddressAnnotation),
		Class:              ptr.Deref(svc.Spec.LoadBalancerClass, ""),
		Labels:             svc.Labels,
		IgnoredAnnotations: findIgnoredAnnotations(svc),
		StatusAuthor:       detectStatusAuthor(svc),
		AllowExcludedNodes: annotations.Enabled(model.LastResortAnnotation),
	}

	request.Addrs, request.Problem = parseRequestedAddrs(svc.Spec.LoadBalancerIP,
		metalLBAnnotation(svc, "loadBalancerIPs"))
	if request.Problem != "" {
		warnings.Addf("%s", request.Problem)
	}
	return request
}

// metalLBAnnotationNames are the Service annotations that MetalLB knows, without their prefix. Users set the first
// three, and MetalLB writes the last one.
var metalLBAnnotationNames = []string{"address-pool", "allow-shared-ip", "loadBalancerIPs", "ip-allocated-from-pool"}

// otherLoadBalancerAnnotations are the annotations that request addresses from kube-vip and Cilium, each with its
// MetalLB equivalent.
var otherLoadBalancerAnnotations = []struct{ key, metalLBName string }{
	{"kube-vip.io/loadbalancerIPs", "loadBalancerIPs"},
	{"lbipam.cilium.io/ips", "loadBalancerIPs"},
	{"io.cilium/lb-ipam-ips", "loadBalancerIPs"},
	{"lbipam.cilium.io/sharing-key", "allow-shared-ip"},
	{"io.cilium/lb-ipam-sharing-key", "allow-shared-ip"},
}

// findIgnoredAnnotations returns warnings about annotations that look like load balancer settings but have no effect.
// MetalLB and kube-proxy ignore these annotations too.
func findIgnoredAnnotations(svc *corev1.Service) model.Findings {
	var warnings model.Warnings
	for _, foreign := range otherLoadBalancerAnnotations {
		value := strings.TrimSpace(svc.Annotations[foreign.key])
		// Do not warn if the Service also has the equivalent MetalLB annotation, with the same value.
		if value != "" && value != metalLBAnnotation(svc, foreign.metalLBName) {
			warnings.Add(model.ForeignAnnotation.Findingf("minato does not read annotation %s; use %s%s",
				foreign.key, metalLBPrefixes[0], foreign.metalLBName))
		}
	}

	if unknown := unknownMetalLBAnnotations(svc); len(unknown) > 0 {
		warnings.Add(model.SettingIgnored.Sharedf("annotation %s has no effect; MetalLB's annotations are %s",
			slices.Min(unknown), strings.Join(metalLBAnnotationNames[:3], ", ")))
	}
	return warnings.All()
}

// unknownMetalLBAnnotations returns the annotation keys of svc that have a MetalLB prefix but an unknown name.
func unknownMetalLBAnnotations(svc *corev1.Service) []string {
	var unknown []string
	for key := range svc.Annotations {
		for _, prefix := range metalLBPrefixes {
			if name, ok := strings.CutPrefix(key, prefix); ok && !slices.Contains(metalLBAnnotationNames, name) {
				unknown = append(unknown, key)
			}
		}
	}
	return unknown
}

// parseRequestedAddrs parses the addresses that a Service requests in spec.loadBalancerIP (specIP) and in MetalLB's
// annotation loadBalancerIPs (annotationIPs). If they are invalid or disagree, it returns a message for the user.
func parseRequestedAddrs(specIP, annotationIPs string) (addrs []netip.Addr, problem string) {
	if annotationIPs == "" && specIP == "" {
		return nil, ""
	}

	// The annotation takes precedence, because it can list one address for each IP family.
	origin := "loadBalancerIP"
	ips := []string{specIP}
	if annotationIPs != "" {
		origin = "annotation loadBalancerIPs"
		ips = strings.Split(annotationIPs, ",")
	}

	for _, ip := range ips {
		addr, ok := parseAddr(ip)
		if !ok {
			return nil, fmt.Sprintf("%s %q is not an address", origin, strings.TrimSpace(ip))
		}

		sameFamily := func(other netip.Addr) bool { return other.Is6() == addr.Is6() }
		if slices.ContainsFunc(addrs, sameFamily) {
			return nil, fmt.Sprintf("%s %q asks for more than one address of an IP family", origin, annotationIPs)
		}
		addrs = append(addrs, addr)
	}

	// If both are set, spec.loadBalancerIP must be one of the annotation's addresses.
	specAddr, ok := parseAddr(specIP)
	if specIP != "" && (!ok || !slices.Contains(addrs, specAddr)) {
		return nil, fmt.Sprintf("loadBalancerIP %q and annotation loadBalancerIPs %q ask for different addresses",
			specIP, annotationIPs)
	}
	return addrs, ""
}
