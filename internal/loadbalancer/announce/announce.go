// Package announce plans which nodes announce each load balancer address, and explains why the other nodes do not.
//
//   - eligibility.go finds the nodes that can serve an address.
//   - routes.go plans the BGP routes that each of these nodes advertises.
//   - election.go elects the one node that announces the address on the LAN.
//   - dsr.go plans how that node distributes connections to other nodes with direct server return (DSR).
//   - edge.go lets a node without a pod announce an address that uses DSR.
//   - sharing.go decides which Service has precedence when several share an address.
//
// On the LAN, an address has one announcer at a time, because all its traffic goes to the node that answers for it.
// The announcer is elected by rendezvous hashing. Every node therefore computes the same result on its own, and when a
// node fails, only its own addresses move. The hash is the same as in MetalLB's speaker/layer2_controller.go, so a
// cluster that migrates from MetalLB keeps its announcers.
//
// A node counts as alive while its Node object is Ready, and Snapshot.Liveness does not list it as failed. A node is
// also skipped if the API reports no live agent on it. While the agent is in doubt, the LAN may correct the election;
// see correction.go.
//
// This package sends no packets; announce/lan and announce/bgp do. Addresses are allocated by package ipam.
package announce

import (
	"iter"
	"net/netip"
	"slices"

	"minato/internal/model"
)

// Reason explains why a node does not announce an address, or why no node does. The zero value means that nothing
// prevents the announcement.
type Reason uint8

// Reasons for not announcing an address. Some apply to the address as a whole, others to a single node.
const (
	OtherLoadBalancerActive   Reason = iota + 1 // another load balancer is running, and may announce it too
	NoPool                                      // no pool contains the address
	NoFrontend                                  // no Service currently accepts traffic at the address
	NoEndpoint                                  // none of its Services has a ready endpoint
	NoAdvertisement                             // no L2Advertisement or BGPAdvertisement selects the address
	ExcludedByLabel                             // the node's label excludes it from load balancers
	NotSelectedForL2                            // no L2Advertisement of the address selects the node
	NodeNotReady                                // the node is not Ready
	NoAddressInFamily                           // the node has no address of the IP family
	NodeDead                                    // the node's agent no longer sends heartbeats
	NodePartitioned                             // the node's agent hears fewer than half of the other agents
	NodeRecovering                              // the node's agent has only just come back
	NodeLeaving                                 // the node is being removed from the cluster
	NoLocalEndpoint                             // externalTrafficPolicy is Local, and no endpoint on the node can serve
	OnlyTerminating                             // externalTrafficPolicy is Local, and the node's endpoints are terminating
	NotElected                                  // another node won the election
	NoAgent                                     // the API reports no live agent on the node, and no heartbeats arrive
	OwnedByOtherLoadBalancer                    // the Services belong to another load balancer
	NotSelectedForBGP                           // no BGPAdvertisement of the address selects the node
	NoBGPPeer                                   // the node has no session with a peer that should get the address
	NetworkUnavailable                          // the node has the condition NetworkUnavailable
	NoCarrier                                   // the node's interfaces for the address are down
	NoDSRSupport                                // the node's heartbeats do not advertise DSR support
	OtherSubnet                                 // the node is on another subnet, so it cannot be reached by MAC address
	OtherServiceHasPrecedence                   // the address is shared, and the node lacks an older Service's pods
	AgentsUnheard                               // announcing from a node without a pod needs all agents to be heard
	CorrectedByLAN                              // the node won the election, but does not answer for the address
	BeyondDSRLimit                              // MaxDSRMembers other nodes share the connections
	NoInterface                                 // another node has an interface for the address, and this one has none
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
	NoDSRSupport:              "its agent is still starting, or the node cannot pass packets on",
	OtherSubnet:               "the node is on another subnet",
	OtherServiceHasPrecedence: "the address is shared, and an older Service has no ready endpoint here",
	AgentsUnheard:             "it has no pod, and may announce without one only once all agents are heard",
	CorrectedByLAN:            "it is elected, but heartbeats fail, and ARP or NDP shows that it does not have the address",
	BeyondDSRLimit:            "enough other nodes share the connections",
	NoInterface:               "it has no interface in the subnet of this address, or none that the L2Advertisement lists",
}

func (r Reason) String() string { return reasonTexts[r] }

// SkippedNode is a node that does not announce an address.
type SkippedNode struct {
	Node   string
	Reason Reason
}

func (s SkippedNode) String() string { return s.Node + ": " + s.Reason.String() }

