package model

import (
	"cmp"
	"fmt"
	"slices"
)

// QuarantinedObject is an API object whose latest version is not applied, because it is too large or because reading or
// planning it panicked.
type QuarantinedObject struct {
	Object   ConfigObject // zero if no single object is the cause; the UID may be empty
	Failure  string       // tells the user what went wrong
	Fallback string       // tells the user what is used instead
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

// Planner computes the state for a snapshot without applying it, to find the objects that cause a panic. It has no side
// effects. It returns a new Planner that remembers the snapshot, so that the next call only computes the difference.
type Planner func(*Snapshot) Planner

// PartKind is the kind of a SnapshotPart. A kind can depend only on those that are declared before it.
type PartKind uint8

// The kinds of SnapshotPart.
const (
	NodePart PartKind = iota
	LoadBalancingPart
	ServicePart // a Service with its EndpointSlices
	IngressPart // an Ingress with the objects that it refers to
	DNSPart
	GatewayPart // a Gateway with its ListenerSets, or a route
)

// SnapshotPart identifies a piece of a snapshot, such as one Service, that can be kept at an earlier version while the
// rest is updated.
type SnapshotPart struct {
	Kind       PartKind
	Name       ObjectName // zero for LoadBalancingPart and DNSPart, which exist only once
	ObjectKind string     // GatewayPart only: the kind of the API object
}

// ChangedParts returns the parts that differ between two snapshots, ordered by kind and name.
func ChangedParts(old, new *Snapshot) []SnapshotPart {
	var parts []SnapshotPart

	new.nodes.Diff(old.nodes, func(name string, _, _ *Node) {
		parts = append(parts, SnapshotPart{Kind: NodePart, Name: ObjectName{Name: name}})
	})
	if old.LoadBalancing != new.LoadBalancing {
		parts = append(parts, SnapshotPart{Kind: LoadBalancingPart})
	}

	new.services.Diff(old.services, func(name ServiceName, _, _ *Service) {
		parts = append(parts, SnapshotPart{Kind: ServicePart, Name: name})
	})
	new.ingresses.Diff(old.ingresses, func(name IngressName, _, _ *Ingress) {
		parts = append(parts, SnapshotPart{Kind: IngressPart, Name: name})
	})
	if old.DNS != new.DNS {
		parts = append(parts, SnapshotPart{Kind: DNSPart})
	}

	new.GatewayAPI.Gateways.Diff(old.GatewayAPI.Gateways, func(name ObjectName, _, _ *Gateway) {
		parts = append(parts, SnapshotPart{Kind: GatewayPart, Name: name, ObjectKind: KindGateway})
	})
	new.GatewayAPI.Routes.Diff(old.GatewayAPI.Routes, func(ref ObjectRef, _, _ *Route) {
		parts = append(parts, SnapshotPart{Kind: GatewayPart, Name: ref.ObjectName, ObjectKind: ref.Kind})
	})
	return parts
}

// CopyParts replaces the given parts with their versions in the snapshot from. It deletes the parts that do not exist
// there.
func (e *Editor) CopyParts(from *Snapshot, parts ...SnapshotPart) {
	to := e.snapshot
	for _, part := range parts {
		switch part.Kind {
		case NodePart:
			to.nodes = copyEntry(to.nodes, from.nodes, part.Name.Name)
		case LoadBalancingPart:
			to.LoadBalancing = from.LoadBalancing
		case ServicePart:
			to.services = copyEntry(to.services, from.services, part.Name)
		case IngressPart:
			to.ingresses = copyEntry(to.ingresses, from.ingresses, part.Name)
		case DNSPart:
			to.DNS = from.DNS
			to.DNSSynced = from.DNSSynced
		case GatewayPart:
			api := &to.GatewayAPI
			if part.ObjectKind == KindGateway {
				api.Gateways = copyEntry(api.Gateways, from.GatewayAPI.Gateways, part.Name)
			} else {
				ref := ObjectRef{Kind: part.ObjectKind, ObjectName: part.Name}
				api.Routes = copyEntry(api.Routes, from.GatewayAPI.Routes, ref)
			}
		}
	}
}

// copyEntry returns a version of dst in which key has the same value as in src, or is absent if src lacks it.
func copyEntry[K, V comparable](dst, src OrderedMap[K, V], key K) OrderedMap[K, V] {
	if value, ok := src.Get(key); ok {
		return dst.Set(key, value)
	}
	return dst.Delete(key)
}

// WithoutDeadNodes returns the snapshot as it was before WithDeadNodes.
func (s *Snapshot) WithoutDeadNodes() *Snapshot {
	if len(s.deadNodes) == 0 {
		return s
	}
	cp := *s
	cp.deadNodes = nil
	cp.services = s.servicesWithoutDeadNodes
	return &cp
}

// SetQuarantined replaces the list of quarantined objects. It sorts the list in place and removes duplicates.
func (e *Editor) SetQuarantined(objects []QuarantinedObject) {
	slices.SortFunc(objects, func(a, b QuarantinedObject) int {
		return cmp.Or(
			a.Object.Name.Compare(b.Object.Name),
			cmp.Compare(a.Object.Kind, b.Object.Kind),
			cmp.Compare(a.Failure, b.Failure),
			cmp.Compare(a.Fallback, b.Fallback),
		)
	})
	e.snapshot.Quarantined = slices.Compact(objects)
}
