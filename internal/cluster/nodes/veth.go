//go:build linux

package nodes

import (
	"errors"
	"fmt"
	"net"
	"os"

	"github.com/vishvananda/netlink"
)

// vethEnd is one end of a veth pair.
type vethEnd struct {
	*nsHandle
	name string
	mac  net.HardwareAddr // nil: the kernel chooses it
}

// ensureVethPair returns the veth pair that connects two namespaces, and creates it if necessary. Existing links with
// these names are deleted unless they are each other's peers.
//
// The pair becomes ready late if both ends have the same interface index; see waitLinkReady. That does not happen for
// pods: the pod's end gets index 2, which on the node is taken by the uplink.
func ensureVethPair(a, b vethEnd) (atA, atB netlink.Link, err error) {
	defer func() {
		if err != nil {
			err = fmt.Errorf("connect %s in %s to %s in %s: %w", a.name, a.ns, b.name, b.ns, err)
		}
	}()

	file, err := os.Open(b.ns.Path())
	if err != nil {
		return nil, nil, err
	}
	defer file.Close()

	if atA, err = a.findLink(a.name); err != nil {
		return nil, nil, err
	}
	if atB, err = b.findLink(b.name); err != nil {
		return nil, nil, err
	}

	if atA != nil && atB != nil {
		id, err := a.GetNetNsIdByFd(int(file.Fd()))
		if err == nil && atA.Attrs().NetNsID == id && atA.Attrs().ParentIndex == atB.Attrs().Index {
			return atA, atB, nil
		}
	}

	if err := errors.Join(a.deleteLink(a.name), b.deleteLink(b.name)); err != nil {
		return nil, nil, err
	}

	attrs := netlink.NewLinkAttrs()
	attrs.Name = a.name
	attrs.MTU = mtu
	attrs.HardwareAddr = a.mac
	veth := netlink.NewVeth(attrs)
	veth.PeerName = b.name
	veth.PeerMTU = mtu
	veth.PeerHardwareAddr = b.mac
	veth.PeerNamespace = netlink.NsFd(file.Fd())
	if err := a.LinkAdd(veth); err != nil {
		return nil, nil, err
	}

	if atA, err = a.LinkByName(a.name); err != nil {
		return nil, nil, err
	}

	atB, err = b.LinkByName(b.name)
	return atA, atB, err
}