// Announcement describes how one load balancer address is announced, and by which nodes.
type Announcement struct {
	Addr     netip.Addr
	Services []model.ServiceName // the Services that use the address, sorted
	Pool     string
	Node     string // the node that announces the address on the LAN; empty if there is none
	// Interfaces restricts the announcement to these interfaces of Node. Nil allows all interfaces.
	Interfaces []string
	// Reason explains why the address is not announced at all. If it is 0, SkippedNodes and BGPAdvertisers give the
	// reasons for individual nodes.
	Reason Reason

	eligibility       *eligibility              // nil if no node may forward traffic for the address
	election          *election                 // nil unless the address is announced on the LAN
	bgpAdvertisements []*model.BGPAdvertisement // the BGPAdvertisements that select the address
	cluster           cluster                   // the snapshot of the Plan that returned this Announcement
}

// SkippedNodes returns every node that does not announce the address on the LAN, with the reason. Ineligible nodes come
// first, followed by the eligible ones in order of rank. The list is computed on demand, because storing it would make
// every node change affect every address.
func (a *Announcement) SkippedNodes() []SkippedNode {
	if a.election == nil {
		return nil
	}

	var ineligible []SkippedNode
	var eligibleByRank [numRanks][]SkippedNode
	for node := range a.cluster.Nodes() {
		nodeRank, reason, eligible := a.election.explainNode(a.cluster, node)
		if node.Name == a.ElectedNode() {
			reason = CorrectedByLAN
		}

		skipped := SkippedNode{Node: node.Name, Reason: reason}
		switch {
		case !eligible:
			ineligible = append(ineligible, skipped)
		case node.Name != a.Node:
			eligibleByRank[nodeRank] = append(eligibleByRank[nodeRank], skipped)
		}
	}
	return append(ineligible, slices.Concat(eligibleByRank[:]...)...)
}

// RunnerUpNode returns the node that would announce the address if a.Node were gone, or "" if no other node could. It
// evaluates every node in the cluster.
func (a *Announcement) RunnerUpNode() string {
	if a.election == nil {
		return ""
	}

	var best score
	for node := range a.cluster.Nodes() {
		s, reason := a.election.scoreNode(a.cluster.evaluateNode(node))
		if reason != 0 || node.Name == a.Node {
			continue
		}

		s, canServe := a.election.applyEndpointRank(s, node)
		if canServe && s.beats(best) {
			best = s
		}
	}
	return best.node
}

// HasEndpointForNode reports whether the node has an endpoint to forward the address's traffic to. The health of the
// node itself is ignored.
func (a *Announcement) HasEndpointForNode(node string) bool {
	n := a.cluster.NodeByName(node)
	if a.eligibility == nil || n == nil {
		return false
	}
	_, canServe := a.eligibility.rankNode(n)
	return canServe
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
	// Both reasons mean that the node is healthy and has an endpoint, and that another node has merely won the election.
	_, reason, _ := a.election.explainNode(a.cluster, a.cluster.NodeByName(node))
	return reason == NotElected || reason == OnlyTerminating
}

// Plan holds the announcements of all load balancer addresses in a snapshot. It is immutable.
type Plan struct {
	cluster       cluster
	announcements model.OrderedMap[netip.Addr, *Announcement]

	nodesChanged bool
}

// NodesChanged reports whether any node's state may differ from the previous Plan. Callers that use CanForward must
// then recheck every address, because Diff does not report all addresses for which its result has changed.
func (p *Plan) NodesChanged() bool { return p.nodesChanged }

// Snapshot returns the snapshot that the Plan was computed from.
func (p *Plan) Snapshot() *model.Snapshot { return p.cluster.Snapshot }

// New computes the Plan for a snapshot from scratch.
func New(s *model.Snapshot) *Plan { return (&Plan{}).Next(s) }

// loadBalancerAddrs returns the addresses of a Service of type LoadBalancer. svc may be nil.
func loadBalancerAddrs(svc *model.Service) []netip.Addr {
	if svc == nil || svc.Type != model.TypeLoadBalancer {
		return nil
	}
	return svc.LoadBalancerAddrs
}

// Announcements returns all announcements, sorted by address.
func (p *Plan) Announcements() []*Announcement {
	var announcements []*Announcement
	for _, a := range p.announcements.All() {
		announcements = append(announcements, p.bindToCluster(a))
	}
	return announcements
}

// Lookup returns the announcement for addr, or nil if no Service uses that address.
func (p *Plan) Lookup(addr netip.Addr) *Announcement {
	a, _ := p.announcements.Get(addr)
	return p.bindToCluster(a)
}

