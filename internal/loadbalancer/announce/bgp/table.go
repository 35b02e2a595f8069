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

// routeAttrs are what a route says besides its prefix and its next hop.
type routeAttrs struct {
	localPref        uint32
	prepend          int
	communities      string // in wire format, sorted
	largeCommunities string // the same
	draining         bool
}

// attrsHandle makes the many routes with the same attributes small, and quick to compare. The zero value means no route.
type attrsHandle = unique.Handle[routeAttrs]

// prefixClaim is an advertisement that asks for a prefix, for one address or for several of an aggregate.
type prefixClaim struct {
	advertisement *model.BGPAdvertisement
	draining      bool
	numAddrs      int
}

// peerTable has the routes that one peer should have. The Speaker edits it with count and commit, and the connection takes
// the changes at its own pace, so a slow peer delays nobody.
type peerTable struct {
	claims        map[netip.Prefix][]prefixClaim
	dirtyPrefixes []netip.Prefix // since the last commit
	updated       wake.Signal

	mu      sync.Mutex
	routes  map[netip.Prefix]attrsHandle
	changed map[netip.Prefix]attrsHandle // nil while no connection takes changes
	synced  bool
}

func newPeerTable() *peerTable {
	return &peerTable{claims: map[netip.Prefix][]prefixClaim{}, routes: map[netip.Prefix]attrsHandle{}, updated: wake.New()}
}

// adjustRoute adds a route (1) or removes it (-1).
func (t *peerTable) adjustRoute(r announce.Route, n int) {
	all := t.claims[r.Prefix]
	i := slices.IndexFunc(all, func(c prefixClaim) bool {
		return c.advertisement == r.Advertisement && c.draining == r.Draining
	})
	if i < 0 {
		i = len(all)
		all = append(all, prefixClaim{r.Advertisement, r.Draining, 0})
	}

	all[i].numAddrs += n
	if all[i].numAddrs <= 0 {
		all = slices.Delete(all, i, i+1)
	}

	t.claims[r.Prefix] = all
	if len(all) == 0 {
		delete(t.claims, r.Prefix)
	}
	t.dirtyPrefixes = append(t.dirtyPrefixes, r.Prefix)
}

// commitChanges shows the changes to the connection, all at once. complete says that no route of the start is missing.
func (t *peerTable) commitChanges(complete bool) {
	t.mu.Lock()
	defer t.mu.Unlock()

	for _, prefix := range t.dirtyPrefixes {
		next := mergeClaims(t.claims[prefix])
		if next == t.routes[prefix] {
			continue
		}
		t.routes[prefix] = next
		if next == (attrsHandle{}) {
			delete(t.routes, prefix)
		}
		if t.changed != nil {
			t.changed[prefix] = next
		}
	}

	if len(t.changed) > 0 || complete != t.synced {
		t.updated.Notify()
	}

	t.dirtyPrefixes = nil
	t.synced = complete
}

// takeChanges returns the routes that have changed since the last call. With all, it also returns the others.
func (t *peerTable) takeChanges(all bool) (changes map[netip.Prefix]attrsHandle, complete bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	changes = t.changed
	t.changed = map[netip.Prefix]attrsHandle{}
	if changes == nil {
		changes = make(map[netip.Prefix]attrsHandle, len(t.routes))
	}
	if all {
		maps.Copy(changes, t.routes)
	}
	return changes, t.synced
}

// stopTracking stops the recording of changes until the next take.
func (t *peerTable) stopTracking() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.changed = nil
}

// mergeClaims joins the advertisements of one prefix. The route drains only if all of them do.
func mergeClaims(claims []prefixClaim) attrsHandle {
	if len(claims) == 0 {
		return attrsHandle{}
	}

	a := routeAttrs{draining: !slices.ContainsFunc(claims, func(c prefixClaim) bool { return !c.draining })}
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
	a.communities = packUint32s(slices.Compact(communities))
	for _, c := range slices.Compact(large) {
		a.largeCommunities += packUint32s(c[:])
	}
	return unique.Make(a)
}
