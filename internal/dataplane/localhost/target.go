package localhost

import (
	"context"
	"math/rand/v2"
	"net"
	"net/netip"
	"slices"
	"sync/atomic"

	"minato/internal/model"
	"minato/internal/sys/netns"
	"minato/internal/sys/portforward"
)

// route leads the clients of one port on. It is safe for concurrent use.
type route struct {
	s       *Server
	service model.ServiceName
	at      address
	last    atomic.Pointer[netip.AddrPort] // the backend that was chosen last
}

func (r *route) dial(ctx context.Context) (net.Conn, error) {
	to, ok := r.target()
	if !ok {
		return nil, portforward.ErrNoTarget
	}
	return r.s.cfg.Netns.DialContext(ctx, r.at.protocol.String(), to.String())
}

// target returns the same port of the node's own address. There, nftables decides whether the connection is forwarded.
// If only the loopback serves the NodePort, the target is a backend.
func (r *route) target() (to netip.AddrPort, ok bool) {
	snapshot := r.s.seen.Load()
	svc := snapshot.Service(r.service)

	for _, own := range *r.s.own.Load() {
		at := netip.AddrPortFrom(own, r.at.Port())
		shadowed := svc != nil && svc.IsNodePortShadowed(at, r.at.protocol)
		if own.Is6() == r.at.Addr().Is6() && !shadowed {
			return at, true
		}
	}

	if svc == nil {
		return to, false
	}

	for _, f := range svc.Frontends {
		if at, ok := loopbackOf(f); ok && at == r.at {
			return r.choose(model.Select(svc, f, snapshot.Node, model.Inside).Backends, svc.SessionAffinity > 0)
		}
	}
	return to, false
}

// choose returns one of the backends. All clients have the same address, so session affinity keeps them all at one.
func (r *route) choose(all []*model.Backend, affinity bool) (to netip.AddrPort, ok bool) {
	if last := r.last.Load(); affinity && last != nil &&
		slices.ContainsFunc(all, func(b *model.Backend) bool { return b.Addr == *last }) {
		return *last, true
	}
	if len(all) > 0 {
		to = all[rand.IntN(len(all))].Addr
		r.last.Store(&to)
	}
	return to, to.IsValid()
}

// targets returns the addresses at which nftables serves the NodePorts of a node, the best ones first. On a cluster of
// others, the Node may have no address, or one that no link has.
func (s *Server) targets(n *model.Node) []netip.Addr {
	if n == nil {
		return nil
	}
	all := slices.Clone(n.Addrs)
	var own []netip.Addr
	if n.Proxy != nil && s.cfg.Netns.Do(func() (err error) { own, err = netns.HostAddrs(); return err }) == nil {
		all = slices.DeleteFunc(append(all, own...),
			func(a netip.Addr) bool { return !a.IsGlobalUnicast() || !slices.Contains(own, a) })
	}
	return slices.DeleteFunc(all, func(a netip.Addr) bool { return !n.ServesNodePortsAt(a) })
}
