package run

import (
	"context"
	"fmt"
	"time"

	"minato/internal/cluster/kubelet"
	"minato/internal/cluster/membership"
	"minato/internal/run/teardown"
	"minato/internal/source/kube"
)

// removedNodeGracePeriod caps the grace period of a removed node's remaining pods, which have already lost their
// network.
const removedNodeGracePeriod = 10 * time.Second

// cleanUpRemovedNodes deletes the leftovers of nodes that are no longer configured. Failures are only warnings: the
// cluster works regardless, and the next start tries again.
func (u *runner) cleanUpRemovedNodes() {
	removed, err := u.inst.RemovedNodes(u.cfg)
	if err != nil {
		u.Printf("  warning: %v", err)
	}
	for _, name := range removed {
		if err := u.Step("remains of node "+name, func() error { return u.cleanUpNode(name) }); err != nil {
			u.Printf("  warning: the next start tries again to clear node %s: %v", name, err)
		}
	}
}

// cleanUpNode removes a node's pods, API objects and state directory. The directory goes last, because the next start
// uses it to detect an unfinished cleanup.
func (u *runner) cleanUpNode(name string) error {
	ctx, cancel := context.WithTimeout(u.Context(), startupTimeout)
	defer cancel()

	runtime, _, err := u.containerd.ConnectCRI(ctx)
	if err != nil {
		return err
	}

	pods := kubelet.Shutdown{NodeName: name, Runtime: runtime, MaxGracePeriod: removedNodeGracePeriod}
	if err := teardown.StopRemovedNodePods(ctx, u.inst, pods, u.Reporter); err != nil {
		return err
	}

	dir := u.inst.NodeDir(name)
	if err := kubelet.RemoveNodeSandboxes(ctx, runtime, name, dir, u.inst.CgroupRoot(), u.opt.Log); err != nil {
		return err
	}

	client, err := kube.NewClient(u.api.Load().PrivilegedConfig())
	if err != nil {
		return err
	}
	if err := (membership.API{Client: client}).DeleteNode(ctx, name); err != nil {
		return fmt.Errorf("delete the node's objects: %w", err)
	}
	if err := u.fleet.SaveConditions(); err != nil {
		return err
	}
	return kubelet.RemoveStateDir(dir)
}
