// Package dryrun runs all plans for a snapshot, and applies none of them. After a panic, package source uses it to find
// the objects that cause the panic. Fuzz tests use it to plan what they have read.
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

// Config has the plans that need more than a snapshot. They may be nil.
type Config struct {
	PlanDNS       func(*model.Service, *model.Node)         // plans the DNS records of a Service
	CheckCorefile func(*model.DNSConfig) []model.DNSProblem // reads the DNS configuration
}

// NewPlanner returns the Planner that starts from nothing. It makes the plans of a node only for snapshots that have
// one.
func NewPlanner(cfg Config) model.Planner {
	return planner{cfg, model.EmptySnapshot(), route.New(model.EmptySnapshot()), &announce.Plan{}, nil}.planSnapshot
}

// planner are those of one snapshot.
type planner struct {
	Config
	snapshot *model.Snapshot
	routes   *route.Plan
	announce *announce.Plan
	health   *health.Plan
}

func (p planner) planSnapshot(s *model.Snapshot) model.Planner {
	changes := model.Diff(p.snapshot, s)
	if s.Node != p.snapshot.Node {
		changes.Services = model.Diff(nil, s).Services
	}
	if s.Node != nil {
		p.planNode(s, changes)
	}
	if s.DNS != p.snapshot.DNS && p.CheckCorefile != nil {
		p.CheckCorefile(s.DNS)
	}

	if changes.Nodes || changes.LoadBalancing ||
		slices.ContainsFunc(changes.Services, func(c model.ServiceChange) bool {
			return !ipam.SameAllocationInputs(c.Old, c.New)
		}) {
		ipam.Allocate(s, nil)
	}

	routes := p.routes.Next(s)
	p.routes.Withdraw(routes)
	for _, c := range changes.Ingresses {
		routes.Findings(c.Name)
	}

	announcements := p.announce.Next(s)
	if s.Node != nil && len(announce.NodeBGPPeers(s, s.Node.Name)) > 0 {
		announcements.DiffRoutes(p.announce, s.Node.Name, func(_ netip.Addr, a *announce.Announcement) {
			if a != nil {
				a.Routes(s.Node.Name)
			}
		})
	}
	return planner{p.Config, s, routes, announcements, p.health.Next(s)}.planSnapshot
}

func (p planner) planNode(s *model.Snapshot, changes model.Changes) {
	nftables.PlanNode(s.Node)
	for _, c := range changes.Services {
		nftables.PlanService(c.New, s.Node, false)
		if p.PlanDNS != nil {
			p.PlanDNS(c.New, s.Node)
		}
	}
}
