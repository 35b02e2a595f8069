// Package announce plans which nodes announce each load balancer address, with the reason why every other node does
// not. eligibility.go finds the nodes that can serve an address. Each of them advertises it by BGP (routes.go), and one
// of them is chosen to announce it on the LAN (election.go). With direct server return, that node spreads the
// connections over the others (dsr.go), and needs no pod itself (edge.go). sharing.go settles Services that share an
// address.
//
// On the LAN, an address has one announcer at a time, because all its traffic goes to the node that answers for it.
// The announcer is chosen by rendezvous hashing. So every node comes to the same result by itself, and when a node
// goes, only its own addresses move. The hash is MetalLB's (its speaker/layer2_controller.go): a cluster
// that switches from MetalLB keeps its announcers.
//
// A node counts as alive while its Node object is Ready and the heartbeats of its agent are heard (Snapshot.Peers),
// which tell of a failure sooner than a Lease. A node that is cut off from most others announces nothing, so that after
// a network partition only one side announces. A node is left out too if the API says that it has no live agent.
//
// It sends no packets: packages announce/lan and announce/bgp do. It gives no addresses: package ipam does.
package announce

import (
	"iter"
	"net/netip"
	"slices"

	"minato/internal/model"
)

// Reason says why a node does not announce an address, or why no node does.
type Reason uint8

// The reasons. The first ones are about the address, and the others about a node.
const (
	OtherLoadBalancerActive   Reason = iota + 1 // another load balancer runs, and both would answer
	NoPool                                      // no pool has the address
	NoFrontend                                  // no Service in force has a frontend there
	NoEndpoint                                  // none of its Services has a ready endpoint
	NoAdvertisement                             // no advertisement selects its pool and one of its Services
	ExcludedByLabel                             // by a label of the node
	NotSelectedForL2                            // no L2Advertisement of the address selects the node
	NodeNotReady                                // the node is not Ready
	NoAddressInFamily                           // the node has no address of the IP family
	NodeDead                                    // its agent no longer sends heartbeats
	NodePartitioned                             // its agent hears fewer than half of the other agents
	NodeRecovering                              // its agent has only just come back
	NodeLeaving                                 // it is being removed from the cluster
	NoLocalEndpoint                             // externalTrafficPolicy is Local, and no endpoint on the node can serve
	OnlyTerminating                             // externalTrafficPolicy is Local, and the node's endpoints are terminating
	NotElected                                  // another node announces it
	NoAgent                                     // the API knows no live agent on the node, and none is heard
	OwnedByOtherLoadBalancer                    // its Services belong to another load balancer
	NotSelectedForBGP                           // no BGPAdvertisement of the address selects the node
	NoBGPPeer                                   // the node has no session with a peer that should get the address
	NetworkUnavailable                          // the node has the condition NetworkUnavailable
	NoCarrier                                   // the links on which the node would announce the address are down
	NoDSRSupport                                // its heartbeats do not say that it takes part in direct server return
	OtherSubnet                                 // packets cannot be passed to it by MAC address
	OtherServiceHasPrecedence                   // it lacks the pods of a Service that has precedence at a shared address
	AgentsTooOld                                // it has no pod, and not all agents are known to allow that
)

var reasonTexts = [...]string{
	0:                         "announced",
	OtherLoadBalancerActive:   "another load balancer runs in the cluster (minato status names it)",
	NoPool:                    "no pool has this address",
	NoFrontend:                "no node answers there: another Service has its ports, or another proxy serves its Service",
	NoEndpoint:                "no endpoint is ready",
	NoAdvertisement:           "no L2Advertisement or BGPAdvertisement selects its pool and its Service",
	NotSelectedForL2:          "no L2Advertisement selects the node",
	ExcludedByLabel:           "label node.kubernetes.io/exclude-from-external-load-balancers",
	NodeNotReady:              "node not Ready",
	NoAddressInFamily:         "node without an address of this IP family",
	NodeDead:                  "no heartbeat from the node",
	NodePartitioned:           "the node hears fewer than half of the other nodes",
	NodeRecovering:            "the node has only just come back",
	NodeLeaving:               "the node is being removed from the cluster",
	NoLocalEndpoint:           "externalTrafficPolicy is Local, and no endpoint here is ready",
	OnlyTerminating:           "externalTrafficPolicy is Local, and the endpoints here are terminating",
	NotElected:                "another node is chosen",
	NoAgent:                   "no ready minato-agent runs on the node",
	OwnedByOtherLoadBalancer:  "another load balancer serves its Service",
	NotSelectedForBGP:         "no BGPAdvertisement selects the node",
	NoBGPPeer:                 "the node has no BGPPeer for this address and its IP family",
	NetworkUnavailable:        "node condition NetworkUnavailable",
	NoCarrier:                 "its link for this address has no carrier",
	NoDSRSupport:              "its agent is too old or still starting, or the node cannot pass packets on",
	OtherSubnet:               "the node is on another subnet",
	OtherServiceHasPrecedence: "the address is shared, and an older Service has no ready endpoint here",
	AgentsTooOld:              "it has no pod, and may announce without one only if all agents are up to date and heard",
}

