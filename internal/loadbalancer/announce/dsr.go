package announce

import (
	"cmp"
	"maps"
	"net/netip"
	"slices"
	"time"

	"minato/internal/model"
)

// DSRPort is a TCP port that uses direct server return (DSR), with the nodes that share its connections.
type DSRPort struct {
	AddrPort netip.AddrPort
	Service  model.ServiceName
	Members  []DSRMember // sorted by name
	// SkippedNodes lists the nodes that have usable endpoints but receive no new connections. Nodes with an unknown
	// agent, and those far beyond MaxDSRMembers, are omitted.
	SkippedNodes []SkippedNode
}

// DSRMember is a node that may hold connections to a DSRPort. A node without endpoints is a member too, because a pod
// that is no longer an endpoint may still serve open connections.
type DSRMember struct {
	Node             string
	Addr             netip.Addr
	Weight           int  // the number of endpoints on the node that receive new connections
	HasEndpoint      bool // the node has an endpoint, ready or not
	MissesHeartbeats bool // the node may be dead, or its hung agent may have left outdated rules
}

// DSRServices returns the Services at the address that request direct server return.
func (a *Announcement) DSRServices() []*model.Service {
	var services []*model.Service
	for _, name := range a.Services {
		if svc := a.cluster.Service(name); svc.DSR {
			services = append(services, svc)
		}
	}
	return services
}

// DSRPorts returns the ports of the address that use direct server return, as seen from a node in the given subnets.
// An address without ready endpoints keeps its ports, so that open connections continue to work.
func (a *Announcement) DSRPorts(subnets []netip.Prefix) []DSRPort {
	if !a.UsesLayer2() && a.Reason != NoEndpoint {
		return nil
	}

	var ports []DSRPort
	for svc, frontend := range frontendsAt(a.Addr, a.DSRServices()) {
		if svc.PortSupportsDSR(frontend) {
			ports = append(ports, a.planDSRPort(svc, frontend, subnets))
		}
	}
	return ports
}

// planDSRPort determines the members of one DSR port and their weights.
func (a *Announcement) planDSRPort(svc *model.Service, frontend model.Frontend, subnets []netip.Prefix) DSRPort {
	candidates, bestPriority := a.dsrCandidates(svc, frontend, subnets)

	port := DSRPort{AddrPort: frontend.Addr, Service: svc.Name}
	for _, c := range candidates {
		// Only the nodes with the best priority receive new connections. (bestPriority is set if any skipReason is 0.)
		if c.skipReason == 0 {
			c.skipReason = c.priority.skipReason(*bestPriority)
		}

		if c.skipReason == 0 {
			c.Weight = c.numEndpoints
		} else if c.numEndpoints > 0 {
			port.SkippedNodes = append(port.SkippedNodes, SkippedNode{Node: c.Node, Reason: c.skipReason})
		}

		// A skipped node stays a member, with weight 0, because it may still hold open connections.
		if c.isMember {
			c.MissesHeartbeats = c.Weight == 0 && c.mayHaveStaleRules
			port.Members = append(port.Members, c.DSRMember)
		}
	}
	return port
}

// dsrCandidates evaluates the nodes of dsrPeers for one DSR port. best is the best priority among the
// nodes that can accept new connections, or nil if no node can.
func (a *Announcement) dsrCandidates(svc *model.Service, frontend model.Frontend,
	subnets []netip.Prefix) (candidates []dsrCandidate, best *dsrPriority) {
	hasEndpoint := map[string]bool{}
	for backend := range svc.Backends(frontend.PortName, frontend.Protocol) {
		hasEndpoint[backend.NodeName] = true
	}

	peers, spare := a.dsrPeers(hasEndpoint)
	for _, peer := range peers {
		node := a.cluster.NodeByName(peer.NodeName)
		if node == nil {
			continue
		}

		member := DSRMember{Node: node.Name, Addr: node.Addr(a.Addr.Is6()), HasEndpoint: hasEndpoint[node.Name]}
		lacksAgent := peer.Unheard && a.cluster.LacksAgent(node.Name)
		c := dsrCandidate{DSRMember: member, mayHaveStaleRules: peer.State >= model.PeerPartitioned || lacksAgent}

		var usable model.Selection
		if c.HasEndpoint {
			usable = model.Select(svc, frontend, node, model.Outside)
			c.numEndpoints = len(usable.Backends)
		}

		// A node is a member if packets can be forwarded to it. A node that misses heartbeats remains a member, so that its
		// connections survive, until mayResetDeadNodeConns gives up on them.
		c.skipReason = dsrUnreachableReason(peer, c.Addr, subnets)
		_, mayBeDead := a.cluster.Liveness.MayBeDead(node)
		isSilent := mayBeDead && peer.State != model.PeerPartitioned
		if isSilent && (c.skipReason != 0 || mayResetDeadNodeConns(svc, node)) {
			c.skipReason = NodeDead
		}

		c.isMember = c.skipReason == 0
		// Only a healthy member with usable endpoints gets a priority, and so competes for new connections.
		if c.isMember && spare[node.Name] {
			c.skipReason = BeyondDSRLimit
		} else if c.isMember {
			c.priority, c.skipReason = a.nodeDSRPriority(node, usable)
		}
		if c.skipReason == 0 && (best == nil || c.priority.compare(*best) < 0) {
			best = &c.priority
		}
		candidates = append(candidates, c)
	}
	return candidates, best
}

// MaxDSRMembers limits the nodes among which the connections to one port are spread. It is as large as a small cluster,
// so that the members stay the same when a cluster grows.
const MaxDSRMembers = model.MaxSmallClusterNodes

