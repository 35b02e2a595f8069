// Package dryrun computes all plans for a snapshot without applying any of them. After a panic, package source uses it
// to find the objects that cause the panic. Fuzz tests use it to plan the objects that they generate.
package dryrun

import (
	"net/netip"
	"slices"

	"minato/internal/dataplane/nftables"
	"minato/internal/loadbalancer/announce"
	"minato/internal/loadbalancer/health"
	"minato/internal/loadbalancer/ipam"
	"minato/internal/model"
	"minato/internal/route"
)

// Config provides the planning steps that need more than a snapshot. Each of them may be nil.
type Config struct {
	PlanDNS       func(*model.Service, *model.Node)         // plans the DNS records of a Service
	CheckCorefile func(*model.DNSConfig) []model.DNSProblem // parses the DNS configuration
}

// NewPlanner returns a Planner that starts from an empty snapshot. It computes node-specific plans only for snapshots
// whose Node is set.
func NewPlanner(cfg Config) model.Planner {
	initial := planner{
		Config:   cfg,
		snapshot: model.EmptySnapshot(),
		routes:   route.New(model.EmptySnapshot()),
		announce: &announce.Plan{},
	}
	return initial.planSnapshot
}

// planner holds the plans for one snapshot, from which the next snapshot is planned incrementally.
type planner struct {
	Config
	snapshot *model.Snapshot
	routes   *route.Plan
	announce *announce.Plan
	health   *health.Plan
}

// planSnapshot plans the changes from p.snapshot to s, and returns the Planner that continues from s. Most results are
// discarded, because the only purpose is to trigger any panic.
func (p planner) planSnapshot(s *model.Snapshot) model.Planner {
	changes := model.Diff(p.snapshot, s)
	if s.Node != p.snapshot.Node { // a changed Node affects the rules of every Service
		changes.Services = model.Diff(nil, s).Services
	}

	if s.Node != nil {
		p.planNode(s, changes)
	}
	if s.DNS != p.snapshot.DNS && p.CheckCorefile != nil {
		p.CheckCorefile(s.DNS)
	}
	if affectsAllocation(changes) {
		ipam.Allocate(s, nil)
	}

	routes := p.routes.Next(s)
	p.routes.Withdraw(routes)
	for _, change := range changes.Ingresses {
		routes.Findings(change.Name)
	}

	announcements := p.planAnnouncements(s)
	next := planner{Config: p.Config, snapshot: s, routes: routes, announce: announcements, health: p.health.Next(s)}
	return next.planSnapshot
}

// affectsAllocation reports whether changes can alter the allocation of load balancer addresses.
func affectsAllocation(changes model.Changes) bool {
	inputsDiffer := func(c model.ServiceChange) bool { return !ipam.SameAllocationInputs(c.Old, c.New) }
	return changes.NodesChanged || changes.LoadBalancingChanged || slices.ContainsFunc(changes.Services, inputsDiffer)
}

// planAnnouncements plans the load balancer announcements. If the node has BGP peers, it also plans the changed routes.
func (p planner) planAnnouncements(s *model.Snapshot) *announce.Plan {
	plan := p.announce.Next(s)
	if s.Node == nil || len(announce.NodeBGPPeers(s, s.Node.Name)) == 0 {
		return plan
	}

	// Routes is called only to find out whether it panics.
	plan.DiffRoutes(p.announce, s.Node.Name, func(_ netip.Addr, a *announce.Announcement) {
		if a != nil {
			a.Routes(s.Node.Name)
		}
	})
	return plan
}

// planNode plans the nftables rules of the node, and the rules and DNS records of the changed Services.
func (p planner) planNode(s *model.Snapshot, changes model.Changes) {
	const excluded = false

	nftables.PlanNode(s.Node)
	for _, change := range changes.Services {
		nftables.PlanService(change.New, s.Node, excluded)
		if p.PlanDNS != nil {
			p.PlanDNS(change.New, s.Node)
		}
	}
}
