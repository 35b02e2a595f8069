package statuswriter

import (
	"context"
	"fmt"
	"slices"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"minato/internal/model"
)

// EnsureDNSPodLabel gives a minato DNS pod the label that the cluster's DNS Service selects, unless another DNS server
// is in use. `minato migrate` adds the label to the pod template, but a later Helm upgrade can remove it.
//
// If EnsureDNSPodLabel returns an error, the pod must not become ready. Otherwise a rollout would replace labeled pods
// with unlabeled ones, which receive no queries.
func (a API) EnsureDNSPodLabel(ctx context.Context, pod string) error {
	pods := a.Client.CoreV1().Pods(model.DNSService.Namespace)
	list, err := pods.List(ctx, metav1.ListOptions{LabelSelector: model.DNSSelector})
	if err != nil {
		return fmt.Errorf("look for other DNS servers: %w", err)
	}

	servers := slices.DeleteFunc(list.Items, func(p corev1.Pod) bool {
		return p.DeletionTimestamp != nil || p.Status.Phase == corev1.PodFailed || p.Status.Phase == corev1.PodSucceeded
	})

	// Any CoreDNS pod blocks the takeover. But if a minato pod already has the label, only a ready CoreDNS pod does.
	minatoHasLabel := slices.ContainsFunc(servers, isMinatoDNS)
	for _, server := range servers {
		if server.Name == pod {
			return nil // already labeled
		}
		if isMinatoDNS(server) {
			continue
		}
		if !minatoHasLabel || slices.ContainsFunc(server.Status.Conditions, isPodReadyCondition) {
			return nil // another DNS server is in use
		}
	}

	patch := fmt.Appendf(nil, `{"metadata":{"labels":{%q:%q}}}`, model.DNSLabel, model.DNSLabelValue)
	_, err = pods.Patch(ctx, pod, types.MergePatchType, patch, metav1.PatchOptions{})
	switch {
	case err == nil:
		a.Log.Info("no other program serves the cluster's DNS, so this pod takes its queries")
	case minatoHasLabel:
		return fmt.Errorf("take the label %s, which the older pods have (or set dns.serve=true): %w", model.DNSSelector, err)
	default:
		a.Log.Warn("no pod has the label "+model.DNSSelector+", and this one cannot take it", "error", err)
	}
	return nil
}

func isMinatoDNS(p corev1.Pod) bool { return p.Labels["app.kubernetes.io/name"] == "minato-dns" }

func isPodReadyCondition(c corev1.PodCondition) bool {
	return c.Type == corev1.PodReady && c.Status == corev1.ConditionTrue
}
