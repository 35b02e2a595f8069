package source

import (
	"cmp"
	"net/netip"
	"slices"

	"minato/internal/model"
)

// claim is an address, port and protocol that only one Service can serve.
type claim struct {
	addr     netip.AddrPort
	protocol model.Protocol
}

// claimTable records which Service holds each frontend address. If several Services claim one address, the order of
// priority is:
//
//  1. the Service that has it as a ClusterIP
//  2. a Service that has it as a load balancer address, because anyone can set externalIPs
//  3. the oldest Service, by creation time and then by name
//
// The order in which Services are added does not matter. When the holder is removed, the next Service gets the address.
// No Service gets an address that the cluster itself uses. A NodePort is a single claim for all nodes; overlap.go
// resolves its conflicts with claims on the address of one node.
type claimTable struct {
	holders      map[claim]*serviceRecord
	contenders   map[claim][]*serviceRecord // Services that lost the claim, highest priority first
	systemOwners map[claim]string           // addresses that the cluster reserves, and for which component
	// overlaps contains the claims on a node's address whose port is also claimed as a NodePort.
	overlaps map[claim]struct{}

	dirtyServices    map[*serviceRecord]struct{} // Services that may have won or lost an address since clearChanges
	conflictsChanged bool                        // the conflicts may have changed since clearChanges
}

func newClaimTable() claimTable {
	return claimTable{
		holders:       map[claim]*serviceRecord{},
		contenders:    map[claim][]*serviceRecord{},
		overlaps:      map[claim]struct{}{},
		dirtyServices: map[*serviceRecord]struct{}{},
	}
}

// comparePriority orders two Services that compete for c, by the rules listed at claimTable. The result is negative if
// a wins.
func (c claim) comparePriority(a, b *serviceRecord) int {
	byClusterIP := -model.CompareBool(c.isClusterIP(a), c.isClusterIP(b))
	byAllocation := -cmp.Compare(c.allocationRank(a), c.allocationRank(b))
	byAge := a.object.CompareAge(&b.object.Service)
	return cmp.Or(byClusterIP, byAllocation, byAge)
}

// allocationRank ranks how strong a Service's claim to the address is. The higher rank wins. It is 0 if the address is
// not in the Service's load balancer status, and normally 2 if it is. It is 1 if a cloud controller wrote that status,
// because such a Service keeps its address even when it changes to a port that is already in use.
func (c claim) allocationRank(rec *serviceRecord) int {
	switch {
	case !slices.Contains(rec.object.LoadBalancerAddrs, c.addr.Addr()):
		return 0
	case rec.object.LoadBalancer.StatusAuthor == model.AuthorCloud:
		return 1
	}
	return 2
}

// isClusterIP reports whether the claimed address is a ClusterIP of the Service.
func (c claim) isClusterIP(rec *serviceRecord) bool {
	return slices.Contains(rec.object.ClusterIPs, c.addr.Addr())
}

// setSystemOwners replaces the addresses that the cluster reserves for itself. Services that gain or lose an address as
// a result are added to dirtyServices.
func (t *claimTable) setSystemOwners(next map[claim]string) {
	for _, owners := range []map[claim]string{t.systemOwners, next} {
		for c := range owners {
			if holder := t.holders[c]; holder != nil && t.systemOwners[c] != next[c] {
				t.dirtyServices[holder] = struct{}{}
				t.conflictsChanged = true
			}
		}
	}
	t.systemOwners = next
}

// addService claims every frontend of a Service, displacing holders with a lower priority.
func (t *claimTable) addService(rec *serviceRecord) {
	t.dirtyServices[rec] = struct{}{}

	for _, f := range rec.object.Frontends {
		c := claim{f.Addr, f.Protocol}
		// Claiming an address that the cluster reserves adds a conflict.
		t.conflictsChanged = t.conflictsChanged || t.systemOwners[c] != ""

		holder := t.holders[c]
		if holder == nil {
			t.holders[c] = rec
			continue
		}

		loser := rec
		if c.comparePriority(rec, holder) < 0 {
			t.holders[c] = rec
			loser = holder
		}

		// The loser waits in order of priority, in case the holder goes away.
		i, _ := slices.BinarySearchFunc(t.contenders[c], loser, c.comparePriority)
		t.contenders[c] = slices.Insert(t.contenders[c], i, loser)
		t.dirtyServices[loser] = struct{}{}
		t.conflictsChanged = true
	}
}

