package model

import (
	"cmp"
	"fmt"
	"slices"
)

// QuarantinedObject is an API object whose newest version is not in force: it is too large, or reading or planning it
// panicked.
type QuarantinedObject struct {
	Object   ConfigObject // its UID may be unknown; zero if no single object is the cause
	Failure  string       // the cause, worded for the user
	Fallback string       // what is in force instead
}

func (q QuarantinedObject) String() string {
	if q.Object.Kind == "" {
		return fmt.Sprintf("%s, because %s", q.Fallback, q.Failure)
	}
	name := q.Object.Name.String()
	if q.Object.Name.Namespace == "" {
		name = q.Object.Name.Name
	}
	return fmt.Sprintf("%s %s is set aside, because %s; until it is changed, %s", q.Object.Kind, name, q.Failure,
		q.Fallback)
}

// Planner plans a snapshot without applying it, and returns the Planner that starts from this snapshot. It is pure, and
// its work is proportional to the difference. It serves to find the objects whose plans panic.
type Planner func(*Snapshot) Planner

// PartKind is a kind of Part. The kinds are in the order in which they depend on each other.
type PartKind uint8

// The kinds of Part.
const (
	NodePart PartKind = iota
	LoadBalancingPart
	ServicePart // with its EndpointSlices
	IngressPart // with everything that it refers to
	DNSPart
	GatewayPart // a Gateway with its ListenerSets, or a route
)

// SnapshotPart is the smallest piece of a snapshot that can stay at an earlier version while the others change.
type SnapshotPart struct {
	Kind       PartKind
	Name       ObjectName // zero for the kinds of which there is only one
	ObjectKind string     // the kind of the object, only with GatewayPart
}

// ChangedParts lists the parts in which two snapshots differ, in the order of their kinds and names.
func ChangedParts(old, new *Snapshot) (all []SnapshotPart) {
	new.nodes.Diff(old.nodes, func(n string, _, _ *Node) {
		all = append(all, SnapshotPart{NodePart, ObjectName{Name: n}, ""})
	})

	if old.LoadBalancing != new.LoadBalancing {
		all = append(all, SnapshotPart{Kind: LoadBalancingPart})
	}

	new.services.Diff(old.services, func(n ServiceName, _, _ *Service) {
		all = append(all, SnapshotPart{ServicePart, n, ""})
	})

	new.ingresses.Diff(old.ingresses, func(n IngressName, _, _ *Ingress) {
		all = append(all, SnapshotPart{IngressPart, n, ""})
	})

	if old.DNS != new.DNS {
		all = append(all, SnapshotPart{Kind: DNSPart})
	}

	new.GatewayAPI.Gateways.Diff(old.GatewayAPI.Gateways, func(n ObjectName, _, _ *Gateway) {
		all = append(all, SnapshotPart{GatewayPart, n, KindGateway})
	})

	new.GatewayAPI.Routes.Diff(old.GatewayAPI.Routes, func(r ObjectRef, _, _ *Route) {
		all = append(all, SnapshotPart{GatewayPart, r.ObjectName, r.Kind})
	})
	return all
}

// CopyParts gives the parts the versions that they have in another snapshot, and deletes those that it does not have.
func (e *Editor) CopyParts(from *Snapshot, parts ...SnapshotPart) {
	for _, p := range parts {
		switch p.Kind {
		case NodePart:
			e.snapshot.nodes = copyEntry(e.snapshot.nodes, from.nodes, p.Name.Name)
		case LoadBalancingPart:
			e.snapshot.LoadBalancing = from.LoadBalancing
		case ServicePart:
			e.snapshot.services = copyEntry(e.snapshot.services, from.services, p.Name)
		case IngressPart:
			e.snapshot.ingresses = copyEntry(e.snapshot.ingresses, from.ingresses, p.Name)
		case DNSPart:
			e.snapshot.DNS = from.DNS
			e.snapshot.DNSSynced = from.DNSSynced
		case GatewayPart:
			api := &e.snapshot.GatewayAPI
			if p.ObjectKind == KindGateway {
				api.Gateways = copyEntry(api.Gateways, from.GatewayAPI.Gateways, p.Name)
			} else {
				api.Routes = copyEntry(api.Routes, from.GatewayAPI.Routes, ObjectRef{p.ObjectKind, p.Name})
			}
		}
	}
}

func copyEntry[K, V comparable](to, from OrderedMap[K, V], key K) OrderedMap[K, V] {
	if v, ok := from.Get(key); ok {
		return to.Set(key, v)
	}
	return to.Delete(key)
}

// WithoutDeadNodes undoes WithDeadNodes.
func (s *Snapshot) WithoutDeadNodes() *Snapshot {
	if len(s.deadNodes) == 0 {
		return s
	}
	cp := *s
	cp.deadNodes = nil
	cp.services = s.unmarkedServices
	return &cp
}

// SetQuarantined replaces the list of the objects that are set aside.
func (e *Editor) SetQuarantined(objects []QuarantinedObject) {
	slices.SortFunc(objects, func(a, b QuarantinedObject) int {
		return cmp.Or(a.Object.Name.Compare(b.Object.Name), cmp.Compare(a.Object.Kind, b.Object.Kind),
			cmp.Compare(a.Failure, b.Failure), cmp.Compare(a.Fallback, b.Fallback))
	})
	e.snapshot.Quarantined = slices.Compact(objects)
}
