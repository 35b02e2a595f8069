package cause

import (
	"cmp"
	"net/netip"
	"slices"

	"minato/internal/model"
)

// addresses says who has an address. Where several Services do, the first one by name counts.
type addresses struct {
	owners    map[netip.Addr]*model.Service
	frontends map[frontendKey]frontend
	nodes     map[netip.Addr]*model.Node
}

// frontendKey has the unspecified address of its family for a NodePort.
type frontendKey struct {
	at       netip.AddrPort
	protocol model.Protocol
}

type frontend struct {
	service *model.Service
	*model.Frontend
}

func nodePortKey(a netip.AddrPort, p model.Protocol) frontendKey {
	if a.Addr().Is6() {
		return frontendKey{netip.AddrPortFrom(netip.IPv6Unspecified(), a.Port()), p}
	}
	return frontendKey{netip.AddrPortFrom(netip.IPv4Unspecified(), a.Port()), p}
}

func (c *Cluster) index() *addresses {
	if c.addresses != nil {
		return c.addresses
	}

	x := &addresses{map[netip.Addr]*model.Service{}, map[frontendKey]frontend{}, map[netip.Addr]*model.Node{}}
	for s := range c.Snapshot.Services() {
		for _, a := range slices.Concat(s.ClusterIPs, s.LoadBalancerAddrs) {
			x.owners[a] = cmp.Or(x.owners[a], s)
		}
		for i, f := range s.Frontends {
			key := frontendKey{f.Addr, f.Protocol}
			x.owners[f.Addr.Addr()] = cmp.Or(x.owners[f.Addr.Addr()], s)
			if f.Kind == model.NodePort {
				key = nodePortKey(f.Addr, f.Protocol)
			}
			x.frontends[key] = cmp.Or(x.frontends[key], frontend{s, &s.Frontends[i]})
		}
	}

	for n := range c.Snapshot.Nodes() {
		for _, a := range n.Addrs {
			x.nodes[a] = cmp.Or(x.nodes[a], n)
		}
	}

	c.addresses = x
	return x
}

// ServiceByAddr returns the Service that has the address a, not counting NodePorts.
func (c *Cluster) ServiceByAddr(a netip.Addr) *model.Service { return c.index().owners[a] }

// FrontendAt finds the frontend at an address. An exact match takes precedence over a NodePort, which exists on every
// node.
func (c *Cluster) FrontendAt(a netip.AddrPort, p model.Protocol) (s *model.Service, f model.Frontend, ok bool) {
	x := c.index()
	found, ok := x.frontends[frontendKey{a, p}]
	if n := x.nodes[a.Addr()]; !ok && n != nil && n.ServesNodePortsAt(a.Addr()) {
		found, ok = x.frontends[nodePortKey(a, p)]
	}
	if !ok {
		return nil, f, false
	}
	return found.service, *found.Frontend, true
}

// BackendAt returns a backend of any Service that has an address, if possible one that names its pod; nil if there is
// none.
func (c *Cluster) BackendAt(a netip.Addr) *model.Backend {
	if c.backends == nil {
		c.backends = map[netip.Addr]*model.Backend{}
		for s := range c.Snapshot.Services() {
			for b := range s.AllBackends() {
				if old := c.backends[b.Addr.Addr()]; old == nil || (old.Pod == "" && b.Pod != "") {
					c.backends[b.Addr.Addr()] = b
				}
			}
		}
	}
	return c.backends[a]
}
