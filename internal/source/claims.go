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

// claims records which Service holds each frontend address. When several Services claim one, it goes to the Service
// whose ClusterIP it is, then to one whose load balancer address it is, because anybody can write externalIPs.
// Otherwise it goes to the oldest, by creation time and then by name. The order in which they become known does not
// matter. When the holder goes, the next Service gets the address. No Service gets an address of the cluster itself.
// A NodePort is one claim for all nodes; overlap.go settles it against claims on the address of a single node.
type claims struct {
	holder map[claim]*record
	rivals map[claim][]*record // other Services that claim the address, in order; absent where there are none
	system map[claim]string    // the part of the cluster that uses the address
	// overlaps has the claims on a node's address for which another claim, a NodePort, has the same port.
	overlaps map[claim]struct{}

	touched   map[*record]struct{} // their held frontends may have changed since settled
	contested bool                 // rivals changed since settled
}

func newClaims() claims {
	return claims{
		holder:   map[claim]*record{},
		rivals:   map[claim][]*record{},
		overlaps: map[claim]struct{}{},
		touched:  map[*record]struct{}{},
	}
}

// order compares two Services that want an address.
func (k claim) order(a, b *record) int {
	return cmp.Or(-model.CompareBool(k.isClusterIP(a), k.isClusterIP(b)),
		-cmp.Compare(k.allocation(a), k.allocation(b)),
		a.object.CompareAge(&b.object.Service))
}

// allocation ranks a Service by whether the address is in its load balancer status. A status that minato leaves to a
// cloud controller ranks lower: its Service can change its ports without being moved to another address.
func (k claim) allocation(r *record) int {
	switch {
	case !slices.Contains(r.object.LoadBalancerAddrs, k.addr.Addr()):
		return 0
	case r.object.LoadBalancer.StatusAuthor == model.AuthorCloud:
		return 1
	}
	return 2
}

func (k claim) isClusterIP(r *record) bool {
	return slices.Contains(r.object.ClusterIPs, k.addr.Addr())
}

// reserve replaces the addresses that belong to the cluster itself.
func (c *claims) reserve(next map[claim]string) {
	for _, all := range []map[claim]string{c.system, next} {
		for k := range all {
			if h := c.holder[k]; h != nil && c.system[k] != next[k] {
				c.touched[h] = struct{}{}
				c.contested = true
			}
		}
	}
	c.system = next
}

func (c *claims) add(r *record) {
	c.touched[r] = struct{}{}
	for _, f := range r.object.Frontends {
		k := claim{f.Addr, f.Protocol}
		c.contested = c.contested || c.system[k] != ""
		h := c.holder[k]
		if h == nil {
			c.holder[k] = r
			continue
		}

		loser := r
		if k.order(r, h) < 0 {
			c.holder[k], loser = r, h
		}

		i, _ := slices.BinarySearchFunc(c.rivals[k], loser, k.order)
		c.rivals[k] = slices.Insert(c.rivals[k], i, loser)
		c.touched[loser] = struct{}{}
		c.contested = true
	}
}

// remove removes every claim of r. It must be called before r.object changes, because that decides the order.
func (c *claims) remove(r *record) {
	for _, f := range r.object.Frontends {
		k := claim{f.Addr, f.Protocol}
		c.contested = c.contested || c.system[k] != ""
		waiting := c.rivals[k]
		switch {
		case c.holder[k] != r:
			i := slices.Index(waiting, r)
			waiting = slices.Delete(waiting, i, i+1)
		case len(waiting) == 0:
			delete(c.holder, k)
			continue
		default:
			c.holder[k] = waiting[0]
			c.touched[waiting[0]] = struct{}{}
			waiting = slices.Delete(waiting, 0, 1)
		}

		c.contested = true
		c.rivals[k] = waiting
		if len(waiting) == 0 {
			delete(c.rivals, k)
		}
	}
}

// owner is the part of the cluster that uses the address, empty where a Service may have it. A ClusterIP always belongs
// to its Service, because agents that reach the API at the ClusterIP of Service kubernetes need the translation.
func (c *claims) owner(k claim) string {
	if h := c.holder[k]; h != nil && k.isClusterIP(h) {
		return ""
	}
	return c.system[k]
}

// held is the frontends of r that neither another Service nor the cluster itself holds.
func (c *claims) held(r *record) []model.Frontend {
	lost := func(f model.Frontend) bool {
		k := claim{f.Addr, f.Protocol}
		return c.holder[k] != r || c.owner(k) != "" || c.losesToNodePort(k)
	}
	if !slices.ContainsFunc(r.object.Frontends, lost) {
		return r.object.Frontends
	}
	return slices.DeleteFunc(slices.Clone(r.object.Frontends), lost)
}

func (c *claims) conflicts() []model.Conflict {
	all := c.overlapConflicts()
	for k, waiting := range c.rivals {
		if c.owner(k) != "" || c.losesToNodePort(k) {
			continue
		}
		for _, r := range waiting {
			all = append(all, model.Conflict{
				Addr:      k.addr,
				Protocol:  k.protocol,
				Winner:    c.holder[k].name,
				Loser:     r.name,
				ClusterIP: k.isClusterIP(c.holder[k]),
				Allocated: k.allocation(c.holder[k]) > k.allocation(r),
			})
		}
	}

	for k, owner := range c.system {
		if c.holder[k] == nil || c.owner(k) == "" {
			continue
		}
		for _, r := range append([]*record{c.holder[k]}, c.rivals[k]...) {
			all = append(all, model.Conflict{Addr: k.addr, Protocol: k.protocol, System: owner, Loser: r.name})
		}
	}
	return all
}

func (c *claims) settled() {
	c.touched = map[*record]struct{}{} // a new map, because Go maps never shrink
	c.contested = false
}
