//go:build linux

package lan

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"reflect"
	"regexp"
	"slices"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"minato/internal/model"
	"minato/internal/sys/netns"
)

// Link is an Ethernet interface that connects the node to a LAN.
type Link struct {
	Name  string
	Index int
	MAC   MAC
	Addrs []netip.Prefix // the interface's addresses, each with the prefix length of its subnet
	Down  bool           // the interface has no carrier; Addrs then holds its last known addresses
}

// HasAddr reports whether addr is assigned to the interface.
func (l Link) HasAddr(addr netip.Addr) bool {
	return slices.ContainsFunc(l.Addrs, func(p netip.Prefix) bool { return p.Addr() == addr })
}

// Networks returns the distinct subnets of the interfaces, except for link-local ones.
func Networks(links []Link) []netip.Prefix {
	var networks []netip.Prefix
	for _, link := range links {
		for _, prefix := range link.Addrs {
			if !prefix.Addr().IsLinkLocalUnicast() && !slices.Contains(networks, prefix.Masked()) {
				networks = append(networks, prefix.Masked())
			}
		}
	}
	return networks
}

// LinkStates summarizes the interfaces for other nodes: their names, subnets and carrier states.
func LinkStates(links []Link) model.LANInterfaces {
	var states model.LANInterfaces
	for _, link := range links {
		states = append(states, model.LANInterface{Name: link.Name, Down: link.Down, Networks: Networks([]Link{link})})
	}
	return states
}

// guestLinkPattern matches the names of interfaces that lead to pods, containers and virtual machines, or to their
// tunnels. Nothing is announced on them, because a pod or VM could claim any address there. The pattern's first line is
// MetalLB's exclusion list.
var guestLinkPattern = regexp.MustCompile(
	`^(docker|cbr|dummy|virbr|lxc|veth|cali|tunl|flannel|kube-ipvs|cni|nodelocaldns|` +
		`cilium_|kube-bridge|kube-dummy|vxlan\.calico|vxlan-v6\.calico|weave|antrea-|podman|` +
		`(pod|eni|azv|gke|br-)[0-9a-f]{11,}$)`)

// ListLinks returns the LAN interfaces of a network namespace. It selects the same interfaces as WatchLinks.
func ListLinks(ns netns.NS, nodeAddrs []netip.Addr) ([]Link, error) {
	return listLinks(ns, nodeAddrs, nil)
}

// WatchLinks calls onChange with the LAN interfaces of a network namespace, and again whenever they change. An
// interface with one of the nodeAddrs is included regardless of its name. WatchLinks returns nil when ctx is canceled.
func WatchLinks(ctx context.Context, ns netns.NS, nodeAddrs []netip.Addr, onChange func([]Link)) error {
	var previous []Link
	first := true
	return ns.WatchLinks(ctx, func() error {
		links, err := listLinks(ns, nodeAddrs, previous)
		if err != nil {
			return fmt.Errorf("list the links in %s: %w", ns, err)
		}

		if first || !reflect.DeepEqual(links, previous) {
			onChange(links)
		}
		first = false
		previous = links
		return nil
	})
}

// listLinks returns the Ethernet interfaces on which addresses can be announced. It skips interfaces that lead to pods
// or VMs, interfaces without ARP, and the ports of bridges and bonds, unless they are up and have one of the nodeAddrs.
// An interface that has lost its carrier keeps the addresses that it had in previous, the last result.
func listLinks(ns netns.NS, nodeAddrs []netip.Addr, previous []Link) ([]Link, error) {
	allLinks, addrsByIndex, err := dumpLinks(ns)
	if err != nil {
		return nil, err
	}

	var usable []Link
	for _, raw := range allLinks {
		attrs := raw.Attrs()
		if attrs.EncapType != "ether" || len(attrs.HardwareAddr) != len(MAC{}) {
			continue
		}
		link := Link{Name: attrs.Name, Index: attrs.Index, MAC: MAC(attrs.HardwareAddr), Addrs: addrsByIndex[attrs.Index]}

		// An interface with one of the node's addresses is used regardless of its kind and name.
		isUp := attrs.Flags&net.FlagUp != 0
		if isUp && slices.ContainsFunc(nodeAddrs, link.HasAddr) {
			usable = append(usable, link)
			continue
		}
		if attrs.MasterIndex != 0 || attrs.RawFlags&unix.IFF_NOARP != 0 || guestLinkPattern.MatchString(attrs.Name) {
			continue
		}

		// NetworkManager and systemd-networkd remove the addresses of an interface without carrier, so keep the old ones.
		link.Down = attrs.Flags&net.FlagRunning == 0
		i := slices.IndexFunc(previous, func(old Link) bool { return old.Index == attrs.Index })
		if link.Down && i >= 0 && len(previous[i].Addrs) > 0 {
			link.Addrs = previous[i].Addrs
		}
		usable = append(usable, link)
	}
	return usable, nil
}

// dumpLinks reads all interfaces of a network namespace, and their addresses by interface index. A dump that was
// interrupted by a concurrent change is accepted, because the event for that change triggers another dump.
func dumpLinks(ns netns.NS) ([]netlink.Link, map[int][]netip.Prefix, error) {
	var links []netlink.Link
	var addrs []netlink.Addr
	err := ns.Do(func() (err error) {
		links, err = netlink.LinkList()
		if err != nil && !errors.Is(err, netlink.ErrDumpInterrupted) {
			return err
		}
		addrs, err = netlink.AddrList(nil, netlink.FAMILY_ALL)
		return err
	})
	if err != nil && !errors.Is(err, netlink.ErrDumpInterrupted) {
		return nil, nil, err
	}

	addrsByIndex := map[int][]netip.Prefix{}
	for _, addr := range addrs {
		if prefix, err := netip.ParsePrefix(addr.IPNet.String()); err == nil {
			addrsByIndex[addr.LinkIndex] = append(addrsByIndex[addr.LinkIndex], prefix)
		}
	}
	return links, addrsByIndex, nil
}
