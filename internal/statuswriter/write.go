package statuswriter

import (
	"context"
	"fmt"
	"net/netip"
	"slices"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	applycorev1 "k8s.io/client-go/applyconfigurations/core/v1"

	"minato/internal/loadbalancer/ipam"
	"minato/internal/model"
	"minato/internal/source"
)

// FieldManager is the field manager with which an AddressWriter writes load balancer addresses.
const FieldManager = source.AddressFieldManager

// writeDecision writes the decided addresses into the status of a Service, and reports whether the status now has them.
// If the Service's addresses have changed since snapshot s, it writes nothing, because the next snapshot leads to a new
// decision.
//
// It may run concurrently with reconcile, so it must not modify w.
func (w *AddressWriter) writeDecision(ctx context.Context, s *model.Snapshot, d *ipam.Decision) (done bool, err error) {
	svc, err := w.cfg.Client.CoreV1().Services(d.Service.Namespace).Get(ctx, d.Service.Name, metav1.GetOptions{})
	if apierrors.IsNotFound(err) {
		return false, nil
	}
	if err != nil {
		return false, fmt.Errorf("read Service %s: %w", d.Service, err)
	}

	newest := &source.ConvertService(svc).Service
	switch {
	case slices.Equal(newest.LoadBalancerAddrs, d.Addrs):
		return true, nil // already written, but the snapshot does not show it yet
	case !newest.Created.Equal(s.Service(d.Service).Created), !slices.Equal(newest.LoadBalancerAddrs, d.PreviousAddrs):
		return false, nil // the Service was recreated, or its addresses have changed
	case s.LoadBalancing.HasForeignStatus(newest):
		return false, nil // another load balancer owns the status
	}

	err = w.setStatus(ctx, svc, d.Addrs)
	if apierrors.IsNotFound(err) {
		return false, nil
	}
	if err != nil {
		return false, fmt.Errorf("write the status of Service %s: %w", d.Service, err)
	}

	w.recordAssignment(svc, d)
	return true, nil
}

// setStatus replaces the load balancer addresses of svc. It fails with a conflict if the API server has a newer
// version.
func (w *AddressWriter) setStatus(ctx context.Context, svc *corev1.Service, addrs []netip.Addr) (err error) {
	services := w.cfg.Client.CoreV1().Services(svc.Namespace)
	if len(addrs) == 0 { // use a merge patch: server-side apply cannot remove addresses written by MetalLB
		patch := fmt.Appendf(nil, `{"metadata":{"uid":%q,"resourceVersion":%q},"status":{"loadBalancer":{"ingress":null}}}`,
			svc.UID, svc.ResourceVersion)
		_, err = services.Patch(ctx, svc.Name, types.MergePatchType, patch, metav1.PatchOptions{FieldManager: FieldManager},
			"status")
		return err
	}

	patch := applycorev1.Service(svc.Name, svc.Namespace).WithUID(svc.UID).WithResourceVersion(svc.ResourceVersion)
	patch.WithStatus(applycorev1.ServiceStatus().WithLoadBalancer(
		applycorev1.LoadBalancerStatus().WithIngress(loadBalancerIngress(addrs)...)))
	_, err = services.ApplyStatus(ctx, patch, metav1.ApplyOptions{FieldManager: FieldManager, Force: true})
	return err
}

// recordAssignment records Events and logs that the addresses of a Service were assigned or released.
func (w *AddressWriter) recordAssignment(svc *corev1.Service, d *ipam.Decision) {
	if d.ReleaseReason != "" {
		w.cfg.Events.Eventf(svc, corev1.EventTypeNormal, "ClearAssignment", "Removed %q: %s",
			d.PreviousAddrs, d.ReleaseReason)
	}
	if len(d.Addrs) > 0 {
		w.cfg.Events.Eventf(svc, corev1.EventTypeNormal, "IPAllocated", "Assigned IP %q", d.Addrs)
	}

	w.cfg.Log.Info("wrote the addresses of a Service",
		"service", d.Service, "addresses", d.Addrs, "before", d.PreviousAddrs, "reason", d.ReleaseReason)
}

// loadBalancerIngress converts addresses to status entries with ipMode VIP. That mode says that packets arrive with the
// address as their destination, so nodes may translate it themselves (KEP-1860).
func loadBalancerIngress(addrs []netip.Addr) (entries []*applycorev1.LoadBalancerIngressApplyConfiguration) {
	for _, a := range addrs {
		entries = append(entries,
			applycorev1.LoadBalancerIngress().WithIP(a.String()).WithIPMode(corev1.LoadBalancerIPModeVIP))
	}
	return entries
}
