package remote

import (
	"context"
	"net/netip"
	"slices"

	"minato/internal/loadbalancer/announce"
	"minato/internal/loadbalancer/ipam"
	"minato/internal/model"
	"minato/internal/source/manifest"
)

// planFiles returns the cluster of some manifests. If they have pools, Services get their addresses from these.
func planFiles(ctx context.Context, set *manifest.Set) (*Cluster, error) {
	c, err := Planned(ctx, set.Objects, set.Elsewhere.Unseen)
	if err == nil && set.AddInternalFronts(c.World.Snapshot) {
		c, err = Planned(ctx, set.Objects, set.Elsewhere.Unseen)
	}
	if err != nil || c.World.Snapshot.LoadBalancing == nil {
		return c, err
	}
	allocate(set, c.World.Snapshot)
	if c, err = Planned(ctx, set.Objects, set.Elsewhere.Unseen); err == nil {
		c.World.Snapshot = withAnnouncedPools(c.World.Snapshot)
	}
	return c, err
}

// allocate replaces the made-up load balancer addresses. Its problems are only warnings, because the cluster may have
// further pools and advertisements.
func allocate(set *manifest.Set, s *model.Snapshot) {
	pending := s.With(func(e *model.Edit) {
		for svc := range s.Services() {
			created := *svc
			created.LoadBalancerAddrs, created.LoadBalancer.Author = nil, model.ByMinato // as with an empty status
			e.SetService(&created)
		}
	})
	// A Service keeps the address that it asks for even if no pool gives it, so no other one may get that.
	asked := map[netip.Addr]bool{}
	for svc := range s.Services() {
		for _, a := range svc.LoadBalancer.Addrs {
			asked[a] = true
		}
	}
	for _, d := range ipam.Allocate(pending, nil).Decisions {
		if len(d.Addrs) > 0 && d.Addrs[0].IsGlobalUnicast() &&
			(!asked[d.Addrs[0]] || len(s.Service(d.Service).LoadBalancer.Addrs) > 0) {
			set.SetBalancerAddrs(d.Service, d.Addrs)
		}
		// An invalid pool gets one warning, not one for each Service.
		if d.Problem.Text != "" && s.LoadBalancing.Problem == "" {
			set.Warn("Service", d.Service, "with only the pools in the files: "+d.Problem.String())
		}
	}
	for _, n := range s.LoadBalancing.Notes {
		if n.Reason == model.InvalidConfig || n.Reason == model.NotAdvertised { // the others may be about the nodes
			set.Warn(n.Object.Kind, n.Object.Name, n.Text)
		}
	}
}

// withAnnouncedPools leaves out the pools with an address that the made-up node does not announce. A real node may: it
// has other labels, and there may be peers and advertisements that are not in the files.
func withAnnouncedPools(s *model.Snapshot) *model.Snapshot {
	unknown := map[string]bool{}
	for _, a := range announce.New(s).Announcements() {
		if entries, _ := a.Entries(); a.Node == "" && (a.Layer2() || !a.Routed()) || a.Routed() && len(entries) == 0 {
			unknown[a.Pool] = true
		}
	}
	l := *s.LoadBalancing
	l.Pools = slices.DeleteFunc(slices.Clone(l.Pools), func(p model.Pool) bool { return unknown[p.Name] })
	return s.With(func(e *model.Edit) { e.SetLoadBalancing(&l) })
}