// dsrPeers returns the known agents that may be members of a port, sorted by name. Nodes with endpoints are preferred.
// Up to MaxDSRMembers more of them are spare: they may have had a share before a scale-up, and still hold connections.
func (a *Announcement) dsrPeers(hasEndpoint map[string]bool) (peers []model.Peer, spare map[string]bool) {
	record := a.cluster.Liveness
	if record.Unlisted == nil {
		return record.Peers, nil
	}

	names := slices.Collect(maps.Keys(hasEndpoint))
	if len(names) > MaxDSRMembers {
		names = a.preferredDSRNodes(names)[:min(len(names), 2*MaxDSRMembers)]
		spare = map[string]bool{}
		for _, name := range names[MaxDSRMembers:] {
			spare[name] = true
		}
	}

	for name := range a.cluster.AgentNodes() {
		if len(names) >= MaxDSRMembers {
			break
		}
		if !hasEndpoint[name] {
			names = append(names, name)
		}
	}

	slices.Sort(names)
	peers = make([]model.Peer, len(names))
	for i, name := range names {
		peers[i], _ = record.Peer(name)
	}
	return peers, spare
}

// preferredDSRNodes sorts nodes by rendezvous hashing, so that each address uses other nodes, and keeps them when nodes
// come and go.
func (a *Announcement) preferredDSRNodes(names []string) []string {
	suffix := hashSuffix(a.Addr)
	hashes := make(map[string]string, len(names))
	for _, name := range names {
		hash := rendezvousHash(name, suffix)
		hashes[name] = string(hash[:])
	}

	slices.SortFunc(names, func(x, y string) int { return cmp.Compare(hashes[x], hashes[y]) })
	return names
}

// dsrCandidate is a node that is being considered as a member of one DSR port.
type dsrCandidate struct {
	DSRMember
	mayHaveStaleRules bool // the node's agent is down, or does not know what the others know
	isMember          bool
	numEndpoints      int // the number of usable endpoints on the node
	priority          dsrPriority
	skipReason        Reason // why the node receives no new connections; 0 if it does
}

// dsrPriority orders the nodes that could receive new connections to a port. Only the nodes with the best priority
// receive any.
type dsrPriority struct {
	rank             rank
	notSelectedForL2 bool   // no L2Advertisement selects the node
	demotionReason   Reason // why the node ranks below healthy nodes, such as NodeRecovering; 0 if it does not
}

func (p dsrPriority) compare(other dsrPriority) int {
	return cmp.Or(cmp.Compare(p.rank, other.rank), model.CompareBool(p.notSelectedForL2, other.notSelectedForL2))
}

// skipReason explains why a node with priority p receives no new connections. It returns 0 if p ties with best.
func (p dsrPriority) skipReason(best dsrPriority) Reason {
	switch {
	case p.compare(best) == 0:
		return 0
	case p.notSelectedForL2 && !best.notSelectedForL2:
		return NotSelectedForL2
	case p.rank >= rankTerminating:
		return OnlyTerminating
	}
	return p.demotionReason
}

// nodeDSRPriority returns a node's priority for a port, given its usable endpoints, or the reason why it cannot accept
// new connections. The node must meet the same health requirements as an announcing node.
func (a *Announcement) nodeDSRPriority(node *model.Node, usable model.Selection) (dsrPriority, Reason) {
	if len(usable.Backends) == 0 || a.election == nil {
		return dsrPriority{}, NoLocalEndpoint
	}

	cand := a.cluster.evaluateNode(node)
	// Score the node as in the election. A node that no L2Advertisement selects is normally ruled out. But if the
	// announcer needs no pod of its own, such a node may receive connections, at a lower priority.
	s, reason := a.election.scoreNode(cand)
	unselected := reason == NotSelectedForL2 && a.election.allowsAnnouncerWithoutPod()
	if unselected {
		s, reason = a.election.scoreIgnoringSelectors(cand)
	}
	if reason != 0 {
		return dsrPriority{}, reason
	}
	if s.noCarrier && node.Name != a.Node {
		return dsrPriority{}, NoCarrier
	}

	// Fallback means that the node has only terminating endpoints.
	if usable.UsesTerminating {
		s.rank += rankTerminating
	}
	return dsrPriority{rank: s.rank, notSelectedForL2: unselected, demotionReason: cand.unfitReason}, 0
}

// ConvergencePeriod is how long all nodes are given to learn of a change in the members of a DSR port. During this
// time, a packet of an unknown connection is dropped instead of being answered with a TCP reset.
const ConvergencePeriod = 5 * time.Second

// mayResetDeadNodeConns reports whether to give up on the connections of a node that misses heartbeats. Missed
// heartbeats alone are not enough, because only the agent may be hung. The Node must also be NotReady, or the Service
// must have a very short drain timeout.
func mayResetDeadNodeConns(svc *model.Service, node *model.Node) bool {
	return !node.Ready || (svc.DrainTimeout != nil && *svc.DrainTimeout <= ConvergencePeriod)
}

// dsrUnreachableReason returns the reason why packets cannot be passed to the peer at addr, or 0 if they can.
func dsrUnreachableReason(peer model.Peer, addr netip.Addr, subnets []netip.Prefix) Reason {
	switch {
	case !peer.SupportsDSR:
		return NoDSRSupport
	case !addr.IsValid():
		return NoAddressInFamily
	case !model.PrefixesContain(subnets, addr):
		return OtherSubnet
	}
	return 0
}

// TrafficShares returns each node's fraction of the new connections.
func (p DSRPort) TrafficShares() map[string]float64 {
	shares := map[string]float64{}
	for _, order := range BucketOrders(p.Members) {
		if len(order) > 0 {
			shares[p.Members[order[0]].Node] += 1.0 / NumBuckets
		}
	}
	return shares
}
