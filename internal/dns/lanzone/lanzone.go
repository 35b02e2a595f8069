// Package lanzone implements the DNS zone in which machines on the LAN look up Ingresses, Gateways and load balancers.
//
//	lanzone.go  applies snapshots, and decides which namespace owns a name
//	claims.go   the names that objects request, and their addresses
//	answer.go   answers a query
//	search.go   the search domains that pods must not inherit
//
// A name resolves to the addresses in the status of its object. So DNS agrees with `kubectl get`, and only the status
// writers choose addresses. This package does no I/O; package server sends the answers.
package lanzone

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"minato/internal/dns"
	"minato/internal/model"
)

// Zone holds the names of the zone at one revision. It is immutable. Create it with New, and update it with Next.
type Zone struct {
	name     string // without the final dot
	apexKey  string // the zone's name with its labels reversed; see reverseLabels
	snapshot *model.Snapshot
	names    model.OrderedMap[string, *nameEntry] // keyed by reverseLabels

	// contestedOwners maps each name that several namespaces claim to the namespace that owns it. It is passed on to the
	// next process, because the Kubernetes API does not record which object claimed a name first.
	contestedOwners model.OrderedMap[string, string]
	// inheritedOwners holds the contestedOwners of the previous process. It is used only for the first snapshot.
	inheritedOwners map[string]string
}

// nameEntry holds all claims to one name.
type nameEntry struct {
	claims []claim // sorted by claim.compare
	owner  string  // only claims from this namespace are served
}

// New returns an empty zone. inherited is the result of ContestedOwners in the previous process, or nil.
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

// reverseLabels converts a wire name to its key in Zone.names. The labels are reversed, so that the key of a name
// starts with the keys of its parent domains.
func reverseLabels(wire string) (key string) {
	for wire[0] != 0 {
		end := 1 + int(wire[0])
		key = wire[:end] + key
		wire = wire[end:]
	}
	return key
}

// ContestedOwners returns the owning namespace of each name that several namespaces claim.
func (z *Zone) ContestedOwners() map[string]string { return maps.Collect(z.contestedOwners.All()) }

// ContestedOwnersChanged reports whether ContestedOwners differs between z and an older zone.
func (z *Zone) ContestedOwnersChanged(older *Zone) (differs bool) {
	z.contestedOwners.Diff(older.contestedOwners, func(_, _, _ string) { differs = true })
	return differs
}

// Next returns the zone for a later snapshot, which must be complete. It visits only the objects that have changed.
func (z *Zone) Next(snapshot *model.Snapshot) *Zone {
	claimsByName := map[string][]claim{} // the new claims of each affected name

	// replaceClaims replaces one object's old claims with its new ones. It copies a name's existing claims into
	// claimsByName before the first change.
	replaceClaims := func(removed, added []claim) {
		if slices.Equal(removed, added) {
			return
		}

		for _, c := range slices.Concat(removed, added) {
			if _, ok := claimsByName[c.name]; !ok {
				claimsByName[c.name] = slices.Clone(z.entryFor(c.name).claims)
			}
		}
		for _, c := range removed {
			claimsByName[c.name] = slices.DeleteFunc(claimsByName[c.name], func(other claim) bool { return other == c })
		}
		for _, c := range added {
			claimsByName[c.name] = append(claimsByName[c.name], c)
		}
	}

	changes := model.Diff(z.snapshot, snapshot)
	for _, change := range changes.Services {
		replaceClaims(z.serviceClaims(change.Old), z.serviceClaims(change.New))
	}
	for _, change := range changes.Ingresses {
		replaceClaims(ingressClaims(change.Old), ingressClaims(change.New))
	}

	previous := &z.snapshot.GatewayAPI
	snapshot.GatewayAPI.Gateways.Diff(previous.Gateways, func(_ model.ObjectName, old, current *model.Gateway) {
		replaceClaims(gatewayClaims(old), gatewayClaims(current))
	})
	snapshot.GatewayAPI.Routes.Diff(previous.Routes, func(_ model.ObjectRef, old, current *model.Route) {
		replaceClaims(routeClaims(old), routeClaims(current))
	})

	// Apply the changes to a copy, so that z stays unchanged.
	next := *z
	next.snapshot = snapshot
	for name, claims := range claimsByName {
		next.setClaims(name, claims)
	}
	next.inheritedOwners = nil
	return &next
}

// keyInZone converts a name from text to its key in z.names. ok is false if the name is invalid or outside the zone.
func (z *Zone) keyInZone(name string) (key string, ok bool) {
	wire, ok := dns.ParseName(name)
	if !ok {
		return "", false
	}
	key = reverseLabels(wire)
	return key, strings.HasPrefix(key, z.apexKey)
}

// entryFor returns the entry of a name. For an unknown name, the entry has no claims, and its owner is the namespace
// that owned the name in the previous process, if any.
func (z *Zone) entryFor(name string) nameEntry {
	key, _ := z.keyInZone(name)
	if e, ok := z.names.Get(key); ok {
		return *e
	}
	return nameEntry{owner: z.inheritedOwners[name]}
}

// setClaims replaces the claims to a name, and decides which namespace owns it.
//
// The current owner keeps the name for as long as it claims it. If the oldest object won instead, anybody could steal a
// name by adding it to an old Ingress. The exception is a Service, which always wins its own SERVICE.NAMESPACE name.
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
	ownerStillClaims := slices.ContainsFunc(claims, func(c claim) bool { return c.object.Namespace == owner })
	if claims[0].object.Kind == kindService || !ownerStillClaims {
		owner = claims[0].object.Namespace
	}

	contested := slices.ContainsFunc(claims, func(c claim) bool { return c.object.Namespace != owner })
	if contested {
		z.contestedOwners = z.contestedOwners.Set(name, owner)
	}
	z.names = z.names.Set(key, &nameEntry{claims: claims, owner: owner})
}
