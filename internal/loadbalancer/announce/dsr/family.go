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

// family is the state of one IP family.
type family struct {
	table
	own     netip.Addr // the node's address
	links   []lan.Link
	subnets []netip.Prefix // of the link that has own
	changes ports          // that the kernel does not have yet
}

// setLinks reports whether the links have changed. The rules stay while the node's link has lost its address.
func (f *family) setLinks(links []lan.Link) (changed bool) {
	i := slices.IndexFunc(links, func(l lan.Link) bool { return l.HasAddr(f.own) })
	if i < 0 || reflect.DeepEqual(links, f.links) {
		return false
	}
	if f.link != links[i].Name {
		f.have = nil
	}
	f.links, f.link, f.subnets = links, links[i].Name, lan.Networks(links[i:i+1])
	return true
}

// obstacle says why the node's links do not allow direct server return for an address; empty if they do. Packets are
// passed to the addresses of the Nodes. On another link than the client's, a reverse path filter would drop them.
func (f *family) obstacle(a *announce.Announcement) string {
	switch {
	case f.link == "":
		return fmt.Sprintf("its address %s is on no Ethernet interface", f.own)
	case !model.PrefixesContain(f.subnets, a.Addr) && (model.PrefixesContain(lan.Networks(f.links), a.Addr) ||
		(a.Interfaces != nil && !slices.Contains(a.Interfaces, f.link))):
		return fmt.Sprintf("the IP is announced on another interface than %s, which has the Node's address", f.link)
	}
	return ""
}
