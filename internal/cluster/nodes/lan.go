//go:build linux

package nodes

import (
	"context"
	"fmt"
	"net/netip"

	"github.com/vishvananda/netlink"
)

// lan is the namespace with the bridge that connects the nodes and the host.
type lan struct {
	*nsHandle
	bridge  netlink.Link
	sysctls *sysctlWriter
}

// createLAN creates or repairs the bridge, with a fixed MAC derived from addr, an address that no node has. Otherwise
// the bridge would take the lowest MAC of its ports, which changes when nodes are added or removed.
func createLAN(n namespaces, p *sysctlWriter, addr netip.Addr) (*lan, error) {
	s, err := n.openOrCreate(lanName)
	if err != nil {
		return nil, err
	}
	l := &lan{nsHandle: s, sysctls: p}
	err = l.repairSysctls()
	if err == nil {
		err = l.ensureBridge(addr)
	}
	if err != nil {
		l.Close()
		return nil, err
	}
	return l, nil
}

// repairSysctls sets the bridge's sysctls. A Host node has no LAN, so l may be nil.
func (l *lan) repairSysctls() error {
	if l == nil {
		return nil
	}
	return l.sysctls.disableFeatures(l.ns, lanSysctls)
}

func (l *lan) ensureBridge(addr netip.Addr) (err error) {
	if l.bridge, err = l.findLink(bridgeLink); err != nil {
		return err
	}

	if l.bridge == nil {
		attrs := netlink.NewLinkAttrs()
		attrs.Name = bridgeLink
		snooping := false // without snooping, multicast floods all ports; there are only a few
		if err := l.LinkAdd(&netlink.Bridge{LinkAttrs: attrs, MulticastSnooping: &snooping}); err != nil {
			return fmt.Errorf("make bridge in %s: %w", l.ns, err)
		}
		if l.bridge, err = l.LinkByName(bridgeLink); err != nil {
			return fmt.Errorf("find bridge in %s: %w", l.ns, err)
		}
	}
	return l.configureLink(l.bridge, hardwareAddr(addr))
}

// connectPort connects another namespace to the bridge with a veth pair, and returns the end in that namespace. If
// connected is false, it takes the port down like a pulled cable: the other end keeps its addresses and routes, but has
// no carrier.
func (l *lan) connectPort(ctx context.Context, port string, to *nsHandle, name string, addr netip.Addr,
	connected bool) (netlink.Link, error) {
	peerEnd, bridgeEnd, err := ensureVethPair(vethEnd{to, name, hardwareAddr(addr)}, vethEnd{l.nsHandle, port, nil})
	if err != nil {
		return nil, err
	}

	if bridgeEnd.Attrs().MasterIndex != l.bridge.Attrs().Index {
		if err := l.LinkSetMaster(bridgeEnd, l.bridge); err != nil {
			return nil, fmt.Errorf("add %s to the bridge: %w", port, err)
		}
	}

	if err := to.configureLink(peerEnd, hardwareAddr(addr)); err != nil {
		return nil, err
	}

	if !connected {
		if err := l.LinkSetDown(bridgeEnd); err != nil {
			return nil, fmt.Errorf("take %s down in %s: %w", port, l.ns, err)
		}
		return peerEnd, nil
	}

	if err := l.configureLink(bridgeEnd, nil); err != nil {
		return nil, err
	}

	l.waitLinkReady(ctx, bridgeEnd)
	to.waitLinkReady(ctx, peerEnd)
	return peerEnd, nil
}
