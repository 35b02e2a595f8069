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

// Link is a network interface on which a node can meet the machines of a LAN.
type Link struct {
	Name  string
	Index int
	MAC   MAC
	Addrs []netip.Prefix // its addresses, each with the length of its network
	Down  bool           // it has no carrier; Addrs are those that it had before
}

// HasAddr reports whether the link has the address itself.
func (l Link) HasAddr(a netip.Addr) bool {
	return slices.ContainsFunc(l.Addrs, func(p netip.Prefix) bool { return p.Addr() == a })
}

// Networks returns the networks of links, without link-local ones.
func Networks(links []Link) (all []netip.Prefix) {
	for _, l := range links {
		for _, p := range l.Addrs {
			if !p.Addr().IsLinkLocalUnicast() && !slices.Contains(all, p.Masked()) {
				all = append(all, p.Masked())
			}
		}
	}
	return all
}

// LinkStates returns what other nodes need to know about links.
func LinkStates(links []Link) (all model.LANInterfaces) {
	for _, l := range links {
		all = append(all, model.LANInterface{Name: l.Name, Down: l.Down, Networks: Networks([]Link{l})})
	}
	return all
}

// guestLinkPattern matches the links that lead to pods, containers and virtual machines, and the tunnels between them. A
// guest could claim any address there. The first line has the names that MetalLB leaves out.
var guestLinkPattern = regexp.MustCompile(`^(docker|cbr|dummy|virbr|lxc|veth|cali|tunl|flannel|kube-ipvs|cni|nodelocaldns|` +
	`cilium_|kube-bridge|kube-dummy|vxlan\.calico|vxlan-v6\.calico|weave|antrea-|podman|` +
	`(pod|eni|azv|gke|br-)[0-9a-f]{11,}$)`)

// ListLinks lists the links that WatchLinks would find.
func ListLinks(ns netns.NS, own []netip.Addr) ([]Link, error) { return listLinks(ns, own, nil) }

// WatchLinks calls found with the links of a namespace, and again whenever they have changed, until ctx ends. Then it
// returns nil. A link with one of the node's own addresses counts whatever its name is.
func WatchLinks(ctx context.Context, ns netns.NS, own []netip.Addr, found func([]Link)) error {
	var last []Link
	first := true
	return ns.WatchLinks(ctx, func() error {
		links, err := listLinks(ns, own, last)
		if err != nil {
			return fmt.Errorf("list the links in %s: %w", ns, err)
		}
		if first || !reflect.DeepEqual(links, last) {
			found(links)
		}
		first = false
		last = links
		return nil
	})
}

// listLinks returns the Ethernet links that speak for themselves, as ports of a bridge or a bond do not.
func listLinks(ns netns.NS, own []netip.Addr, last []Link) (usable []Link, err error) {
	var links []netlink.Link
	var addrs []netlink.Addr
	err = ns.Do(func() (err error) {
		// A change interrupts a list. Its event brings the next one.
		if links, err = netlink.LinkList(); err == nil || errors.Is(err, netlink.ErrDumpInterrupted) {
			addrs, err = netlink.AddrList(nil, netlink.FAMILY_ALL)
		}
		return err
	})
	if err != nil && !errors.Is(err, netlink.ErrDumpInterrupted) {
		return nil, err
	}

	byLink := map[int][]netip.Prefix{}
	for _, a := range addrs {
		if p, err := netip.ParsePrefix(a.IPNet.String()); err == nil {
			byLink[a.LinkIndex] = append(byLink[a.LinkIndex], p)
		}
	}

	for _, link := range links {
		a := link.Attrs()
		up, before := a.Flags&net.FlagUp != 0, slices.IndexFunc(last, func(l Link) bool { return l.Index == a.Index })
		if a.EncapType != "ether" || len(a.HardwareAddr) != len(MAC{}) {
			continue
		}

		l := Link{Name: a.Name, Index: a.Index, MAC: MAC(a.HardwareAddr), Addrs: byLink[a.Index]}
		if !up || !slices.ContainsFunc(own, l.HasAddr) {
			if a.MasterIndex != 0 || a.RawFlags&unix.IFF_NOARP != 0 || guestLinkPattern.MatchString(a.Name) {
				continue
			}
			l.Down = a.Flags&net.FlagRunning == 0
			if l.Down && before >= 0 && len(last[before].Addrs) > 0 {
				l.Addrs = last[before].Addrs // NetworkManager and systemd-networkd remove them
			}
		}
		usable = append(usable, l)
	}
	return usable, nil
}
