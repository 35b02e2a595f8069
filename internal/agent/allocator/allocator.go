// Package allocator wires together the cluster-wide work for Services: address allocation, Events and announcement
// status. It runs in the controller or, without one, in the elected agent.
package allocator

import (
	"context"
	"net/netip"

	"minato/internal/loadbalancer/announce/lan"
	"minato/internal/model"
	"minato/internal/source"
	"minato/internal/statuswriter"
	"minato/internal/statuswriter/metallbstatus"
	"minato/internal/sys/netns"
)

// LeaseName returns the Lease for the allocator's leader election. It is the same in every installation, so that two
// installations never allocate addresses at once.
func LeaseName() model.ObjectName { return model.ObjectName{Namespace: "kube-system", Name: "minato"} }

// Allocator holds the dependencies of the loops that allocate load balancer addresses and record Service Events. The
// process must run in its node's network namespace.
type Allocator struct {
	API             statuswriter.API
	Builder         *source.Builder
	HeartbeatSource statuswriter.SnapshotSource // provides snapshots that include heartbeat state
	NodeName        string
	Pools           *source.LoadBalancerDefaults // nil if the loadbalancer component is disabled
}

// Writers returns the loops that only the leader runs, to be passed to statuswriter.API.RunWriters.
func (a Allocator) Writers() []func(context.Context) error {
	writers := []func(context.Context) error{statuswriter.NewEventRecorder(a.API, 0).Run}
	if a.Pools == nil {
		return writers
	}

	statuses := metallbstatus.Config{API: a.API, Namespace: a.Pools.Namespace()}
	statuses.Source = a.HeartbeatSource
	return append(writers,
		statuswriter.NewAddressWriter(statuswriter.AddressConfig{API: a.API}).Run,
		a.watchLinks,
		metallbstatus.New(statuses).Run,
		statuswriter.NewUnreachableRecorder(statuses.API, 0).Run,
	)
}

// watchLinks adds the subnets of this node's interfaces to each snapshot until ctx is done. They are used to check the
// address pools.
func (a Allocator) watchLinks(ctx context.Context) error {
	var nodeAddrs []netip.Addr
	if n := a.Builder.Current().NodeByName(a.NodeName); n != nil {
		nodeAddrs = n.Addrs
	}
	return lan.WatchLinks(ctx, netns.NS{}, nodeAddrs, func(links []lan.Link) {
		a.Builder.Update(func(b *source.Batch) {
			b.LoadBalancing.AllocatorNetworks = &model.NodeNetworks{Node: a.NodeName, Networks: lan.Networks(links)}
		})
	})
}
