package cause

import (
	"cmp"
	"net/netip"
	"slices"

	"minato/internal/model"
)

// addressIndex finds the Service, frontend or node that owns an address. If several Services share an address, the
// first one by name wins.
type addressIndex struct {
	services  map[netip.Addr]*model.Service
	frontends map[frontendKey]serviceFrontend
	nodes     map[netip.Addr]*model.Node
}

// frontendKey identifies a frontend. For a NodePort, addr is the unspecified address of its IP family.
type frontendKey struct {
	addr     netip.AddrPort
	protocol model.Protocol
}

type serviceFrontend struct {
	service *model.Service
	*model.Frontend
}

func nodePortKey(a netip.AddrPort, p model.Protocol) frontendKey {
	if a.Addr().Is6() {
		return frontendKey{netip.AddrPortFrom(netip.IPv6Unspecified(), a.Port()), p}
	}
	return frontendKey{netip.AddrPortFrom(netip.IPv4Unspecified(), a.Port()), p}
}

// indexAddresses returns the address index, and builds it on first use.
func (c *Cluster) indexAddresses() *addressIndex {
	if c.addresses != nil {
		return c.addresses
	}

	index := &addressIndex{
		services:  map[netip.Addr]*model.Service{},
		frontends: map[frontendKey]serviceFrontend{},
		nodes:     map[netip.Addr]*model.Node{},
	}
	for s := range c.Snapshot.Services() {
		for _, a := range slices.Concat(s.ClusterIPs, s.LoadBalancerAddrs) {
			index.services[a] = cmp.Or(index.services[a], s)
		}
		for i, f := range s.Frontends {
			key := frontendKey{f.Addr, f.Protocol}
			index.services[f.Addr.Addr()] = cmp.Or(index.services[f.Addr.Addr()], s)
			if f.Kind == model.NodePort {
				key = nodePortKey(f.Addr, f.Protocol)
			}
			index.frontends[key] = cmp.Or(index.frontends[key], serviceFrontend{s, &s.Frontends[i]})
		}
	}

	for n := range c.Snapshot.Nodes() {
		for _, a := range n.Addrs {
			index.nodes[a] = cmp.Or(index.nodes[a], n)
		}
	}

	c.addresses = index
	return index
}

// ServiceByAddr returns the Service that has the address a, not counting NodePorts.
func (c *Cluster) ServiceByAddr(a netip.Addr) *model.Service { return c.indexAddresses().services[a] }

// FrontendAt finds the frontend at an address. An exact match takes precedence over a NodePort, which exists on every
// node.
func (c *Cluster) FrontendAt(a netip.AddrPort, p model.Protocol) (s *model.Service, f model.Frontend, ok bool) {
	index := c.indexAddresses()
	match, ok := index.frontends[frontendKey{a, p}]
	if n := index.nodes[a.Addr()]; !ok && n != nil && n.ServesNodePortsAt(a.Addr()) {
		match, ok = index.frontends[nodePortKey(a, p)]
	}
	if !ok {
		return nil, f, false
	}
	return match.service, *match.Frontend, true
}

// BackendAt returns a backend of any Service with the IP address a, or nil. It prefers a backend that names its pod.
func (c *Cluster) BackendAt(a netip.Addr) *model.Backend {
	if c.backendsByAddr == nil {
		c.backendsByAddr = map[netip.Addr]*model.Backend{}
		for s := range c.Snapshot.Services() {
			for b := range s.AllBackends() {
				if old := c.backendsByAddr[b.Addr.Addr()]; old == nil || (old.Pod == "" && b.Pod != "") {
					c.backendsByAddr[b.Addr.Addr()] = b
				}
			}
		}
	}
	return c.backendsByAddr[a]
}