// removeService releases every claim of a Service, and passes each address that it held to the next contender. It must
// be called before rec.object changes, because that object determines the claims and their order.
func (t *claimTable) removeService(rec *serviceRecord) {
	for _, f := range rec.object.Frontends {
		c := claim{f.Addr, f.Protocol}
		// Releasing an address that the cluster reserves removes a conflict.
		t.conflictsChanged = t.conflictsChanged || t.systemOwners[c] != ""

		waiting := t.contenders[c]
		switch {
		case t.holders[c] != rec: // the Service was only waiting for the address
			i := slices.Index(waiting, rec)
			waiting = slices.Delete(waiting, i, i+1)
		case len(waiting) == 0: // no other Service wants the address
			delete(t.holders, c)
			continue
		default: // the first waiting Service takes over
			t.holders[c] = waiting[0]
			t.dirtyServices[waiting[0]] = struct{}{}
			waiting = slices.Delete(waiting, 0, 1)
		}

		t.conflictsChanged = true
		t.contenders[c] = waiting
		if len(waiting) == 0 {
			delete(t.contenders, c)
		}
	}
}

// systemOwner returns the cluster component for which the claimed address is reserved, or "" if a Service may use it. A
// ClusterIP is never reserved: agents may reach the API at the ClusterIP of the Service "kubernetes", which works only
// if that Service is programmed.
func (t *claimTable) systemOwner(c claim) string {
	if holder := t.holders[c]; holder != nil && c.isClusterIP(holder) {
		return ""
	}
	return t.systemOwners[c]
}

// heldFrontends returns the frontends of a Service, except any that it lost to another Service or to the cluster.
func (t *claimTable) heldFrontends(rec *serviceRecord) []model.Frontend {
	isLost := func(f model.Frontend) bool {
		c := claim{f.Addr, f.Protocol}
		return t.holders[c] != rec || t.systemOwner(c) != "" || t.losesToNodePort(c)
	}

	if !slices.ContainsFunc(rec.object.Frontends, isLost) {
		return rec.object.Frontends
	}
	return slices.DeleteFunc(slices.Clone(rec.object.Frontends), isLost)
}

// listConflicts returns one Conflict for each address that a Service claims but does not get.
func (t *claimTable) listConflicts() []model.Conflict {
	conflicts := t.overlapConflicts()

	// Report the Services that lost an address to another Service.
	for c, losers := range t.contenders {
		if t.systemOwner(c) != "" || t.losesToNodePort(c) {
			// Losses to a reserved address or to a NodePort are reported separately.
			continue
		}

		winner := t.holders[c]
		for _, loser := range losers {
			conflicts = append(conflicts, model.Conflict{
				Addr:                    c.addr,
				Protocol:                c.protocol,
				Winner:                  winner.name,
				Loser:                   loser.name,
				IsWinnersClusterIP:      c.isClusterIP(winner),
				IsWinnersLoadBalancerIP: c.allocationRank(winner) > c.allocationRank(loser),
			})
		}
	}

	// Report the Services that want an address that the cluster reserves.
	for c, owner := range t.systemOwners {
		if t.holders[c] == nil || t.systemOwner(c) == "" {
			continue
		}

		losers := append([]*serviceRecord{t.holders[c]}, t.contenders[c]...)
		for _, loser := range losers {
			conflicts = append(conflicts, model.Conflict{
				Addr:            c.addr,
				Protocol:        c.protocol,
				SystemComponent: owner,
				Loser:           loser.name,
			})
		}
	}
	return conflicts
}

// clearChanges resets change tracking after the changes have been written to a snapshot.
func (t *claimTable) clearChanges() {
	t.dirtyServices = map[*serviceRecord]struct{}{} // a new map, because Go maps never shrink
	t.conflictsChanged = false
}
