package containerd

import (
	"context"
	"fmt"
	"net/netip"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"minato/internal/model"
)

// ListSandboxes returns the pod sandboxes that have at least one IP address.
func (d *Daemon) ListSandboxes(ctx context.Context) (sandboxes []model.Sandbox, err error) {
	runtime, err := d.paths.connectRuntime(ctx)
	if err != nil {
		return nil, fmt.Errorf("connect to containerd: %w", err)
	}
	defer runtime.Close(ctx)

	list, err := runtime.ListPodSandbox(ctx, nil)
	if err != nil {
		return nil, fmt.Errorf("list the sandboxes: %w", err)
	}

	for _, listed := range list {
		resp, err := runtime.PodSandboxStatus(ctx, listed.Id, false)
		if status.Code(err) == codes.NotFound {
			continue
		}
		if err != nil {
			d.cfg.Log.Warn("a sandbox cannot be read; with NetworkPolicies, its pod has no network", "error", err)
			continue
		}

		pod := listed.GetMetadata()
		network := resp.GetStatus().GetNetwork()
		s := model.Sandbox{
			ID:  listed.Id,
			UID: pod.GetUid(),
			Pod: model.ObjectName{Namespace: pod.GetNamespace(), Name: pod.GetName()},
		}

		texts := []string{network.GetIp()}
		for _, extra := range network.GetAdditionalIps() {
			texts = append(texts, extra.GetIp())
		}

		for _, text := range texts {
			if a, err := netip.ParseAddr(text); err == nil {
				s.Addrs = append(s.Addrs, a)
			}
		}

		if len(s.Addrs) > 0 {
			sandboxes = append(sandboxes, s)
		}
	}
	return sandboxes, nil
}
