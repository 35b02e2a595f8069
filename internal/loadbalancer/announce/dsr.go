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
	for s, f := range frontends(a.Addr, a.DSRServices()) {
		if s.PortSupportsDSR(f) {
			all = append(all, a.spread(s, f, subnets))
		}
	}
	return all
}

func (a *Announcement) spread(s *model.Service, f model.Frontend, subnets []netip.Prefix) DSRPort {
	hosts := map[string]bool{}
	for b := range s.Backends(f.PortName, f.Protocol) {
		hosts[b.NodeName] = true
	}

	var offers []offer
	var best *standing
	for _, p := range a.cluster.Peers {
		n := a.cluster.NodeByName(p.NodeName)
		if n == nil {
			continue
		}

		o := offer{DSRMember: DSRMember{Node: n.Name, Addr: n.Addr(a.Addr.Is6()), HasEndpoint: hosts[n.Name]}, state: p.State}
		var usable model.Selection
		if o.HasEndpoint {
			usable = model.Select(s, f, n, model.Outside)
			o.endpoints = len(usable.Backends)
		}

		o.why = unreachable(p, o.Addr, subnets)
		if p.State == model.PeerDead && (o.why != 0 || givesUp(s, n)) {
			o.why = NodeDead
		}

		o.isMember = o.why == 0
		if o.isMember {
			o.standing, o.why = a.standingOf(n, usable)
		}
		if o.why == 0 && (best == nil || o.standing.compare(*best) < 0) {
			best = &o.standing
		}
		offers = append(offers, o)
	}

	out := DSRPort{AddrPort: f.Addr, Service: s.Name}
	for _, o := range offers {
		if o.why == 0 {
			o.why = o.standing.behind(*best)
		}
		if o.why == 0 {
			o.Weight = o.endpoints
		} else if o.endpoints > 0 {
			out.SkippedNodes = append(out.SkippedNodes, SkippedNode{o.Node, o.why})
		}
		if o.isMember {
			o.MissesHeartbeats = o.Weight == 0 && (o.state == model.PeerDead || o.state == model.PeerStopped)
			out.Members = append(out.Members, o.DSRMember)
		}
	}
	return out
}

// offer is what a node can do for one port.
type offer struct {
	DSRMember
	state     model.PeerState
	isMember  bool
	endpoints int
	standing  standing
	why       Reason // it gets no new connections
}

// standing orders the nodes that could get new connections to a port. Only those with the best one do.
type standing struct {
	rank       rank
	unselected bool   // by the L2Advertisements
	reluctance Reason // why the rank is a reluctant one
}

func (s standing) compare(o standing) int {
	return cmp.Or(cmp.Compare(s.rank, o.rank), model.CompareBool(s.unselected, o.unselected))
}

// behind says why a node gets no new connections beside one with the best standing; 0 if it gets some.
func (s standing) behind(best standing) Reason {
	switch {
	case s.compare(best) == 0:
		return 0
	case s.unselected && !best.unselected:
		return NotSelectedForL2
	case s.rank >= terminating:
		return OnlyTerminating
	}
	return s.reluctance
}

// standingOf judges a node with its usable endpoints of a port. It must be as fit as the announcing node has to be.
func (a *Announcement) standingOf(n *model.Node, usable model.Selection) (standing, Reason) {
	if len(usable.Backends) == 0 || a.choice == nil {
		return standing{}, NoLocalEndpoint
	}

	judged := a.cluster.judge(n)
	s, why := a.choice.score(judged)
	unselected := why == NotSelectedForL2 && a.choice.mayPassOn()
	if unselected {
		s, why = a.choice.scoreAnywhere(judged)
	}
	if why != 0 {
		return standing{}, why
	}
	if s.unplugged && n.Name != a.Node {
		return standing{}, NoCarrier
	}

	if usable.Fallback {
		s.rank += terminating
	}
	return standing{rank: s.rank, unselected: unselected, reluctance: judged.unfit}, 0
}

// ConvergencePeriod is how long nodes may disagree about the members without resetting a connection.
const ConvergencePeriod = 5 * time.Second

// givesUp reports whether the connections to a silent node may be reset. Its agent may only hang, so that takes a
// second witness, or a Service that asks for such early resets.
func givesUp(s *model.Service, n *model.Node) bool {
	return !n.Ready || (s.DrainTimeout != nil && *s.DrainTimeout <= ConvergencePeriod)
}

// unreachable says why no packet may be passed to a node; 0 if it may.
func unreachable(p model.Peer, addr netip.Addr, subnets []netip.Prefix) Reason {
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
func (s DSRPort) TrafficShares() map[string]float64 {
	shares := map[string]float64{}
	for _, order := range BucketOrders(s.Members) {
		if len(order) > 0 {
			shares[s.Members[order[0]].Node] += 1.0 / NumBuckets
		}
	}
	return shares
}
