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

// CloudFinalizer is the finalizer that a cloud controller adds to a Service when it creates its load balancer.
const CloudFinalizer = "service.kubernetes.io/load-balancer-cleanup"

// detectStatusAuthor determines which controller wrote status.loadBalancer.ingress. That list is atomic, so its field
// manager is the controller that changed it last. An empty list counts as written by minato.
func detectStatusAuthor(svc *corev1.Service) model.StatusAuthor {
	entries := svc.Status.LoadBalancer.Ingress
	if len(entries) == 0 {
		return model.AuthorMinato
	}

	var hasManager, managedByMetalLB bool
	for _, fields := range svc.ManagedFields {
		if !ownsLoadBalancerIngress(fields.FieldsV1) {
			continue
		}
		if fields.Manager == AddressFieldManager {
			return model.AuthorMinato
		}
		hasManager = true
		managedByMetalLB = managedByMetalLB || isMetalLBManager(fields.Manager)
	}

	// A host name or the ipMode Proxy points to a load balancer outside the cluster.
	isProxy := func(entry corev1.LoadBalancerIngress) bool {
		return entry.Hostname != "" || ptr.Deref(entry.IPMode, "") == corev1.LoadBalancerIPModeProxy
	}

	switch {
	case slices.ContainsFunc(entries, isProxy):
		return model.AuthorCloud
	case managedByMetalLB:
		// managedFields is more reliable than the finalizer, which an earlier load balancer may have left behind.
		return model.AuthorMetalLB
	case slices.Contains(svc.Finalizers, CloudFinalizer):
		return model.AuthorCloud
	case !hasManager && metalLBAnnotation(svc, "ip-allocated-from-pool") != "":
		// MetalLB's annotation is the weakest evidence, because it stays when another controller replaces MetalLB.
		return model.AuthorMetalLB
	}
	return model.AuthorUnknown
}

// isMetalLBManager reports whether a field manager belongs to MetalLB. MetalLB sets no manager name, so the API server
// uses the name of its binary.
func isMetalLBManager(manager string) bool {
	return manager == "controller" || strings.Contains(strings.ToLower(manager), "metallb")
}

// ownsLoadBalancerIngress reports whether a set of managed fields includes status.loadBalancer.ingress. It searches
// only after "loadBalancer", because a label can be named "ingress" too.
func ownsLoadBalancerIngress(fields *metav1.FieldsV1) bool {
	if fields == nil {
		return false
	}
	_, after, _ := bytes.Cut(fields.GetRawBytes(), []byte(`"f:loadBalancer"`))
	return bytes.Contains(after, []byte(`"f:ingress"`))
}
