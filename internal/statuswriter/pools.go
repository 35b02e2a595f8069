package statuswriter

import (
	"context"
	"encoding/json"
	"fmt"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"minato/internal/loadbalancer/ipam"
	"minato/internal/model"
	"minato/internal/source/kube"
)

// poolStatus is the status of an IPAddressPool: how many of its addresses are assigned, and how many are free.
type poolStatus struct {
	AssignedIPv4  int64 `json:"assignedIPv4"`
	AssignedIPv6  int64 `json:"assignedIPv6"`
	AvailableIPv4 int64 `json:"availableIPv4"`
	AvailableIPv6 int64 `json:"availableIPv6"`
}

// writePools updates the status of each IPAddressPool whose counts have changed. It returns the delay before a retry,
// or 0 if no write failed.
func (w *AddressWriter) writePools(
	ctx context.Context, l *model.LoadBalancing, p *ipam.Plan,
) (requeueAfter time.Duration) {
	written := map[model.ConfigObject]poolStatus{}
	for pool, status := range poolStatuses(l, p) {
		last, known := w.writtenPools[pool]
		if !known || last != status {
			if err := w.writePool(ctx, pool, status); err != nil {
				w.cfg.Log.Warn("the status of an address pool was not written", "pool", pool.Name.Name, "error", err)
				requeueAfter = w.cfg.MaxRetryDelay
				continue
			}
		}
		written[pool] = status
	}

	w.writtenPools = written
	return requeueAfter
}

func (w *AddressWriter) writePool(ctx context.Context, pool model.ConfigObject, status poolStatus) error {
	client := kube.DynamicClient(w.cfg.Client)
	if client == nil {
		return nil
	}

	patch, err := json.Marshal(map[string]any{"metadata": map[string]string{"uid": pool.UID}, "status": status})
	if err == nil {
		_, err = client.Resource(kube.MetalLBResource("ipaddresspools")).Namespace(pool.Name.Namespace).Patch(ctx,
			pool.Name.Name,
			types.MergePatchType, patch, metav1.PatchOptions{}, "status")
	}
	if err != nil {
		return fmt.Errorf("write the status of %s: %w", pool, err)
	}
	return nil
}

func poolStatuses(l *model.LoadBalancing, p *ipam.Plan) map[model.ConfigObject]poolStatus {
	statuses := map[model.ConfigObject]poolStatus{}
	for _, pool := range l.Pools {
		if pool.Object.Kind != "IPAddressPool" {
			continue
		}

		s := poolStatus{AvailableIPv4: pool.Size(false), AvailableIPv6: pool.Size(true)}
		s.AssignedIPv4 = int64(p.AssignedCounts[ipam.PoolFamily{Object: pool.Object}])
		s.AssignedIPv6 = int64(p.AssignedCounts[ipam.PoolFamily{Object: pool.Object, IPv6: true}])
		s.AvailableIPv4 -= s.AssignedIPv4
		s.AvailableIPv6 -= s.AssignedIPv6
		statuses[pool.Object] = s
	}
	return statuses
}
