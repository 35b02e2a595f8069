package report

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"minato/internal/loadbalancer/announce"
	"minato/internal/loadbalancer/ipam"
	"minato/internal/model"
)

// MergePlannedAddresses adds all other addresses to the node's own, and the nodes that advertise each one by BGP.
func MergePlannedAddresses(rows []Address, plan *announce.Plan) []Address {
	listed := map[netip.Addr]bool{}
	for i, row := range rows {
		listed[row.Address], rows[i].BGP = true, bgpRouting(plan.Lookup(row.Address))
	}

	for _, a := range plan.Announcements() {
		if listed[a.Addr] {
			continue
		}

		row := Address{Address: a.Addr, Services: model.Strings(a.Services), Node: a.Node, BGP: bgpRouting(a)}
		if s := plan.Snapshot(); s.LoadBalancing != nil && s.LoadBalancing.OtherLoadBalancer == "" { // or it may do the rest
			row.Needed, row.Unadvertised = a.Reason == 0, a.Reason == announce.NoAdvertisement && needsAnnouncer(s, a)
		}

		switch {
		case a.Reason != 0:
			row.Reason = a.Reason.String()
		case !a.UsesLayer2(): // for older clients, which do not read row.BGP
			row.Announced = row.BGP.Reason == ""
			row.Reason = row.BGP.Reason
		case a.Node == "":
			row.Reason = formatSkippedNodes(a.SkippedNodes())
		}
		rows = append(rows, row)
	}
	return rows
}

// needsAnnouncer reports whether an address has an endpoint, and is not that of a node.
func needsAnnouncer(s *model.Snapshot, a *announce.Announcement) bool {
	for n := range s.Nodes() {
		if slices.Contains(n.Addrs, a.Addr) || slices.Contains(n.ExternalAddrs, a.Addr) {
			return false
		}
	}
	for _, name := range a.Services {
		for b := range s.Service(name).AllBackends() {
			if b.Ready {
				return true
			}
		}
	}
	return false
}

// maxEntryNodes is the most nodes that a report names for one address.
const maxEntryNodes = 6

// bgpRouting returns nil unless an address is advertised by BGP. a may be nil.
func bgpRouting(a *announce.Announcement) *BGPRouting {
	if a == nil || !a.UsesBGP() {
		return nil
	}
	entries, skipped := a.BGPAdvertisers()
	r := &BGPRouting{BGPOnly: !a.UsesLayer2(), OmittedEntries: max(0, len(entries)-maxEntryNodes)}
	for _, e := range entries[:len(entries)-r.OmittedEntries] {
		r.Entries = append(r.Entries, EntryNode{Node: e.Node, Peers: e.Peers})
	}
	if len(entries) == 0 {
		r.Reason = formatSkippedNodes(skipped)
	}
	return r
}

// formatSkippedNodes gives the reasons of the first nodes that do not announce an address.
func formatSkippedNodes(skipped []announce.SkippedNode) string {
	const maxNodes = 3
	reasons := model.Strings(skipped[:min(len(skipped), maxNodes)])
	if len(skipped) > maxNodes {
		reasons = append(reasons, fmt.Sprintf("`minato show announcements` has %d more", len(skipped)-maxNodes))
	}
	return strings.Join(reasons, "; ")
}

// PlannedAddresses lists all addresses as they are if every node does what is planned for it.
func PlannedAddresses(plan *announce.Plan) []Address {
	rows := MergePlannedAddresses(nil, plan)
	for i := range rows {
		row := &rows[i]
		row.Announced = row.Announced || row.Node != ""
		if row.BGP != nil {
			row.BGP.Advertised = len(row.BGP.Entries) > 0
		}
	}
	return rows
}

// IsUnreachable reports whether the clients of an address find no node, although minato should lead them to one.
func (a Address) IsUnreachable() bool {
	return a.Needed && !a.Announced && (a.BGP == nil || !a.BGP.Advertised)
}

// IsCertainlyUnannounced reports whether the report of one pod shows that an address is not announced, whatever the
// others do.
func (a Address) IsCertainlyUnannounced() bool {
	return a.Unadvertised || (a.Needed && !a.Announced && a.Reason != "" && (a.BGP == nil || len(a.BGP.Entries) == 0))
}

// Allocation says how full the pools are.
type Allocation struct {
	Pools []Pool `json:"pools,omitempty"`
}

// Pool is the addresses of one IP family in a pool.
type Pool struct {
	Name         string `json:"name"`
	IPv6         bool   `json:"ipv6,omitempty"`
	Size         int64  `json:"size"`
	Used         int64  `json:"used"`
	Waiting      int    `json:"waiting,omitempty"` // Services without an address that would get one of it
	FirstWaiting string `json:"first,omitempty"`   // of these
}

// Family names the IP family.
func (p Pool) Family() string {
	if p.IPv6 {
		return "IPv6"
	}
	return "IPv4"
}

// CountAllocation counts the addresses of a snapshot with its plan. It is empty while minato gives none.
func CountAllocation(s *model.Snapshot, plan *announce.Plan) (a Allocation) {
	l := s.LoadBalancing
	if l == nil || l.OtherLoadBalancer != "" || len(l.Pools) == 0 {
		return a
	}

	used := map[Pool]int64{}
	for _, announcement := range plan.Announcements() {
		used[Pool{Name: announcement.Pool, IPv6: announcement.Addr.Is6()}]++
	}

	var waiting []*model.Service
	for svc := range s.Services() {
		if l.Serves(svc) && !l.HasForeignStatus(svc) && len(svc.LoadBalancerAddrs) == 0 && len(svc.LoadBalancer.Addrs) == 0 {
			waiting = append(waiting, svc)
		}
	}

	for _, p := range l.Pools {
		for _, ipv6 := range []bool{false, true} {
			row := (Pool{Name: p.Name, IPv6: ipv6})
			if !p.Replaced && p.HasFamily(ipv6) {
				row.Size, row.Used = p.Size(ipv6), used[row]
				for _, svc := range waiting {
					if ipam.CanAllocateFromPool(&p, ipv6, svc) {
						row.Waiting, row.FirstWaiting = row.Waiting+1, cmp.Or(row.FirstWaiting, svc.Name.String())
					}
				}
				a.Pools = append(a.Pools, row)
			}
		}
	}
	return a
}
