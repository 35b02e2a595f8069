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

// buildClusterWithPools returns the cluster of some manifests. If they have pools, Services get their addresses from these.
func buildClusterWithPools(ctx context.Context, set *manifest.Set) (*Cluster, error) {
	c, err := FromManifests(ctx, set.Objects, set.Unrendered.UnseenReason)
	if err == nil && set.AddInternalProxyServices(c.World.Snapshot) {
		c, err = FromManifests(ctx, set.Objects, set.Unrendered.UnseenReason)
	}
	if err != nil || c.World.Snapshot.LoadBalancing == nil {
		return c, err
	}
	allocateFromPools(set, c.World.Snapshot)
	if c, err = FromManifests(ctx, set.Objects, set.Unrendered.UnseenReason); err == nil {
		c.World.Snapshot = withAnnouncedPools(c.World.Snapshot)
	}
	return c, err
}

// allocateFromPools replaces the made-up load balancer addresses. Its problems are only warnings, because the cluster may have
// further pools and advertisements.
func allocateFromPools(set *manifest.Set, s *model.Snapshot) {
	pending := s.Edit(func(e *model.Editor) {
		for svc := range s.Services() {
			created := *svc
			// as with an empty status
			created.LoadBalancerAddrs = nil
			created.LoadBalancer.StatusAuthor = model.AuthorMinato
			e.SetService(&created)
		}
	})

	// A Service keeps the address that it asks for even if no pool gives it, so no other one may get that.
	requested := map[netip.Addr]bool{}
	for svc := range s.Services() {
		for _, a := range svc.LoadBalancer.Addrs {
			requested[a] = true
		}
	}

	for _, d := range ipam.Allocate(pending, nil).Decisions {
		if len(d.Addrs) > 0 && d.Addrs[0].IsGlobalUnicast() &&
			(!requested[d.Addrs[0]] || len(s.Service(d.Service).LoadBalancer.Addrs) > 0) {
			set.SetLoadBalancerIPs(d.Service, d.Addrs)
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
	unannounced := map[string]bool{}
	for _, a := range announce.New(s).Announcements() {
		if entries, _ := a.BGPAdvertisers(); (a.Node == "" && (a.UsesLayer2() || !a.UsesBGP())) ||
			(a.UsesBGP() && len(entries) == 0) {
			unannounced[a.Pool] = true
		}
	}
	l := *s.LoadBalancing
	l.Pools = slices.DeleteFunc(slices.Clone(l.Pools), func(p model.Pool) bool { return unannounced[p.Name] })
	return s.Edit(func(e *model.Editor) { e.SetLoadBalancing(&l) })
}
