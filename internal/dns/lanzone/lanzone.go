// Package lanzone has the names by which other machines find Ingresses, Gateways and load balancers.
//
//	lanzone.go  follows the snapshots, and decides which namespace has a name
//	claims.go   the names that objects ask for, and their addresses
//	answer.go   answers a query
//
// A name leads to the addresses in the status of its object, so DNS and `kubectl get` agree, and only the status
// writers choose addresses. The package does no I/O: package server sends the answers.
package lanzone

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"minato/internal/dns"
	"minato/internal/model"
)

// Zone has the names at one revision. It is immutable. New and Next make one.
type Zone struct {
	name     string // without the final dot
	apexKey  string // the key of name
	snapshot *model.Snapshot
	names    model.OrderedMap[string, *nameEntry] // by key
	// contestedOwners has the owner of each name that several namespaces ask for. The next process needs it, because the API
	// does not record when an object was given a name.
	contestedOwners model.OrderedMap[string, string]
	inheritedOwners map[string]string // contested of the last process; only for the first snapshot
}

// nameEntry has the claims to one name, in the order of claim.compare, and the namespace whose claims count.
type nameEntry struct {
	claims []claim
	owner  string
}

// New returns a zone without names. inherited is what Contested has returned in the last process; it may be nil.
func New(name string, inherited map[string]string) (*Zone, error) {
	wire, ok := dns.ParseName(name)
	if !ok {
		return nil, fmt.Errorf("zone %q is not a domain name", name)
	}
	return &Zone{
		name:            name,
		apexKey:         reverseLabels(wire),
		snapshot:        model.EmptySnapshot(),
		inheritedOwners: inherited,
		contestedOwners: model.NewOrderedMap[string, string](strings.Compare),
		names:           model.NewOrderedMap[string, *nameEntry](strings.Compare),
	}, nil
}

// reverseLabels reverses the labels of a wire name, so that the key of a name begins with the keys of its parents.
func reverseLabels(wire string) (key string) {
	for wire[0] != 0 {
		end := 1 + int(wire[0])
		key = wire[:end] + key
		wire = wire[end:]
	}
	return key
}

// ContestedOwners returns the owning namespace of each name that several namespaces ask for.
func (z *Zone) ContestedOwners() map[string]string { return maps.Collect(z.contestedOwners.All()) }

// ContestedOwnersChanged reports whether Contested differs from that of an older zone.
func (z *Zone) ContestedOwnersChanged(older *Zone) (differs bool) {
	z.contestedOwners.Diff(older.contestedOwners, func(_, _, _ string) { differs = true })
	return differs
}

// Next returns the zone of a later snapshot, which must have all objects. It only visits those that have changed.
func (z *Zone) Next(s *model.Snapshot) *Zone {
	edited := map[string][]claim{}
	replace := func(old, now []claim) {
		if slices.Equal(old, now) {
			return
		}

		for _, c := range slices.Concat(old, now) {
			if _, has := edited[c.name]; !has {
				edited[c.name] = slices.Clone(z.entryFor(c.name).claims)
			}
		}

		for _, c := range old {
			edited[c.name] = slices.DeleteFunc(edited[c.name], func(o claim) bool { return o == c })
		}

		for _, c := range now {
			edited[c.name] = append(edited[c.name], c)
		}
	}

	changes := model.Diff(z.snapshot, s)
	last := &z.snapshot.GatewayAPI
	for _, c := range changes.Services {
		replace(z.serviceClaims(c.Old), z.serviceClaims(c.New))
	}

	for _, c := range changes.Ingresses {
		replace(ingressClaims(c.Old), ingressClaims(c.New))
	}

	s.GatewayAPI.Gateways.Diff(last.Gateways, func(_ model.ObjectName, old, now *model.Gateway) {
		replace(gatewayClaims(old), gatewayClaims(now))
	})

	s.GatewayAPI.Routes.Diff(last.Routes, func(_ model.ObjectRef, old, now *model.Route) {
		replace(routeClaims(old), routeClaims(now))
	})

	next := *z
	next.snapshot = s
	for name, claims := range edited {
		next.setClaims(name, claims)
	}

	next.inheritedOwners = nil
	return &next
}

// keyInZone returns the key of a name in text form; ok is false unless the name is in the zone.
func (z *Zone) keyInZone(name string) (key string, ok bool) {
	wire, ok := dns.ParseName(name)
	if !ok {
		return "", false
	}
	key = reverseLabels(wire)
	return key, strings.HasPrefix(key, z.apexKey)
}

// entryFor returns the entry of a name, or an empty one.
func (z *Zone) entryFor(name string) nameEntry {
	key, _ := z.keyInZone(name)
	if e, ok := z.names.Get(key); ok {
		return *e
	}
	return nameEntry{owner: z.inheritedOwners[name]}
}

// setClaims replaces the claims to a name. A namespace keeps the name as long as it asks for it, because age alone would let
// anybody take a name by adding it to an older object. Only a Service comes first: its name contains its namespace.
func (z *Zone) setClaims(name string, claims []claim) {
	key, ok := z.keyInZone(name)
	if !ok {
		return
	}

	owner := z.entryFor(name).owner
	z.contestedOwners = z.contestedOwners.Delete(name)
	if len(claims) == 0 {
		z.names = z.names.Delete(key)
		return
	}

	slices.SortFunc(claims, claim.compare)
	owns := func(c claim) bool { return c.object.Namespace == owner }
	if claims[0].object.Kind == kindService || !slices.ContainsFunc(claims, owns) {
		owner = claims[0].object.Namespace
	}
	if slices.ContainsFunc(claims, func(c claim) bool { return !owns(c) }) {
		z.contestedOwners = z.contestedOwners.Set(name, owner)
	}
	z.names = z.names.Set(key, &nameEntry{claims, owner})
}
