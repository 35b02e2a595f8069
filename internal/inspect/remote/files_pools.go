package remote

import (
	"context"
	"net/netip"
	"slices"

	"minato/internal/gather/manifest"
	"minato/internal/loadbalancer/announce"
	"minato/internal/loadbalancer/ipam"
	"minato/internal/model"
)

// buildClusterWithPools returns the cluster for a set of manifests. If they define address pools, LoadBalancer Services
// get their addresses from those pools.
func buildClusterWithPools(ctx context.Context, set *manifest.Set) (*Cluster, error) {
	// Each step below changes set.Objects, so the cluster is rebuilt after each one.
	c, err := FromManifests(ctx, set.Objects, set.Unrendered.MayExistReason)
	if err == nil && set.AddInternalProxyServices(c.World.Snapshot) {
		c, err = FromManifests(ctx, set.Objects, set.Unrendered.MayExistReason)
	}
	if err != nil || c.World.Snapshot.LoadBalancing == nil {
		return c, err
	}

	allocateFromPools(set, c.World.Snapshot)
	c, err = FromManifests(ctx, set.Objects, set.Unrendered.MayExistReason)
	if err != nil {
		return c, err
	}
	c.World.Snapshot = withoutUnannouncedPools(c.World.Snapshot)
	return c, nil
}

// allocateFromPools replaces the placeholder load balancer addresses in set with addresses from the pools. Allocation
// problems are only warnings, because the real cluster may have more pools and advertisements.
func allocateFromPools(set *manifest.Set, s *model.Snapshot) {
	pending := s.Edit(func(e *model.Editor) {
		for svc := range s.Services() {
			created := *svc
			// Treat the Service as newly created, with an empty status.
			created.LoadBalancerAddrs = nil
			created.LoadBalancer.StatusAuthor = model.AuthorMinato
			e.SetService(&created)
		}
	})

	// Reserve the addresses that Services request explicitly. Such a Service keeps its address even if no pool grants it.
	requested := map[netip.Addr]bool{}
	for svc := range s.Services() {
		for _, a := range svc.LoadBalancer.Addrs {
			requested[a] = true
		}
	}

	for _, d := range ipam.Allocate(pending, nil).Decisions {
		if len(d.Addrs) > 0 && d.Addrs[0].IsGlobalUnicast() {
			requestedByOther := requested[d.Addrs[0]] && len(s.Service(d.Service).LoadBalancer.Addrs) == 0
			if !requestedByOther {
				set.SetLoadBalancerIPs(d.Service, d.Addrs)
			}
		}

		// If the configuration itself is invalid, that gets one warning below, instead of one for each Service here.
		if d.Problem.Text != "" && s.LoadBalancing.Problem == "" {
			set.Warn("Service", d.Service, "with only the pools in the files: "+d.Problem.String())
		}
	}

	for _, n := range s.LoadBalancing.Notes {
		if n.Reason == model.InvalidConfig || n.Reason == model.NotAdvertised { // other notes may depend on real nodes
			set.Warn(n.Object.Kind, n.Object.Name, n.Text)
		}
	}
}

// withoutUnannouncedPools removes the pools that have an address which no node announces, to avoid false alarms.
// Manifests are checked against one made-up node. The real cluster has other node labels, and may have more BGP peers
// and advertisements.
func withoutUnannouncedPools(s *model.Snapshot) *model.Snapshot {
	unannounced := map[string]bool{}
	for _, a := range announce.New(s).Announcements() {
		advertisers, _ := a.BGPAdvertisers()
		missingOnLAN := a.Node == "" && (a.UsesLayer2() || !a.UsesBGP())
		missingOnBGP := a.UsesBGP() && len(advertisers) == 0
		if missingOnLAN || missingOnBGP {
			unannounced[a.Pool] = true
		}
	}

	l := *s.LoadBalancing
	l.Pools = slices.DeleteFunc(slices.Clone(l.Pools), func(p model.Pool) bool { return unannounced[p.Name] })
	return s.Edit(func(e *model.Editor) { e.SetLoadBalancing(&l) })
}
