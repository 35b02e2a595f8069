package announce

import (
	"cmp"
	"net/netip"
	"time"

	"minato/internal/model"
)

// DSRPort is a TCP port of an address with direct server return, and the nodes that share its connections.
type DSRPort struct {
	AddrPort netip.AddrPort
	Service  model.ServiceName
	Members  []DSRMember // sorted by name
	// the nodes with usable endpoints that get no new connections, as far as they were ever heard
	SkippedNodes []SkippedNode
}

// DSRMember is a node that may have connections. A node without endpoints is one too: its pods may still run.
type DSRMember struct {
	Node             string
	Addr             netip.Addr
	Weight           int  // its endpoints that get new connections
	HasEndpoint      bool // it has an endpoint, in any condition
	MissesHeartbeats bool // no heartbeats come, so the node may be dead, or have old orders
}

// DSRServices returns the Services of the address that ask for direct server return.
func (a *Announcement) DSRServices() (all []*model.Service) {
	for _, name := range a.Services {
		if s := a.cluster.Service(name); s.DSR {
			all = append(all, s)
		}
	}
	return all
}

// DSRPorts returns the ports with direct server return, as a node in the given subnets plans them. An address without
// ready endpoints keeps them, for the connections that are still open.
func (a *Announcement) DSRPorts(subnets []netip.Prefix) (all []DSRPort) {
	if !a.UsesLayer2() && a.Reason != NoEndpoint {
		return nil
	}
	for s, f := range frontendsAt(a.Addr, a.DSRServices()) {
		if s.PortSupportsDSR(f) {
			all = append(all, a.planDSRPort(s, f, subnets))
		}
	}
	return all
}

func (a *Announcement) planDSRPort(s *model.Service, f model.Frontend, subnets []netip.Prefix) DSRPort {
	hosts := map[string]bool{}
	for b := range s.Backends(f.PortName, f.Protocol) {
		hosts[b.NodeName] = true
	}

	var offers []dsrCandidate
	var best *dsrPriority
	for _, p := range a.cluster.Peers {
		n := a.cluster.NodeByName(p.NodeName)
		if n == nil {
			continue
		}

		o := dsrCandidate{DSRMember: DSRMember{Node: n.Name, Addr: n.Addr(a.Addr.Is6()), HasEndpoint: hosts[n.Name]}, peerState: p.State}
		var usable model.Selection
		if o.HasEndpoint {
			usable = model.Select(s, f, n, model.Outside)
			o.numEndpoints = len(usable.Backends)
		}

		o.skipReason = dsrUnreachableReason(p, o.Addr, subnets)
		if p.State == model.PeerDead && (o.skipReason != 0 || mayResetDeadNodeConns(s, n)) {
			o.skipReason = NodeDead
		}

		o.isMember = o.skipReason == 0
		if o.isMember {
			o.priority, o.skipReason = a.nodeDSRPriority(n, usable)
		}
		if o.skipReason == 0 && (best == nil || o.priority.compare(*best) < 0) {
			best = &o.priority
		}
		offers = append(offers, o)
	}

	out := DSRPort{AddrPort: f.Addr, Service: s.Name}
	for _, o := range offers {
		if o.skipReason == 0 {
			o.skipReason = o.priority.skipReason(*best)
		}
		if o.skipReason == 0 {
			o.Weight = o.numEndpoints
		} else if o.numEndpoints > 0 {
			out.SkippedNodes = append(out.SkippedNodes, SkippedNode{o.Node, o.skipReason})
		}
		if o.isMember {
			o.MissesHeartbeats = o.Weight == 0 && (o.peerState == model.PeerDead || o.peerState == model.PeerStopped)
			out.Members = append(out.Members, o.DSRMember)
		}
	}
	return out
}

// dsrCandidate is what a node can do for one port.
type dsrCandidate struct {
	DSRMember
	peerState    model.PeerState
	isMember     bool
	numEndpoints int
	priority     dsrPriority
	skipReason   Reason // it gets no new connections
}

// dsrPriority orders the nodes that could get new connections to a port. Only those with the best one do.
type dsrPriority struct {
	rank           rank
	unselected     bool   // by the L2Advertisements
	demotionReason Reason // why the rank is a reluctant one
}

func (s dsrPriority) compare(o dsrPriority) int {
	return cmp.Or(cmp.Compare(s.rank, o.rank), model.CompareBool(s.unselected, o.unselected))
}

// skipReason says why a node gets no new connections beside one with the best standing; 0 if it gets some.
func (s dsrPriority) skipReason(best dsrPriority) Reason {
	switch {
	case s.compare(best) == 0:
		return 0
	case s.unselected && !best.unselected:
		return NotSelectedForL2
	case s.rank >= rankTerminating:
		return OnlyTerminating
	}
	return s.demotionReason
}

// nodeDSRPriority judges a node with its usable endpoints of a port. It must be as fit as the announcing node has to be.
func (a *Announcement) nodeDSRPriority(n *model.Node, usable model.Selection) (dsrPriority, Reason) {
	if len(usable.Backends) == 0 || a.election == nil {
		return dsrPriority{}, NoLocalEndpoint
	}

	judged := a.cluster.evaluateNode(n)
	s, why := a.election.scoreNode(judged)
	unselected := why == NotSelectedForL2 && a.election.allowsEdgeAnnouncer()
	if unselected {
		s, why = a.election.scoreIgnoringSelectors(judged)
	}
	if why != 0 {
		return dsrPriority{}, why
	}
	if s.noCarrier && n.Name != a.Node {
		return dsrPriority{}, NoCarrier
	}

	if usable.Fallback {
		s.rank += rankTerminating
	}
	return dsrPriority{rank: s.rank, unselected: unselected, demotionReason: judged.unfitReason}, 0
}

// ConvergencePeriod is how long nodes may disagree about the members without resetting a connection.
const ConvergencePeriod = 5 * time.Second

// mayResetDeadNodeConns reports whether the connections to a silent node may be reset. Its agent may only hang, so that takes a
// second witness, or a Service that asks for such early resets.
func mayResetDeadNodeConns(s *model.Service, n *model.Node) bool {
	return !n.Ready || (s.DrainTimeout != nil && *s.DrainTimeout <= ConvergencePeriod)
}

// dsrUnreachableReason says why no packet may be passed to a node; 0 if it may.
func dsrUnreachableReason(p model.Peer, addr netip.Addr, subnets []netip.Prefix) Reason {
	switch {
	case !p.SupportsDSR:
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