func (r Reason) String() string { return reasonTexts[r] }

// SkippedNode is a node that does not announce an address.
type SkippedNode struct {
	Node   string
	Reason Reason
}

func (s SkippedNode) String() string { return s.Node + ": " + s.Reason.String() }

// Announcement is what happens to one address.
type Announcement struct {
	Addr     netip.Addr
	Services []model.ServiceName // that have it, sorted
	Pool     string
	Node     string // that announces it on the LAN; empty: none
	// Interfaces of the node, of which the announcement may use only these; nil: all.
	Interfaces []string
	Reason     Reason // why no node announces it in any way; if it is 0, see LeftOut and Entries

	eligibility       *eligibility              // nil if no node may forward to it
	election          *election                 // nil unless it is announced on the LAN
	bgpAdvertisements []*model.BGPAdvertisement // that select it
	cluster           cluster                   // of the Plan that has returned the Announcement
}

// SkippedNodes gives the reason for every node that does not announce the address on the LAN. It is not stored, because
// every change of a node would then change every address.
func (a *Announcement) SkippedNodes() (all []SkippedNode) {
	if a.election == nil {
		return nil
	}
	var able [numRanks][]SkippedNode
	for n := range a.cluster.Nodes() {
		switch r, reason, can := a.election.explainNode(a.cluster, n); {
		case !can:
			all = append(all, SkippedNode{n.Name, reason})
		case n.Name != a.Node:
			able[r] = append(able[r], SkippedNode{n.Name, reason})
		}
	}
	return append(all, slices.Concat(able[:]...)...)
}

// RunnerUp returns the node that would announce the address without a.Node; empty if none could. It judges all nodes.
func (a *Announcement) RunnerUp() string {
	if a.election == nil {
		return ""
	}

	var best score
	for n := range a.cluster.Nodes() {
		s, why := a.election.scoreNode(a.cluster.evaluateNode(n))
		if why != 0 || n.Name == a.Node {
			continue
		}
		if s, ok := a.election.applyEndpointRank(s, n); ok && s.beats(best) {
			best = s
		}
	}
	return best.node
}

// HasEndpointForNode reports whether a node has an endpoint for the address, whatever its own condition is.
func (a *Announcement) HasEndpointForNode(node string) bool {
	n := a.cluster.NodeByName(node)
	if a.eligibility == nil || n == nil {
		return false
	}
	_, ok := a.eligibility.rankNode(n)
	return ok
}

// Frontends returns the frontends at the address, with their Services.
func (a *Announcement) Frontends() iter.Seq2[*model.Service, model.Frontend] {
	var services []*model.Service
	for _, name := range a.Services {
		services = append(services, a.cluster.Service(name))
	}
	return frontendsAt(a.Addr, services)
}

// CanForward reports whether a node can forward connections to the address, although another node announces it.
func (a *Announcement) CanForward(node string) bool {
	if a.election == nil || node == a.Node || a.cluster.NodeByName(node) == nil {
		return false
	}
	_, reason, _ := a.election.explainNode(a.cluster, a.cluster.NodeByName(node))
	return reason == NotElected || reason == OnlyTerminating
}

// Plan is the announcements of all addresses. It is immutable.
type Plan struct {
	cluster       cluster
	announcements model.OrderedMap[netip.Addr, *Announcement]

	nodesChanged bool
}

// NodesChanged reports whether any node may be judged differently than in the Plan before. Able may then have another
// result, also for addresses that Diff does not report.
func (p *Plan) NodesChanged() bool { return p.nodesChanged }

