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

// familyState is the state of one IP family.
type familyState struct {
	table
	nodeAddr netip.Addr // the node's address
	links    []lan.Link
	subnets  []netip.Prefix // of the link that has own
	pending  hopsByPort     // that the kernel does not have yet
}

// setLinks reports whether the links have changed. The rules stay while the node's link has lost its address.
func (f *familyState) setLinks(links []lan.Link) (changed bool) {
	i := slices.IndexFunc(links, func(l lan.Link) bool { return l.HasAddr(f.nodeAddr) })
	if i < 0 || reflect.DeepEqual(links, f.links) {
		return false
	}
	if f.linkName != links[i].Name {
		f.installed = nil
	}
	f.links, f.linkName, f.subnets = links, links[i].Name, lan.Networks(links[i:i+1])
	return true
}

// linkObstacle says why the node's links do not allow direct server return for an address; empty if they do. Packets are
// passed to the addresses of the Nodes. On another link than the client's, a reverse path filter would drop them.
func (f *familyState) linkObstacle(a *announce.Announcement) string {
	switch {
	case f.linkName == "":
		return fmt.Sprintf("its address %s is on no Ethernet interface", f.nodeAddr)
	case !model.PrefixesContain(f.subnets, a.Addr) && (model.PrefixesContain(lan.Networks(f.links), a.Addr) ||
		(a.Interfaces != nil && !slices.Contains(a.Interfaces, f.linkName))):
		return fmt.Sprintf("the IP is announced on another interface than %s, which has the Node's address", f.linkName)
	}
	return ""
}
