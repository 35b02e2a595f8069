package source

import (
	"cmp"
	"net/netip"
	"slices"

	"minato/internal/model"
)

// claim is an address at which only one Service can answer.
type claim struct {
	addr     netip.AddrPort
	protocol model.Protocol
}

// claimTable records which Service holds each frontend address. When several Services claim one, it goes to the Service
// whose ClusterIP it is, then to one whose load balancer address it is, because anybody can write parseExternalIPs.
// Otherwise it goes to the oldest, by creation time and then by name. The order in which they become known does not
// matter. When the holder goes, the next Service gets the address. No Service gets an address of the cluster itself.
// A NodePort is one claim for all nodes; overlap.go settles it against claims on the address of a single node.
type claimTable struct {
	holders      map[claim]*serviceRecord
	contenders   map[claim][]*serviceRecord // other Services that claim the address, in order; absent where there are none
	systemOwners map[claim]string           // the part of the cluster that uses the address
	// overlaps has the claims on a node's address for which another claim, a NodePort, has the same port.
	overlaps map[claim]struct{}

	dirtyServices    map[*serviceRecord]struct{} // their held frontends may have changed since settled
	conflictsChanged bool                        // rivals changed since settled
}

func newClaimTable() claimTable {
	return claimTable{
		holders:       map[claim]*serviceRecord{},
		contenders:    map[claim][]*serviceRecord{},
		overlaps:      map[claim]struct{}{},
		dirtyServices: map[*serviceRecord]struct{}{},
	}
}

// comparePriority compares two Services that want an address.
func (c claim) comparePriority(a, b *serviceRecord) int {
	return cmp.Or(-model.CompareBool(c.isClusterIP(a), c.isClusterIP(b)),
		-cmp.Compare(c.allocationRank(a), c.allocationRank(b)),
		a.object.CompareAge(&b.object.Service))
}

// allocationRank ranks a Service by whether the address is in its load balancer status. A status that minato leaves to a
// cloud controller ranks lower: its Service can change its ports without being moved to another address.
func (c claim) allocationRank(r *serviceRecord) int {
	switch {
	case !slices.Contains(r.object.LoadBalancerAddrs, c.addr.Addr()):
		return 0
	case r.object.LoadBalancer.StatusAuthor == model.AuthorCloud:
		return 1
	}
	return 2
}

func (c claim) isClusterIP(r *serviceRecord) bool {
	return slices.Contains(r.object.ClusterIPs, c.addr.Addr())
}

// setSystemOwners replaces the addresses that belong to the cluster itself.
func (t *claimTable) setSystemOwners(next map[claim]string) {
	for _, all := range []map[claim]string{t.systemOwners, next} {
		for k := range all {
			if h := t.holders[k]; h != nil && t.systemOwners[k] != next[k] {
				t.dirtyServices[h] = struct{}{}
				t.conflictsChanged = true
			}
		}
	}
	t.systemOwners = next
}

func (t *claimTable) addService(r *serviceRecord) {
	t.dirtyServices[r] = struct{}{}
	for _, f := range r.object.Frontends {
		k := claim{f.Addr, f.Protocol}
		t.conflictsChanged = t.conflictsChanged || t.systemOwners[k] != ""
		h := t.holders[k]
		if h == nil {
			t.holders[k] = r
			continue
		}

		loser := r
		if k.comparePriority(r, h) < 0 {
			t.holders[k], loser = r, h
		}

		i, _ := slices.BinarySearchFunc(t.contenders[k], loser, k.comparePriority)
		t.contenders[k] = slices.Insert(t.contenders[k], i, loser)
		t.dirtyServices[loser] = struct{}{}
		t.conflictsChanged = true
	}
}

// removeService removes every claim of r. It must be called before r.object changes, because that decides the order.
func (t *claimTable) removeService(r *serviceRecord) {
	for _, f := range r.object.Frontends {
		k := claim{f.Addr, f.Protocol}
		t.conflictsChanged = t.conflictsChanged || t.systemOwners[k] != ""
		waiting := t.contenders[k]
		switch {
		case t.holders[k] != r:
			i := slices.Index(waiting, r)
			waiting = slices.Delete(waiting, i, i+1)
		case len(waiting) == 0:
			delete(t.holders, k)
			continue
		default:
			t.holders[k] = waiting[0]
			t.dirtyServices[waiting[0]] = struct{}{}
			waiting = slices.Delete(waiting, 0, 1)
		}

		t.conflictsChanged = true
		t.contenders[k] = waiting
		if len(waiting) == 0 {
			delete(t.contenders, k)
		}
	}
}

// systemOwner is the part of the cluster that uses the address, empty where a Service may have it. A ClusterIP always belongs
// to its Service, because agents that reach the API at the ClusterIP of Service kubernetes need the translation.
func (t *claimTable) systemOwner(k claim) string {
	if h := t.holders[k]; h != nil && k.isClusterIP(h) {
		return ""
	}
	return t.systemOwners[k]
}

// heldFrontends is the frontends of r that neither another Service nor the cluster itself holds.
func (t *claimTable) heldFrontends(r *serviceRecord) []model.Frontend {
	lost := func(f model.Frontend) bool {
		k := claim{f.Addr, f.Protocol}
		return t.holders[k] != r || t.systemOwner(k) != "" || t.losesToNodePort(k)
	}
	if !slices.ContainsFunc(r.object.Frontends, lost) {
		return r.object.Frontends
	}
	return slices.DeleteFunc(slices.Clone(r.object.Frontends), lost)
}

func (t *claimTable) listConflicts() []model.Conflict {
	conflicts := t.overlapConflicts()
	for k, waiting := range t.contenders {
		if t.systemOwner(k) != "" || t.losesToNodePort(k) {
			continue
		}
		for _, r := range waiting {
			conflicts = append(conflicts, model.Conflict{
				Addr:      k.addr,
				Protocol:  k.protocol,
				Winner:    t.holders[k].name,
				Loser:     r.name,
				ClusterIP: k.isClusterIP(t.holders[k]),
				Allocated: k.allocationRank(t.holders[k]) > k.allocationRank(r),
			})
		}
	}

	for k, owner := range t.systemOwners {
		if t.holders[k] == nil || t.systemOwner(k) == "" {
			continue
		}
		for _, r := range append([]*serviceRecord{t.holders[k]}, t.contenders[k]...) {
			conflicts = append(conflicts, model.Conflict{Addr: k.addr, Protocol: k.protocol, System: owner, Loser: r.name})
		}
	}
	return conflicts
}

func (t *claimTable) clearChanges() {
	t.dirtyServices = map[*serviceRecord]struct{}{} // a new map, because Go maps never shrink
	t.conflictsChanged = false
}
