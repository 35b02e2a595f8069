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

// portDialer opens the upstream connections for the clients of one loopback port. It is safe for concurrent use.
type portDialer struct {
	server      *Server
	service     model.ServiceName
	addr        listenAddr
	lastBackend atomic.Pointer[netip.AddrPort] // for session affinity
}

func (d *portDialer) dial(ctx context.Context) (net.Conn, error) {
	target, ok := d.chooseTarget()
	if !ok {
		return nil, portforward.ErrNoTarget
	}
	return d.server.cfg.Netns.DialContext(ctx, d.addr.protocol.String(), target.String())
}

// chooseTarget returns the address to dial. Normally that is the same NodePort on one of the node's own addresses,
// where nftables picks a backend. If no such address serves the NodePort, it picks a backend itself.
func (d *portDialer) chooseTarget() (netip.AddrPort, bool) {
	snapshot := d.server.lastSnapshot.Load()
	svc := snapshot.Service(d.service)

	// Skip a node address if the Service also uses it with this port, for example as an external IP, which hides the
	// NodePort.
	for _, nodeAddr := range *d.server.forwardingAddrs.Load() {
		target := netip.AddrPortFrom(nodeAddr, d.addr.Port())
		shadowed := svc != nil && svc.IsNodePortShadowed(target, d.addr.protocol)
		if nodeAddr.Is6() == d.addr.Addr().Is6() && !shadowed {
			return target, true
		}
	}

	// No node address serves the NodePort, so choose a backend here.
	if svc == nil {
		return netip.AddrPort{}, false
	}
	for _, f := range svc.Frontends {
		if addr, ok := loopbackAddr(f); ok && addr == d.addr {
			selection := model.Select(svc, f, snapshot.Node, model.Inside)
			return d.chooseBackend(selection.Backends, svc.SessionAffinity > 0)
		}
	}
	return netip.AddrPort{}, false
}

// chooseBackend returns a random backend, or with session affinity the previous one if it still exists. All clients
// have the same source address, so one remembered backend is enough.
func (d *portDialer) chooseBackend(backends []*model.Backend, hasAffinity bool) (netip.AddrPort, bool) {
	last := d.lastBackend.Load()
	if hasAffinity && last != nil {
		for _, backend := range backends {
			if backend.Addr == *last {
				return *last, true
			}
		}
	}
	if len(backends) == 0 {
		return netip.AddrPort{}, false
	}

	chosen := backends[rand.IntN(len(backends))].Addr
	d.lastBackend.Store(&chosen)
	return chosen, chosen.IsValid()
}

// findForwardingAddrs returns the addresses at which nftables serves the node's NodePorts, in order of preference.
func (s *Server) findForwardingAddrs(node *model.Node) []netip.Addr {
	if node == nil {
		return nil
	}
	addrs := slices.Clone(node.Addrs)

	// In a cluster that minato did not create, the Node's addresses may be missing or not assigned to any interface. Use
	// only addresses that the machine really has.
	if node.KubeProxy != nil {
		if hostAddrs, err := s.readHostAddrs(); err == nil {
			addrs = append(addrs, hostAddrs...)
			addrs = slices.DeleteFunc(addrs, func(addr netip.Addr) bool {
				return !addr.IsGlobalUnicast() || !slices.Contains(hostAddrs, addr)
			})
		}
	}

	return slices.DeleteFunc(addrs, func(addr netip.Addr) bool { return !node.ServesNodePortsAt(addr) })
}

func (s *Server) readHostAddrs() (addrs []netip.Addr, err error) {
	err = s.cfg.Netns.Do(func() (err error) {
		addrs, err = netns.HostAddrs()
		return err
	})
	return addrs, err
}
