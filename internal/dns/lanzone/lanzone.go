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
	apex     string // the key of name
	snapshot *model.Snapshot
	names    model.OrderedMap[string, *entry] // by key
	// contested has the owner of each name that several namespaces ask for. The next process needs it, because the API
	// does not record when an object was given a name.
	contested model.OrderedMap[string, string]
	inherited map[string]string // contested of the last process; only for the first snapshot
}

// entry has the claims to one name, in the order of claim.compare, and the namespace whose claims count.
type entry struct {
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
		name:      name,
		apex:      keyOf(wire),
		snapshot:  model.EmptySnapshot(),
		inherited: inherited,
		contested: model.NewOrderedMap[string, string](strings.Compare),
		names:     model.NewOrderedMap[string, *entry](strings.Compare),
	}, nil
}

// keyOf reverses the labels of a wire name, so that the key of a name begins with the keys of its parents.
func keyOf(wire string) (key string) {
	for wire[0] != 0 {
		end := 1 + int(wire[0])
		key = wire[:end] + key
		wire = wire[end:]
	}
	return key
}

// ContestedOwners returns the owning namespace of each name that several namespaces ask for.
func (z *Zone) ContestedOwners() map[string]string { return maps.Collect(z.contested.All()) }

// ContestedOwnersChanged reports whether Contested differs from that of an older zone.
func (z *Zone) ContestedOwnersChanged(older *Zone) (differs bool) {
	z.contested.Diff(older.contested, func(_, _, _ string) { differs = true })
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
				edited[c.name] = slices.Clone(z.entry(c.name).claims)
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
		replace(z.ofService(c.Old), z.ofService(c.New))
	}

	for _, c := range changes.Ingresses {
		replace(ofIngress(c.Old), ofIngress(c.New))
	}

	s.GatewayAPI.Gateways.Diff(last.Gateways, func(_ model.ObjectName, old, now *model.Gateway) {
		replace(ofGateway(old), ofGateway(now))
	})

	s.GatewayAPI.Routes.Diff(last.Routes, func(_ model.ObjectRef, old, now *model.Route) {
		replace(ofRoute(old), ofRoute(now))
	})

	next := *z
	next.snapshot = s
	for name, claims := range edited {
		next.set(name, claims)
	}

	next.inherited = nil
	return &next
}

// key returns the key of a name in text form; ok is false unless the name is in the zone.
func (z *Zone) key(name string) (key string, ok bool) {
	wire, ok := dns.ParseName(name)
	if !ok {
		return "", false
	}
	key = keyOf(wire)
	return key, strings.HasPrefix(key, z.apex)
}

// entry returns the entry of a name, or an empty one.
func (z *Zone) entry(name string) entry {
	key, _ := z.key(name)
	if e, ok := z.names.Get(key); ok {
		return *e
	}
	return entry{owner: z.inherited[name]}
}

// set replaces the claims to a name. A namespace keeps the name as long as it asks for it, because age alone would let
// anybody take a name by adding it to an older object. Only a Service comes first: its name contains its namespace.
func (z *Zone) set(name string, claims []claim) {
	key, ok := z.key(name)
	if !ok {
		return
	}

	owner := z.entry(name).owner
	z.contested = z.contested.Delete(name)
	if len(claims) == 0 {
		z.names = z.names.Delete(key)
		return
	}

	slices.SortFunc(claims, claim.compare)
	owns := func(c claim) bool { return c.by.Namespace == owner }
	if claims[0].by.Kind == kindService || !slices.ContainsFunc(claims, owns) {
		owner = claims[0].by.Namespace
	}
	if slices.ContainsFunc(claims, func(c claim) bool { return !owns(c) }) {
		z.contested = z.contested.Set(name, owner)
	}
	z.names = z.names.Set(key, &entry{claims, owner})
}
