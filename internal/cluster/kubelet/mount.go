//go:build linux

package kubelet

import (
	"context"
	"fmt"
	"maps"
	"time"

	v1 "k8s.io/api/core/v1"
	kubecontainer "k8s.io/kubernetes/pkg/kubelet/container"
	"k8s.io/kubernetes/pkg/kubelet/events"

	"minato/internal/cluster/kubelet/volumes"
)

// volumeRefreshInterval is how often volumes are refreshed, to renew tokens and pick up changes that a watch missed.
const volumeRefreshInterval = 30 * time.Second

// podVolumes sets up the volumes of one pod and keeps them up to date.
type podVolumes struct {
	volumes.Volumes
	sources  *podDataSources
	recorder *recorder

	mounted       map[string]volumes.Volume // by name; nil before the first success
	nextRefreshAt time.Time
	syncedPod     *v1.Pod // the version of the pod whose labels and annotations the volumes contain
}

// sync sets up the pod's volumes, and refreshes them when they are due. stale forces a refresh; it means that a
// ConfigMap or Secret of the pod has changed.
func (v *podVolumes) sync(ctx context.Context, pod *v1.Pod, observed *kubecontainer.PodStatus, stale bool) error {
	// Refresh the volumes if the pod's labels or annotations have changed, because downward API volumes may contain them.
	podChanged := v.syncedPod == nil ||
		!maps.Equal(v.syncedPod.Labels, pod.Labels) ||
		!maps.Equal(v.syncedPod.Annotations, pod.Annotations)
	upToDate := v.mounted != nil && !stale && !podChanged
	if upToDate && time.Now().Before(v.nextRefreshAt) {
		return nil
	}

	src, err := v.sources.forPod(ctx, pod, observed.IPs)
	if err != nil {
		return err
	}

	mounted, err := v.Sync(ctx, pod, src)
	if err != nil {
		if ctx.Err() == nil {
			v.recorder.Event(pod, v1.EventTypeWarning, events.FailedMountVolume, err.Error())
		}
		if v.mounted == nil {
			return fmt.Errorf("volumes: %w", err)
		}
		// Only a refresh failed. The pod can run with the old contents, so just try again soon.
		v.nextRefreshAt = time.Now().Add(minRetryDelay)
		return nil
	}

	v.mounted = mounted
	v.nextRefreshAt = time.Now().Add(volumeRefreshInterval)
	v.syncedPod = pod
	return nil
}