// bindToCluster returns a copy of the announcement that refers to this Plan's snapshot. Stored announcements are shared
// between Plans, so they cannot hold a snapshot themselves.
func (p *Plan) bindToCluster(a *Announcement) *Announcement {
	if a == nil {
		return nil
	}
	bound := *a
	bound.cluster = p.cluster
	bound.applyCorrection()
	return &bound
}

// Diff calls changed for every address that has been replanned since the older Plan. A nil announcement means that no
// Service uses the address in that Plan. After a node change, only the affected addresses are reported.
func (p *Plan) Diff(older *Plan, changed func(addr netip.Addr, old, new *Announcement)) {
	p.announcements.Diff(older.announcements, func(addr netip.Addr, old, new *Announcement) {
		changed(addr, older.bindToCluster(old), p.bindToCluster(new))
	})
}

// planAddress decides how an address is announced, and by which node. previous is the address's announcement in the
// previous Plan, and may be nil.
func (r *planRound) planAddress(addr netip.Addr, services []*model.Service, previous *Announcement) *Announcement {
	a := &Announcement{Addr: addr}
	for _, svc := range services {
		a.Services = append(a.Services, svc.Name)
	}

	pool := r.LoadBalancing.PoolByAddr(addr)
	if pool != nil {
		a.Pool = pool.Name
	}

	a.Reason = r.notManagedReason(pool, services)
	if a.Reason != 0 {
		return a
	}

	l2Ads := matchingL2Advertisements(pool, services)
	bgpAds := matchingBGPAdvertisements(pool, services)
	// Without an advertisement, nothing is announced. The eligibility is set anyway, so that HasEndpointForNode can tell
	// whether a node may drain the BGP routes that it has advertised until now.
	if len(l2Ads)+len(bgpAds) == 0 {
		a.Reason = NoAdvertisement
		a.eligibility = newEligibility(addr, services)
		return a
	}

	hasFrontend, hasEndpoint := frontendStatus(addr, services)
	if !hasFrontend {
		a.Reason = NoFrontend
		return a
	}
	if !hasEndpoint {
		a.Reason = NoEndpoint
		return a
	}

	a.eligibility = newEligibility(addr, services)
	a.bgpAdvertisements = bgpAds
	if len(l2Ads) == 0 {
		return a // the address is advertised only by BGP, which needs no election
	}

	// Elect the announcer on the LAN. During a migration from another load balancer, minato leaves the address to that
	// load balancer as long as one of its nodes can still announce it.
	e := r.newElection(a.eligibility, l2Ads, previous)
	leftToOtherLoadBalancer := r.hasOtherLoadBalancer() && r.otherLoadBalancerCanAnnounce(e)
	if !leftToOtherLoadBalancer {
		a.setElection(e)
	} else if len(bgpAds) == 0 {
		a.Reason = OtherLoadBalancerActive
		a.eligibility = nil
	}
	return a
}

// notManagedReason returns the reason why minato is not responsible for an address, or 0 if it is. pool is the pool
// that contains the address, and may be nil.
func (r *planRound) notManagedReason(pool *model.Pool, services []*model.Service) Reason {
	lb := r.LoadBalancing
	if r.hasOtherLoadBalancer() && len(lb.TakenOverNodes) == 0 {
		return OtherLoadBalancerActive
	}

	// An address outside all pools stays announced while the configuration is invalid, because its pool may be missing
	// only due to that error.
	configInvalid := lb != nil && lb.Problem != ""
	if pool == nil && !configInvalid {
		return NoPool
	}

	isOurs := func(svc *model.Service) bool { return lb.Serves(svc) && !lb.HasForeignStatus(svc) }
	if lb != nil && !slices.ContainsFunc(services, isOurs) {
		return OwnedByOtherLoadBalancer
	}
	return 0
}

// hasOtherLoadBalancer reports whether another load balancer in the cluster serves the same Services.
func (r *planRound) hasOtherLoadBalancer() bool {
	return r.LoadBalancing != nil && r.LoadBalancing.OtherLoadBalancer != ""
}

// otherLoadBalancerCanAnnounce reports whether a node that has not been migrated to minato yet can announce the address
// on the LAN. The other load balancer still runs its own election on those nodes, so minato must not announce such an
// address too.
func (r *planRound) otherLoadBalancerCanAnnounce(e *election) bool {
	return slices.ContainsFunc(r.allCandidates(), func(node candidate) bool {
		if r.LoadBalancing.OwnsBGPSessions(node.Name) {
			return false
		}
		_, _, eligible := e.explainNode(r.cluster, node.Node)
		return eligible
	})
}

// setElection stores the election and makes its winner the announcing node.
func (a *Announcement) setElection(e *election) {
	a.election = e
	a.Node = e.winner.node
	a.Interfaces = e.winner.interfaces
}
