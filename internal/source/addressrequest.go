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

// metalLBPrefixes are those of MetalLB's annotations: the present one, and the one before it.
var metalLBPrefixes = []string{"metallb.io/", "metallb.universe.tf/"}

func metalLBAnnotation(svc *corev1.Service, name string) string {
	for _, prefix := range metalLBPrefixes {
		if v, ok := svc.Annotations[prefix+name]; ok {
			return strings.TrimSpace(v)
		}
	}
	return ""
}

// parseAddressRequest reads which load balancer address a Service asks for.
func parseAddressRequest(svc *corev1.Service, annotations annotation.Values, warnings *model.Warnings) model.AddressRequest {
	if svc.Spec.Type != corev1.ServiceTypeLoadBalancer {
		return model.AddressRequest{}
	}

	request := model.AddressRequest{
		Pool:               metalLBAnnotation(svc, "address-pool"),
		SharingKey:         metalLBAnnotation(svc, "allow-shared-ip"),
		PreferLast:         annotations.Enabled(model.LastAddressAnnotation),
		Class:              ptr.Deref(svc.Spec.LoadBalancerClass, ""),
		Labels:             svc.Labels,
		IgnoredAnnotations: findIgnoredAnnotations(svc),
		StatusAuthor:       detectStatusAuthor(svc),
		LastResort:         annotations.Enabled(model.LastResortAnnotation),
	}

	request.Addrs, request.Problem = parseRequestedAddrs(svc.Spec.LoadBalancerIP, metalLBAnnotation(svc, "loadBalancerIPs"))
	if request.Problem != "" {
		warnings.Addf("%s", request.Problem)
	}
	return request
}

// metalLBAnnotationNames are MetalLB's annotations of a Service. MetalLB writes the last one itself.
var metalLBAnnotationNames = []string{"address-pool", "allow-shared-ip", "loadBalancerIPs", "ip-allocated-from-pool"}

// foreignAnnotations ask kube-vip and Cilium for addresses. Each comes with MetalLB's name for it.
var foreignAnnotations = [][2]string{
	{"kube-vip.io/loadbalancerIPs", "loadBalancerIPs"},
	{"lbipam.cilium.io/ips", "loadBalancerIPs"},
	{"io.cilium/lb-ipam-ips", "loadBalancerIPs"},
	{"lbipam.cilium.io/sharing-key", "allow-shared-ip"},
	{"io.cilium/lb-ipam-sharing-key", "allow-shared-ip"},
}

// findIgnoredAnnotations warns of the annotations that look like settings, but that MetalLB and kube-proxy ignore too.
func findIgnoredAnnotations(svc *corev1.Service) model.Findings {
	var warnings model.Warnings
	for _, a := range foreignAnnotations {
		if value := strings.TrimSpace(svc.Annotations[a[0]]); value != "" && value != metalLBAnnotation(svc, a[1]) {
			warnings.Add(model.ForeignAnnotation.Findingf("minato does not read annotation %s; use %s%s", a[0],
				metalLBPrefixes[0], a[1]))
		}
	}

	const ranges = corev1.AnnotationLoadBalancerSourceRangesKey
	if svc.Annotations[ranges] != "" && len(svc.Spec.LoadBalancerSourceRanges) == 0 {
		warnings.Add(model.SettingIgnored.Sharedf("minato keeps no client out because of annotation %s; use "+
			"spec.loadBalancerSourceRanges", ranges))
	}

	var unknown []string
	for key := range svc.Annotations {
		for _, prefix := range metalLBPrefixes {
			if name, ok := strings.CutPrefix(key, prefix); ok && !slices.Contains(metalLBAnnotationNames, name) {
				unknown = append(unknown, key)
			}
		}
	}

	if len(unknown) > 0 {
		warnings.Add(model.SettingIgnored.Sharedf("annotation %s has no effect; MetalLB's annotations are %s", slices.Min(unknown),
			strings.Join(metalLBAnnotationNames[:3], ", ")))
	}
	return warnings.All()
}

// parseRequestedAddrs reads the addresses in the field loadBalancerIP and in the annotation loadBalancerIPs.
func parseRequestedAddrs(field, list string) (addrs []netip.Addr, problem string) {
	if list == "" && field == "" {
		return nil, ""
	}

	what := "loadBalancerIP"
	given := []string{field}
	if list != "" {
		what = "annotation loadBalancerIPs"
		given = strings.Split(list, ",")
	}

	for _, s := range given {
		a, ok := parseAddr(s)
		switch {
		case !ok:
			return nil, fmt.Sprintf("%s %q is not an address", what, strings.TrimSpace(s))
		case slices.ContainsFunc(addrs, func(o netip.Addr) bool { return o.Is6() == a.Is6() }):
			return nil, fmt.Sprintf("%s %q asks for more than one address of an IP family", what, list)
		}
		addrs = append(addrs, a)
	}

	if a, ok := parseAddr(field); field != "" && (!ok || !slices.Contains(addrs, a)) {
		return nil, fmt.Sprintf("loadBalancerIP %q and annotation loadBalancerIPs %q ask for different addresses",
			field, list)
	}
	return addrs, ""
}
