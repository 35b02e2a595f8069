//go:build linux

package nodes

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// EgressAddr returns the address to which the host masquerades connections from nodes to the given address. It returns
// the zero Addr if the host does not masquerade them, or has no route.
func (n *Network) EgressAddr(to netip.Addr) (exit netip.Addr, err error) {
	err = n.host.ns.Do(func() error {
		routes, err := netlink.RouteGet(to.AsSlice())
		if errors.Is(err, unix.ENETUNREACH) || errors.Is(err, unix.EHOSTUNREACH) {
			return nil
		}
		if err != nil || len(routes) == 0 || routes[0].Type == unix.RTN_LOCAL {
			return err
		}
		link, err := netlink.LinkByIndex(routes[0].LinkIndex)
		// The host masquerades with the route's source address, unless the route leads back to the nodes.
		if err == nil && link.Attrs().Name != HostLinkName(n.host.instance) {
			exit, _ = netip.AddrFromSlice(routes[0].Src)
		}
		return err
	})
	if err != nil {
		return netip.Addr{}, fmt.Errorf("look up the route to %s: %w", to, err)
	}
	return exit.Unmap(), nil
}

// NextHop returns the next hop of the host's route to an address. It is invalid if there is none.
func (n *Network) NextHop(to netip.Addr) (gateway netip.Addr) {
	_ = n.host.ns.Do(func() error { // an error only means that there is no route
		routes, err := netlink.RouteGet(to.AsSlice())
		if len(routes) > 0 {
			gateway, _ = netip.AddrFromSlice(routes[0].Gw)
		}
		return err
	})
	return gateway.Unmap()
}

// NodeWithAddr returns the name of the node to which a is assigned, or "".
func (n *Network) NodeWithAddr(a netip.Addr) string {
	for name, node := range n.nodes {
		own, _ := node.AddrList(nil, netlink.FAMILY_ALL) // on error, treat the node as having no addresses
		if slices.ContainsFunc(own, func(o netlink.Addr) bool { return o.IP.Equal(a.AsSlice()) }) {
			return name
		}
	}
	return ""
}

// HasListener reports whether a program listens at an address of a node, over TCP or UDP.
func (n *Network) HasListener(node string, at netip.AddrPort, protocol uint8) (listening bool, err error) {
	ns, err := n.Netns(node)
	if err != nil {
		return false, err
	}
	if listening, err = ns.IsListening(at, protocol); err != nil {
		return false, fmt.Errorf("list the sockets of node %s: %w", node, err)
	}
	return listening, nil
}
