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
func (r *runner) cleanUpRemovedNodes() {
	removed, err := r.inst.RemovedNodes(r.cfg)
	if err != nil {
		r.Printf("  warning: %v", err)
	}
	for _, name := range removed {
		err := r.Step("the cleanup of node "+name, name+" cleaned up", func() error { return r.cleanUpNode(name) })
		if err != nil {
			r.Printf("  warning: cleaning up node %s failed, and the next start tries again: %v", name, err)
		}
	}
}

// cleanUpNode removes a node's pods, API objects and state directory. The directory goes last, because the next start
// uses it to detect an unfinished cleanup.
func (r *runner) cleanUpNode(name string) error {
	ctx, cancel := context.WithTimeout(r.Context(), startupTimeout)
	defer cancel()

	runtime, _, err := r.containerd.ConnectCRI(ctx)
	if err != nil {
		return err
	}

	pods := kubelet.Shutdown{NodeName: name, Runtime: runtime, MaxGracePeriod: removedNodeGracePeriod}
	if err := teardown.StopRemovedNodePods(ctx, r.inst, pods, r.Reporter); err != nil {
		return err
	}

	dir := r.inst.NodeDir(name)
	if err := kubelet.RemoveNodeSandboxes(ctx, runtime, name, dir, r.inst.CgroupRoot(), r.opt.Log); err != nil {
		return err
	}

	client, err := kube.NewClient(r.api.Load().PrivilegedConfig())
	if err != nil {
		return err
	}
	if err := (membership.API{Client: client}).DeleteNode(ctx, name); err != nil {
		return fmt.Errorf("delete the node's objects: %w", err)
	}
	if err := r.fleet.SaveConditions(); err != nil {
		return err
	}
	return kubelet.RemoveStateDir(dir)
}
