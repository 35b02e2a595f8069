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

// routeAttrs holds the path attributes of a route, except for the next hop. It is comparable, so that it can be
// interned.
type routeAttrs struct {
	localPref        uint32
	asPathPrepends   int    // how many extra times the local AS number is added to the AS path
	communities      string // sorted, in wire format
	largeCommunities string // sorted, in wire format
	draining         bool
}

// attrsHandle is an interned routeAttrs. Many routes have the same attributes, so interning saves memory and makes
// comparisons cheap. The zero value means that there is no route.
type attrsHandle = unique.Handle[routeAttrs]

// prefixRef counts the load balancer addresses for which one BGPAdvertisement needs a prefix to be advertised.
type prefixRef struct {
	advertisement *model.BGPAdvertisement
	draining      bool
	numAddrs      int // more than 1 if the prefix is an aggregate
}

// peerTable holds the routes that one peer should have (its Adj-RIB-Out). The Speaker edits it with adjustRoute and
// commitChanges. The connection collects the changes at its own pace, so a slow peer does not block anything else.
type peerTable struct {
	refsByPrefix  map[netip.Prefix][]prefixRef
	dirtyPrefixes []netip.Prefix // the prefixes whose references have changed since the last commitChanges
	updated       wake.Signal    // wakes the connection

	mu               sync.Mutex // guards the fields below, which the connection reads
	routes           map[netip.Prefix]attrsHandle
	unsentChanges    map[netip.Prefix]attrsHandle // changes since the last takeChanges; nil while there is no connection
	hasInitialRoutes bool
}

func newPeerTable() *peerTable {
	return &peerTable{
		refsByPrefix: map[netip.Prefix][]prefixRef{},
		routes:       map[netip.Prefix]attrsHandle{},
		updated:      wake.New(),
	}
}

// Values for the delta of adjustRoute and routeSet.onChange.
const (
	routeAdded   = 1
	routeRemoved = -1
)

// adjustRoute adds delta to the reference count of a route. The change takes effect with the next commitChanges.
func (t *peerTable) adjustRoute(route announce.Route, delta int) {
	claims := t.refsByPrefix[route.Prefix]
	i := slices.IndexFunc(claims, func(c prefixRef) bool {
		return c.advertisement == route.Advertisement && c.draining == route.Draining
	})
	if i < 0 {
		i = len(claims)
		claims = append(claims, prefixRef{advertisement: route.Advertisement, draining: route.Draining})
	}

	claims[i].numAddrs += delta
	if claims[i].numAddrs <= 0 {
		claims = slices.Delete(claims, i, i+1)
	}

	if len(claims) == 0 {
		delete(t.refsByPrefix, route.Prefix)
	} else {
		t.refsByPrefix[route.Prefix] = claims
	}
	t.dirtyPrefixes = append(t.dirtyPrefixes, route.Prefix)
}

// commitChanges makes all calls of adjustRoute visible to the connection at once. If synced is true, the table has all
// its initial routes, and the connection may send End-of-RIB.
func (t *peerTable) commitChanges(synced bool) {
	t.mu.Lock()
	defer t.mu.Unlock()

	for _, prefix := range t.dirtyPrefixes {
		attrs := mergePrefixRefs(t.refsByPrefix[prefix])
		if attrs == t.routes[prefix] {
			continue
		}

		// Zero attrs mean that no address needs the prefix any more.
		if attrs == (attrsHandle{}) {
			delete(t.routes, prefix)
		} else {
			t.routes[prefix] = attrs
		}
		// Changes are only tracked while there is a connection. A new connection sends the whole table.
		if t.unsentChanges != nil {
			t.unsentChanges[prefix] = attrs
		}
	}
	t.dirtyPrefixes = nil

	if len(t.unsentChanges) > 0 || synced != t.hasInitialRoutes {
		t.updated.Notify()
	}
	t.hasInitialRoutes = synced
}

// takeChanges returns the routes that have changed since the last call, and starts tracking changes anew. A withdrawn
// route has the zero attrsHandle. If includeUnchanged is true, the result also contains all other routes.
func (t *peerTable) takeChanges(includeUnchanged bool) (changes map[netip.Prefix]attrsHandle, synced bool) {
	t.mu.Lock()
	defer t.mu.Unlock()

	changes = t.unsentChanges
	t.unsentChanges = map[netip.Prefix]attrsHandle{}

	if changes == nil {
		changes = make(map[netip.Prefix]attrsHandle, len(t.routes))
	}
	if includeUnchanged {
		maps.Copy(changes, t.routes)
	}
	return changes, t.hasInitialRoutes
}

// stopTracking stops recording changes until the next takeChanges. It is called when the connection ends.
func (t *peerTable) stopTracking() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.unsentChanges = nil
}

// mergePrefixRefs combines the attributes of all BGPAdvertisements that need one prefix. The route is draining only if
// all references are; otherwise the draining ones are ignored. Without references, the result is zero.
func mergePrefixRefs(claims []prefixRef) attrsHandle {
	if len(claims) == 0 {
		return attrsHandle{}
	}

	anyNotDraining := slices.ContainsFunc(claims, func(c prefixRef) bool { return !c.draining })
	attrs := routeAttrs{draining: !anyNotDraining}

	var communities []uint32
	var largeCommunities [][3]uint32
	for _, claim := range claims {
		if claim.draining != attrs.draining {
			continue
		}
		ad := claim.advertisement
		attrs.localPref = max(attrs.localPref, ad.LocalPref)
		attrs.asPathPrepends = max(attrs.asPathPrepends, ad.ASPathPrependCount)
		communities = append(communities, ad.Communities...)
		largeCommunities = append(largeCommunities, ad.LargeCommunities...)
	}

	slices.Sort(communities)
	attrs.communities = packUint32s(slices.Compact(communities))

	slices.SortFunc(largeCommunities, func(a, b [3]uint32) int { return slices.Compare(a[:], b[:]) })
	for _, community := range slices.Compact(largeCommunities) {
		attrs.largeCommunities += packUint32s(community[:])
	}
	return unique.Make(attrs)
}
