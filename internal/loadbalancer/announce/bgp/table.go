//go:build linux

package bgp

import (
	"maps"
	"net/netip"
	"slices"
	"sync"
	"unique"

	"minato/internal/loadbalancer/announce"
	"minato/internal/model"
	"minato/internal/sys/wake"
)

// attributes are what a route says besides its prefix and its next hop.
type attributes struct {
	localPref   uint32
	prepend     int
	communities string // in wire format, sorted
	large       string // the same
	draining    bool
}

// interned makes the many routes with the same attributes small, and quick to compare. The zero value means no route.
type interned = unique.Handle[attributes]

// claim is an advertisement that asks for a prefix, for one address or for several of an aggregate.
type claim struct {
	advertisement *model.BGPAdvertisement
	draining      bool
	addresses     int
}

// table has the routes that one peer should have. The Speaker edits it with count and commit, and the connection takes
// the changes at its own pace, so a slow peer delays nobody.
type table struct {
	claims  map[netip.Prefix][]claim
	touched []netip.Prefix // since the last commit
	wake    wake.Signal

	mu       sync.Mutex
	routes   map[netip.Prefix]interned
	changed  map[netip.Prefix]interned // nil while no connection takes changes
	complete bool
}

func newTable() *table {
	return &table{claims: map[netip.Prefix][]claim{}, routes: map[netip.Prefix]interned{}, wake: wake.New()}
}

// count adds a route (1) or removes it (-1).
func (t *table) count(r announce.Route, n int) {
	all := t.claims[r.Prefix]
	i := slices.IndexFunc(all, func(c claim) bool {
		return c.advertisement == r.Advertisement && c.draining == r.Draining
	})
	if i < 0 {
		i = len(all)
		all = append(all, claim{r.Advertisement, r.Draining, 0})
	}

	all[i].addresses += n
	if all[i].addresses <= 0 {
		all = slices.Delete(all, i, i+1)
	}

	t.claims[r.Prefix] = all
	if len(all) == 0 {
		delete(t.claims, r.Prefix)
	}
	t.touched = append(t.touched, r.Prefix)
}

// commit shows the changes to the connection, all at once. complete says that no route of the start is missing.
func (t *table) commit(complete bool) {
	t.mu.Lock()
	defer t.mu.Unlock()

	for _, prefix := range t.touched {
		next := merge(t.claims[prefix])
		if next == t.routes[prefix] {
			continue
		}
		t.routes[prefix] = next
		if next == (interned{}) {
			delete(t.routes, prefix)
		}
		if t.changed != nil {
			t.changed[prefix] = next
		}
	}

	if len(t.changed) > 0 || complete != t.complete {
		t.wake.Notify()
	}

	t.touched = nil
	t.complete = complete
}

// take returns the routes that have changed since the last call. With all, it also returns the others.
func (t *table) take(all bool) (changes map[netip.Prefix]interned, complete bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	changes = t.changed
	t.changed = map[netip.Prefix]interned{}
	if changes == nil {
		changes = make(map[netip.Prefix]interned, len(t.routes))
	}
	if all {
		maps.Copy(changes, t.routes)
	}
	return changes, t.complete
}

// disconnect stops the recording of changes until the next take.
func (t *table) disconnect() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.changed = nil
}

// merge joins the advertisements of one prefix. The route drains only if all of them do.
func merge(claims []claim) interned {
	if len(claims) == 0 {
		return interned{}
	}

	a := attributes{draining: !slices.ContainsFunc(claims, func(c claim) bool { return !c.draining })}
	var communities []uint32
	var large [][3]uint32
	for _, c := range claims {
		ad := c.advertisement
		if c.draining == a.draining {
			a.localPref = max(a.localPref, ad.LocalPref)
			a.prepend = max(a.prepend, ad.Prepend)
			communities, large = append(communities, ad.Communities...), append(large, ad.LargeCommunities...)
		}
	}

	slices.Sort(communities)
	slices.SortFunc(large, func(x, y [3]uint32) int { return slices.Compare(x[:], y[:]) })
	a.communities = pack(slices.Compact(communities))
	for _, c := range slices.Compact(large) {
		a.large += pack(c[:])
	}
	return unique.Make(a)
}
