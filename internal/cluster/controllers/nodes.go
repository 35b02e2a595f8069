package controllers

import (
	"context"

	"k8s.io/kubernetes/pkg/controller/nodelifecycle"
	"k8s.io/kubernetes/pkg/controller/tainteviction"
)

// Upstream's defaults for the rate at which pods are evicted from failed Nodes.
const (
	evictionRate           = 0.1
	secondaryEvictionRate  = 0.01
	largeClusterThreshold  = 50
	unhealthyZoneThreshold = 0.55
)

// addNodeControllers adds the controllers that react when the heartbeats of a Node stop.
func (b *builder) addNodeControllers(ctx context.Context) {
	core := b.informers.Core().V1()

	leases := monotonicLeaseInformer{
		LeaseInformer: b.informers.Coordination().V1().Leases(),
		renewals: &renewalCounter{
			isNodeAlive:  b.cfg.IsNodeAlive,
			overdueAfter: b.cfg.NodeMonitorGracePeriod / 2,
			lastByNode:   map[string]renewal{},
		},
	}

	// New Nodes get no extra startup grace period, because their kubelets run in this process.
	lifecycle, err := nodelifecycle.NewNodeLifecycleController(ctx, leases, core.Pods(),
		core.Nodes(), b.informers.Apps().V1().DaemonSets(), b.client,
		b.cfg.NodeMonitorPeriod, b.cfg.NodeMonitorGracePeriod, b.cfg.NodeMonitorGracePeriod,
		evictionRate, secondaryEvictionRate,
		largeClusterThreshold, unhealthyZoneThreshold)
	b.add("node-lifecycle", err, func(ctx context.Context) { lifecycle.Run(ctx) })

	evictions, err := tainteviction.New(ctx, b.client, core.Pods(), core.Nodes(), "taint-eviction-controller")
	b.add("taint-eviction", err, func(ctx context.Context) { evictions.Run(ctx) })
}
