//go:build linux

package dsr

import (
	"fmt"
	"net/netip"
	"reflect"
	"slices"

	"minato/internal/loadbalancer/announce"
	"minato/internal/loadbalancer/announce/lan"
	"minato/internal/model"
)

// familyState is the Applier's state for one IP family.
type familyState struct {
	table
	nodeAddr       netip.Addr
	links          []lan.Link
	subnets        []netip.Prefix // the subnets of the interface that has nodeAddr
	pendingChanges hopsByPort     // changes that have not been written to the kernel yet
}

// setLinks stores the node's interfaces and reports whether they have changed. If no interface has the node's address,
// it ignores the update, so that the rules stay in place.
func (f *familyState) setLinks(links []lan.Link) (changed bool) {
	i := slices.IndexFunc(links, func(l lan.Link) bool { return l.HasAddr(f.nodeAddr) })
	if i < 0 || reflect.DeepEqual(links, f.links) {
		return false
	}

	if f.linkName != links[i].Name {
		f.installedPorts = nil // the rules contain the interface name, so force a full sync
	}
	f.links = links
	f.linkName = links[i].Name
	f.subnets = lan.Networks(links[i : i+1])
	return true
}

// linkFallbackReason explains why the node's interfaces rule out DSR for an address, or returns "" if they do not. DSR
// forwards packets over the interface that has the Node's address. If clients are on another interface, the receiving
// node's reverse path filter would drop these packets.
func (f *familyState) linkFallbackReason(a *announce.Announcement) string {
	if f.linkName == "" {
		return fmt.Sprintf("its address %s is on no Ethernet interface", f.nodeAddr)
	}
	if model.PrefixesContain(f.subnets, a.Addr) {
		return ""
	}

	// The address is outside the subnets of the Node's interface. DSR still works, unless another interface announces it.
	inOtherSubnet := model.PrefixesContain(lan.Networks(f.links), a.Addr)
	linkNotAllowed := a.Interfaces != nil && !slices.Contains(a.Interfaces, f.linkName)
	if inOtherSubnet || linkNotAllowed {
		return fmt.Sprintf("the IP is announced on another interface than %s, which has the Node's address", f.linkName)
	}
	return ""
}
