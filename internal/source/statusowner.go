package source

import (
	"bytes"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/utils/ptr"

	"minato/internal/model"
)

// AddressFieldManager is the field manager with which minato writes load balancer addresses.
const AddressFieldManager = "minato-addresses"

// CloudFinalizer is put on a Service by the cloud controller that makes its load balancer.
const CloudFinalizer = "service.kubernetes.io/load-balancer-cleanup"

// detectStatusAuthor finds out which program has written status.loadBalancer.ingress. The list is atomic, so its field
// manager is the last program that has changed it.
func detectStatusAuthor(svc *corev1.Service) model.StatusAuthor {
	ingress := svc.Status.LoadBalancer.Ingress
	if len(ingress) == 0 {
		return model.AuthorMinato
	}

	hasManager, byMetalLB := false, false
	for _, f := range svc.ManagedFields {
		if !ownsLoadBalancerIngress(f.FieldsV1) {
			continue
		}
		hasManager = true
		if f.Manager == AddressFieldManager {
			return model.AuthorMinato
		}
		// MetalLB names no manager, so the API takes the name of its program.
		byMetalLB = byMetalLB || f.Manager == "controller" || strings.Contains(strings.ToLower(f.Manager), "metallb")
	}

	isProxy := func(in corev1.LoadBalancerIngress) bool {
		return in.Hostname != "" || ptr.Deref(in.IPMode, "") == corev1.LoadBalancerIPModeProxy
	}

	switch {
	case slices.ContainsFunc(ingress, isProxy):
		return model.AuthorCloud
	case byMetalLB: // the finalizer may be left from an earlier load balancer, such as that of k3s
		return model.AuthorMetalLB
	case slices.Contains(svc.Finalizers, CloudFinalizer):
		return model.AuthorCloud
	case !hasManager && metalLBAnnotation(svc, "ip-allocated-from-pool") != "": // it stays when another program follows MetalLB
		return model.AuthorMetalLB
	}
	return model.AuthorUnknown
}

// ownsLoadBalancerIngress reports whether the fields of a manager include status.loadBalancer.ingress. A label can have that name
// too.
func ownsLoadBalancerIngress(fields *metav1.FieldsV1) bool {
	if fields == nil {
		return false
	}
	_, below, _ := bytes.Cut(fields.GetRawBytes(), []byte(`"f:loadBalancer"`))
	return bytes.Contains(below, []byte(`"f:ingress"`))
}
