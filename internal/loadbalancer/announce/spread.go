package announce

import (
	"cmp"
	"net/netip"
	"time"

	"minato/internal/model"
)

// Spread is a TCP port of an address with direct server return, and the nodes that share its connections.
type Spread struct {
	At      netip.AddrPort
	Service model.ServiceName
	Members []Member  // sorted by name
	LeftOut []LeftOut // the nodes with usable endpoints that get no new connections, as far as they were ever heard
}

// Member is a node that may have connections. A node without endpoints is one too: its pods may still run.
type Member struct {
	Node    string
	Addr    netip.Addr
	Weight  int  // its endpoints that get new connections
	Host    bool // it has an endpoint, in any condition
	Unheard bool // no heartbeats come, so the node may be dead, or have old orders
}

// Direct returns the Services of the address that ask for direct server return.
func (a *Announcement) Direct() (all []*model.Service) {
	for _, name := range a.Services {
		if s := a.cluster.Service(name); s.DirectReturn {
			all = append(all, s)
		}
	}
	return all
}

// Spreads returns the ports with direct server return, as a node in the given subnets plans them. An address without
// ready endpoints keeps them, for the connections that are still open.
func (a *Announcement) Spreads(subnets []netip.Prefix) (all []Spread) {
	if !a.Layer2() && a.Why != NoEndpoint {
		return nil
	}
	for s, f := range frontends(a.Addr, a.Direct()) {
		if s.DirectPort(f) {
			all = append(all, a.spread(s, f, subnets))
		}
	}
	return all
}

func (a *Announcement) spread(s *model.Service, f model.Frontend, subnets []netip.Prefix) Spread {
	hosts := map[string]bool{}
	for b := range s.Backends(f.PortName, f.Protocol) {
		hosts[b.NodeName] = true
	}

	var offers []offer
	var best *standing
	for _, p := range a.cluster.Peers {
		n := a.cluster.NodeNamed(p.NodeName)
		if n == nil {
			continue
		}

		o := offer{Member: Member{Node: n.Name, Addr: n.Addr(a.Addr.Is6()), Host: hosts[n.Name]}, state: p.State}
		var usable model.Selection
		if o.Host {
			usable = model.Select(s, f, n, model.Outside)
			o.endpoints = len(usable.Backends)
		}

		o.why = unreachable(p, o.Addr, subnets)
		if p.State == model.PeerSilent && (o.why != 0 || givesUp(s, n)) {
			o.why = NodeSilent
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

	out := Spread{At: f.Addr, Service: s.Name}
	for _, o := range offers {
		if o.why == 0 {
			o.why = o.standing.behind(*best)
		}
		if o.why == 0 {
			o.Weight = o.endpoints
		} else if o.endpoints > 0 {
			out.LeftOut = append(out.LeftOut, LeftOut{o.Node, o.why})
		}
		if o.isMember {
			o.Unheard = o.Weight == 0 && (o.state == model.PeerSilent || o.state == model.PeerStopped)
			out.Members = append(out.Members, o.Member)
		}
	}
	return out
}

// offer is what a node can do for one port.
type offer struct {
	Member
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
		return NotSelected
	case s.rank >= terminating:
		return OnlyTerminating
	}
	return s.reluctance
}

// standingOf judges a node with its usable endpoints of a port. It must be as fit as the announcing node has to be.
func (a *Announcement) standingOf(n *model.Node, usable model.Selection) (standing, Reason) {
	if len(usable.Backends) == 0 || a.choice == nil {
		return standing{}, NoLocal
	}

	judged := a.cluster.judge(n)
	s, why := a.choice.score(judged)
	unselected := why == NotSelected && a.choice.mayPassOn()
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

// SettleTime is how long nodes may disagree about the members without resetting a connection.
const SettleTime = 5 * time.Second

// givesUp reports whether the connections to a silent node may be reset. Its agent may only hang, so that takes a
// second witness, or a Service that asks for such early resets.
func givesUp(s *model.Service, n *model.Node) bool {
	return !n.Ready || s.DrainTimeout != nil && *s.DrainTimeout <= SettleTime
}

// unreachable says why no packet may be passed to a node; 0 if it may.
func unreachable(p model.Peer, addr netip.Addr, subnets []netip.Prefix) Reason {
	switch {
	case !p.Spreads:
		return NoSpreading
	case !addr.IsValid():
		return NoFamily
	case !model.Within(subnets, addr):
		return OtherSubnet
	}
	return 0
}

// Shares returns each node's fraction of the new connections.
func (s Spread) Shares() map[string]float64 {
	shares := map[string]float64{}
	for _, order := range Orders(s.Members) {
		if len(order) > 0 {
			shares[s.Members[order[0]].Node] += 1.0 / Buckets
		}
	}
	return shares
}
