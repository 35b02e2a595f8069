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

// annotationPrefixes are those of MetalLB's annotations: the present one, and the one before it.
var annotationPrefixes = []string{"metallb.io/", "metallb.universe.tf/"}

func metalLBAnnotation(o *corev1.Service, name string) string {
	for _, prefix := range annotationPrefixes {
		if v, ok := o.Annotations[prefix+name]; ok {
			return strings.TrimSpace(v)
		}
	}
	return ""
}

// addressRequest reads which load balancer address a Service asks for.
func addressRequest(o *corev1.Service, own annotation.Values, w *model.Warnings) model.AddressRequest {
	if o.Spec.Type != corev1.ServiceTypeLoadBalancer {
		return model.AddressRequest{}
	}

	r := model.AddressRequest{
		Pool:               metalLBAnnotation(o, "address-pool"),
		SharingKey:         metalLBAnnotation(o, "allow-shared-ip"),
		PreferLast:         own.Enabled(model.LastAddressAnnotation),
		Class:              ptr.Deref(o.Spec.LoadBalancerClass, ""),
		Labels:             o.Labels,
		IgnoredAnnotations: unreadAnnotations(o),
		StatusAuthor:       statusAuthor(o),
		LastResort:         own.Enabled(model.LastResortAnnotation),
	}

	r.Addrs, r.Problem = askedAddrs(o.Spec.LoadBalancerIP, metalLBAnnotation(o, "loadBalancerIPs"))
	if r.Problem != "" {
		w.Addf("%s", r.Problem)
	}
	return r
}

// knownAnnotations are MetalLB's annotations of a Service. MetalLB writes the last one itself.
var knownAnnotations = []string{"address-pool", "allow-shared-ip", "loadBalancerIPs", "ip-allocated-from-pool"}

// foreignAnnotations ask kube-vip and Cilium for addresses. Each comes with MetalLB's name for it.
var foreignAnnotations = [][2]string{
	{"kube-vip.io/loadbalancerIPs", "loadBalancerIPs"},
	{"lbipam.cilium.io/ips", "loadBalancerIPs"},
	{"io.cilium/lb-ipam-ips", "loadBalancerIPs"},
	{"lbipam.cilium.io/sharing-key", "allow-shared-ip"},
	{"io.cilium/lb-ipam-sharing-key", "allow-shared-ip"},
}

// unreadAnnotations warns of the annotations that look like settings, but that MetalLB and kube-proxy ignore too.
func unreadAnnotations(o *corev1.Service) model.Findings {
	var w model.Warnings
	for _, a := range foreignAnnotations {
		if value := strings.TrimSpace(o.Annotations[a[0]]); value != "" && value != metalLBAnnotation(o, a[1]) {
			w.Add(model.ForeignAnnotation.Findingf("minato does not read annotation %s; use %s%s", a[0],
				annotationPrefixes[0], a[1]))
		}
	}

	const ranges = corev1.AnnotationLoadBalancerSourceRangesKey
	if o.Annotations[ranges] != "" && len(o.Spec.LoadBalancerSourceRanges) == 0 {
		w.Add(model.SettingIgnored.Sharedf("minato keeps no client out because of annotation %s; use "+
			"spec.loadBalancerSourceRanges", ranges))
	}

	var unknown []string
	for key := range o.Annotations {
		for _, prefix := range annotationPrefixes {
			if name, ok := strings.CutPrefix(key, prefix); ok && !slices.Contains(knownAnnotations, name) {
				unknown = append(unknown, key)
			}
		}
	}

	if len(unknown) > 0 {
		w.Add(model.SettingIgnored.Sharedf("annotation %s has no effect; MetalLB's annotations are %s", slices.Min(unknown),
			strings.Join(knownAnnotations[:3], ", ")))
	}
	return w.All()
}

// askedAddrs reads the addresses in the field loadBalancerIP and in the annotation loadBalancerIPs.
func askedAddrs(field, list string) (addrs []netip.Addr, problem string) {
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
