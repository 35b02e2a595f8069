// Package allocator connects the work for the whole cluster that concerns Services: their addresses, their Events, and
// the objects that say which node announces them. The controller does it, or else one of the agents.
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

// LeaseName is the same in every installation, so that two of them never allocate addresses at once.
func LeaseName() model.ObjectName { return model.ObjectName{Namespace: "kube-system", Name: "minato"} }

// Allocator is what the work needs. The process must be in the network of its node.
type Allocator struct {
	API             statuswriter.API
	Builder         *source.Builder
	HeartbeatSource statuswriter.SnapshotSource // its snapshots say which nodes are silent
	NodeName        string
	Pools           *source.LoadBalancerDefaults // nil without the component loadbalancer
}

// Writers returns the parts of the work, for statuswriter.API.RunAll.
func (a Allocator) Writers() []func(context.Context) error {
	writers := []func(context.Context) error{statuswriter.NewEventRecorder(a.API, 0).Run}
	if a.Pools == nil {
		return writers
	}
	statuses := metallbstatus.Config{API: a.API, Namespace: a.Pools.Namespace()}
	statuses.Source = a.HeartbeatSource
	return append(writers, statuswriter.NewAddressWriter(statuswriter.AddressConfig{API: a.API}).Run,
		a.watchLinks, metallbstatus.New(statuses).Run,
		statuswriter.NewUnreachableRecorder(statuses.API, 0).Run)
}

// watchLinks keeps the networks of this node's links in the snapshots until ctx ends. The pools are compared with
// them.
func (a Allocator) watchLinks(ctx context.Context) error {
	var nodeAddrs []netip.Addr
	if n := a.Builder.Current().NodeByName(a.NodeName); n != nil {
		nodeAddrs = n.Addrs
	}
	return lan.WatchLinks(ctx, netns.NS{}, nodeAddrs, func(links []lan.Link) {
		a.Builder.Update(func(b *source.Batch) {
			b.LoadBalancing.Links = &model.NodeNetworks{Node: a.NodeName, Networks: lan.Networks(links)}
		})
	})
}
