package announce

import (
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
	out := Spread{At: f.Addr, Service: s.Name}
	hosts := map[string]bool{}
	for b := range s.Backends(f.PortName, f.Protocol) {
		hosts[b.NodeName] = true
	}
	for _, p := range a.cluster.Peers {
		n := a.cluster.NodeNamed(p.NodeName)
		if n == nil {
			continue
		}
		m, endpoints := Member{Node: n.Name, Addr: n.Addr(a.Addr.Is6()), Host: hosts[n.Name]}, 0
		if m.Host {
			endpoints = len(model.Select(s, f, n, model.Outside).Backends)
		}
		why := unreachable(p, m.Addr, subnets)
		if p.State == model.PeerSilent && (why != 0 || givesUp(s, n)) {
			why = NodeSilent
		}
		if why == 0 {
			why = a.unfitToShare(n, endpoints)
			if why == 0 {
				m.Weight = endpoints
			}
			m.Unheard = m.Weight == 0 && (p.State == model.PeerSilent || p.State == model.PeerStopped)
			out.Members = append(out.Members, m)
		}
		if why != 0 && endpoints > 0 {
			out.LeftOut = append(out.LeftOut, LeftOut{n.Name, why})
		}
	}
	return out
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

// unfitToShare says why a node gets no new connections. It gets some if it could announce the address as well as the
// node that does.
func (a *Announcement) unfitToShare(n *model.Node, endpoints int) Reason {
	if endpoints == 0 || a.choice == nil {
		return NoLocal
	}
	if _, why, _ := a.choice.reason(a.cluster, n); why != NotChosen {
		return why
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
