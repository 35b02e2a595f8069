package controllers

import (
	"context"

	"k8s.io/kubernetes/pkg/controller/nodelifecycle"
	"k8s.io/kubernetes/pkg/controller/tainteviction"
)

// Upstream's defaults for how many Nodes may lose their pods at once.
const (
	evictionRate          = 0.1
	secondaryEvictionRate = 0.01
	largeCluster          = 50
	unhealthyZone         = 0.55
)

// nodes adds the controllers that react when the heartbeats of a Node stop.
func (b *builder) nodes(ctx context.Context) {
	core := b.inf.Core().V1()

	// A new Node needs no longer grace period than others, because its kubelet is in this process.
	leases := heartbeats{b.inf.Coordination().V1().Leases(),
		&renewals{alive: b.cfg.IsNodeAlive, late: b.cfg.NodeMonitorGracePeriod / 2, last: map[string]renewal{}}}
	lifecycle, err := nodelifecycle.NewNodeLifecycleController(ctx, leases, core.Pods(),
		core.Nodes(), b.inf.Apps().V1().DaemonSets(), b.client,
		b.cfg.NodeMonitorPeriod, b.cfg.NodeMonitorGracePeriod, b.cfg.NodeMonitorGracePeriod,
		evictionRate, secondaryEvictionRate,
		largeCluster, unhealthyZone)
	b.add("node-lifecycle", err, func(ctx context.Context) { lifecycle.Run(ctx) })

	evictions, err := tainteviction.New(ctx, b.client, core.Pods(), core.Nodes(), "taint-eviction-controller")
	b.add("taint-eviction", err, func(ctx context.Context) { evictions.Run(ctx) })
}
