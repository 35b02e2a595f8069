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

// MergePlannedAddresses completes rows, the addresses that this node announces, with all other addresses in the plan.
// It also fills in which nodes advertise each address by BGP.
func MergePlannedAddresses(rows []Address, plan *announce.Plan) []Address {
	listed := map[netip.Addr]bool{}
	for i, row := range rows {
		listed[row.Address] = true
		rows[i].BGP = bgpRouting(plan.Lookup(row.Address))
	}

	for _, a := range plan.Announcements() {
		if listed[a.Addr] {
			continue
		}

		row := Address{Address: a.Addr, Services: model.Strings(a.Services), Node: a.Node, BGP: bgpRouting(a)}
		// If another load balancer is active, it may announce the address, so do not hold minato responsible.
		if s := plan.Snapshot(); s.LoadBalancing != nil && s.LoadBalancing.OtherLoadBalancer == "" {
			row.MustBeAnnounced = a.Reason == 0
			row.LacksAdvertisement = a.Reason == announce.NoAdvertisement && needsAnnouncer(s, a)
		}

		switch {
		// The plan does not announce the address at all.
		case a.Reason != 0:
			row.Reason = a.Reason.String()
		case !a.UsesLayer2(): // BGP only: Announced and Reason describe the BGP state
			row.Announced = row.BGP.Reason == ""
			row.Reason = row.BGP.Reason
		case a.Node == "":
			row.Reason = formatSkippedNodes(a.SkippedNodes())
		}
		rows = append(rows, row)
	}
	return rows
}

// needsAnnouncer reports whether an address must be announced: it has a ready endpoint, and is not a node's own IP.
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

// maxListedAdvertisers limits how many advertising nodes a report lists for one address.
const maxListedAdvertisers = 6

// bgpRouting lists the nodes that advertise an address by BGP. It returns nil if a is nil or does not use BGP.
func bgpRouting(a *announce.Announcement) *BGPRouting {
	if a == nil || !a.UsesBGP() {
		return nil
	}

	entries, skipped := a.BGPAdvertisers()
	r := &BGPRouting{BGPOnly: !a.UsesLayer2(), OmittedAdvertisers: max(0, len(entries)-maxListedAdvertisers)}
	for _, e := range entries[:len(entries)-r.OmittedAdvertisers] {
		r.Advertisers = append(r.Advertisers, AdvertisingNode{Node: e.Node, Peers: e.Peers})
	}
	if len(entries) == 0 {
		r.Reason = formatSkippedNodes(skipped)
	}
	return r
}

// formatSkippedNodes lists why the first few nodes do not announce an address.
func formatSkippedNodes(skipped []announce.SkippedNode) string {
	const maxNodes = 3
	reasons := model.Strings(skipped[:min(len(skipped), maxNodes)])
	if len(skipped) > maxNodes {
		reasons = append(reasons, fmt.Sprintf("`minato show announcements` has %d more", len(skipped)-maxNodes))
	}
	return strings.Join(reasons, "; ")
}

// PlannedAddresses lists all addresses, assuming that every node follows the plan.
func PlannedAddresses(plan *announce.Plan) []Address {
	rows := MergePlannedAddresses(nil, plan)
	for i := range rows {
		row := &rows[i]
		row.Announced = row.Announced || row.Node != ""
		if row.BGP != nil {
			row.BGP.Advertised = len(row.BGP.Advertisers) > 0
		}
	}
	return rows
}

// IsUnreachable reports whether minato should announce the address, but no node does, neither on the LAN nor by BGP.
func (a Address) IsUnreachable() bool {
	return a.MustBeAnnounced && !a.Announced && (a.BGP == nil || !a.BGP.Advertised)
}

// IsCertainlyUnannounced reports whether this report alone proves that the address is not announced, whatever the other
// pods report.
func (a Address) IsCertainlyUnannounced() bool {
	noAdvertiser := a.BGP == nil || len(a.BGP.Advertisers) == 0
	return a.LacksAdvertisement || (a.MustBeAnnounced && !a.Announced && a.Reason != "" && noAdvertiser)
}

// Allocation says how full the pools are.
type Allocation struct {
	Pools []Pool `json:"pools,omitempty"`
}

// Pool counts the addresses of one IP family in an address pool.
type Pool struct {
	Name                string `json:"name"`
	IPv6                bool   `json:"ipv6,omitempty"`
	Size                int64  `json:"size"`
	Used                int64  `json:"used"`
	WaitingServices     int    `json:"waiting,omitempty"` // the number of Services that wait for an address from this pool
	FirstWaitingService string `json:"first,omitempty"`   // the name of the first waiting Service
}

// Family names the IP family.
func (p Pool) Family() string {
	if p.IPv6 {
		return "IPv6"
	}
	return "IPv4"
}

// CountAllocation counts the used addresses and the waiting Services of each pool. The result is empty if minato does
// not allocate addresses.
func CountAllocation(s *model.Snapshot, plan *announce.Plan) (a Allocation) {
	l := s.LoadBalancing
	if l == nil || l.OtherLoadBalancer != "" || len(l.Pools) == 0 {
		return a
	}

	// used is keyed by a Pool with only its name and its family set.
	used := map[Pool]int64{}
	for _, announcement := range plan.Announcements() {
		used[Pool{Name: announcement.Pool, IPv6: announcement.Addr.Is6()}]++
	}

	// A Service is waiting if minato serves it, and it neither has an address nor requests a specific one.
	var waiting []*model.Service
	for svc := range s.Services() {
		hasNoAddress := len(svc.LoadBalancerAddrs) == 0 && len(svc.LoadBalancer.Addrs) == 0
		if l.Serves(svc) && !l.HasForeignStatus(svc) && hasNoAddress {
			waiting = append(waiting, svc)
		}
	}

	for _, p := range l.Pools {
		for _, ipv6 := range []bool{false, true} {
			if p.Replaced || !p.HasFamily(ipv6) {
				continue
			}

			key := Pool{Name: p.Name, IPv6: ipv6}
			row := Pool{Name: p.Name, IPv6: ipv6, Size: p.Size(ipv6), Used: used[key]}
			for _, svc := range waiting {
				if ipam.CanAllocateFromPool(&p, ipv6, svc) {
					row.WaitingServices++
					row.FirstWaitingService = cmp.Or(row.FirstWaitingService, svc.Name.String())
				}
			}
			a.Pools = append(a.Pools, row)
		}
	}
	return a
}
