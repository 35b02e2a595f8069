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

// portDialer leads the clients of one port on. It is safe for concurrent use.
type portDialer struct {
	server      *Server
	service     model.ServiceName
	addr        listenAddr
	lastBackend atomic.Pointer[netip.AddrPort] // the backend that was chosen last
}

func (r *portDialer) dial(ctx context.Context) (net.Conn, error) {
	to, ok := r.chooseTarget()
	if !ok {
		return nil, portforward.ErrNoTarget
	}
	return r.server.cfg.Netns.DialContext(ctx, r.addr.protocol.String(), to.String())
}

// chooseTarget returns the same port of the node's own address. There, nftables decides whether the connection is forwarded.
// If only the loopback serves the NodePort, the target is a backend.
func (r *portDialer) chooseTarget() (to netip.AddrPort, ok bool) {
	snapshot := r.server.lastSnapshot.Load()
	svc := snapshot.Service(r.service)

	for _, own := range *r.server.targetAddrs.Load() {
		at := netip.AddrPortFrom(own, r.addr.Port())
		shadowed := svc != nil && svc.IsNodePortShadowed(at, r.addr.protocol)
		if own.Is6() == r.addr.Addr().Is6() && !shadowed {
			return at, true
		}
	}

	if svc == nil {
		return to, false
	}

	for _, f := range svc.Frontends {
		if at, ok := loopbackAddr(f); ok && at == r.addr {
			return r.chooseBackend(model.Select(svc, f, snapshot.Node, model.Inside).Backends, svc.SessionAffinity > 0)
		}
	}
	return to, false
}

// chooseBackend returns one of the backends. All clients have the same address, so session affinity keeps them all at one.
func (r *portDialer) chooseBackend(all []*model.Backend, affinity bool) (to netip.AddrPort, ok bool) {
	if last := r.lastBackend.Load(); affinity && last != nil &&
		slices.ContainsFunc(all, func(b *model.Backend) bool { return b.Addr == *last }) {
		return *last, true
	}
	if len(all) > 0 {
		to = all[rand.IntN(len(all))].Addr
		r.lastBackend.Store(&to)
	}
	return to, to.IsValid()
}

// findTargetAddrs returns the addresses at which nftables serves the NodePorts of a node, the best ones first. On a cluster of
// others, the Node may have no address, or one that no link has.
func (s *Server) findTargetAddrs(n *model.Node) []netip.Addr {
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