// Snapshot returns the snapshot that was planned.
func (p *Plan) Snapshot() *model.Snapshot { return p.cluster.Snapshot }

// New plans a snapshot.
func New(s *model.Snapshot) *Plan { return (&Plan{}).Next(s) }

// loadBalancerAddrs returns the load balancer addresses of a Service.
func loadBalancerAddrs(s *model.Service) []netip.Addr {
	if s == nil || s.Type != model.TypeLoadBalancer {
		return nil
	}
	return s.LoadBalancerAddrs
}

// Announcements lists all of them, sorted by address.
func (p *Plan) Announcements() (all []*Announcement) {
	for _, a := range p.announcements.All() {
		all = append(all, p.bindToCluster(a))
	}
	return all
}

// Lookup is what happens to one address, nil when no Service has it.
func (p *Plan) Lookup(addr netip.Addr) *Announcement {
	a, _ := p.announcements.Get(addr)
	return p.bindToCluster(a)
}

// bindToCluster returns a copy that knows the nodes of this Plan. Plans share their announcements, so these keep no snapshot.
func (p *Plan) bindToCluster(a *Announcement) *Announcement {
	if a == nil {
		return nil
	}
	bound := *a
	bound.cluster = p.cluster
	return &bound
}

// Diff calls changed for every address that was planned anew since an older plan, nil meaning that no Service has it.
// After a change of nodes, these are only the addresses that the change concerns.
func (p *Plan) Diff(older *Plan, changed func(addr netip.Addr, old, new *Announcement)) {
	p.announcements.Diff(older.announcements, func(a netip.Addr, old, new *Announcement) { changed(a, older.bindToCluster(old), p.bindToCluster(new)) })
}

// planAddress decides which node announces an address. before is its last plan, and may be nil.
func (r *planRound) planAddress(addr netip.Addr, services []*model.Service, before *Announcement) *Announcement {
	a := &Announcement{Addr: addr}
	l := r.LoadBalancing
	for _, s := range services {
		a.Services = append(a.Services, s.Name)
	}

	pool := l.PoolByAddr(addr)
	if pool != nil {
		a.Pool = pool.Name
	}

	allowed := matchingL2Advertisements(pool, services)
	routed := matchingBGPAdvertisements(pool, services)
	elsewhere := l != nil && l.Elsewhere != ""
	served, ready := frontendStatus(addr, services)
	switch {
	case elsewhere && len(l.TakenOver) == 0:
		a.Reason = OtherLoadBalancerActive
	case l != nil && (pool != nil || l.Problem != "") &&
		!slices.ContainsFunc(services, func(s *model.Service) bool { return l.Serves(s) && !l.HasForeignStatus(s) }):
		a.Reason = OwnedByOtherLoadBalancer
	case l != nil && l.Problem != "" && pool == nil:
		// Its pool may be the one with the error, so the address stays announced.
	case pool == nil:
		a.Reason = NoPool
	case len(allowed)+len(routed) == 0:
		a.Reason, a.eligibility = NoAdvertisement, newEligibility(addr, services)
	}

	switch {
	case a.Reason != 0:
		return a
	case !served:
		a.Reason = NoFrontend
	case !ready:
		a.Reason = NoEndpoint
	default:
		a.eligibility = newEligibility(addr, services)
		a.bgpAdvertisements = routed
		if len(allowed) > 0 {
			if c := r.newElection(a.eligibility, allowed, before); !elsewhere || !r.otherLoadBalancerCanAnnounce(c) {
				a.setElection(c)
			} else if len(routed) == 0 {
				a.Reason = OtherLoadBalancerActive
				a.eligibility = nil
			}
		}
	}
	return a
}

// otherLoadBalancerCanAnnounce reports whether a node that was not taken over can announce an address on the LAN. The speakers that
// remain choose one of themselves, so minato answers only for the addresses that none of them can have.
func (r *planRound) otherLoadBalancerCanAnnounce(c *election) bool {
	return slices.ContainsFunc(r.allCandidates(), func(n candidate) bool {
		if r.LoadBalancing.OwnsBGPSessions(n.Name) {
			return false
		}
		_, _, can := c.explainNode(r.cluster, n.Node)
		return can
	})
}

func (a *Announcement) setElection(c *election) {
	a.election = c
	a.Node = c.winner.node
	a.Interfaces = c.winner.interfaces
}
