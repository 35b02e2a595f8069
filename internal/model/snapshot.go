package model

import (
	"cmp"
	"iter"
	"net/netip"
	"reflect"
	"slices"
	"strings"
)

// Snapshot is the state of the cluster at one revision, as one node sees it. It is immutable, so goroutines may share
// it. EmptySnapshot returns the first snapshot, and Edit derives the later ones.
type Snapshot struct {
	Revision uint64 // incremented by every change; the same for all nodes that this process runs
	// Complete is true once the initial sync of all watched objects has finished. Until then, nothing may be deleted from
	// the kernel.
	Complete bool
	Node     *Node    // the node that applies this snapshot; nil until ForNode sets it
	Liveness Liveness // set by WithLiveness
	// LoadBalancing is nil until the configuration has been read. Until then, no address may be allocated or released.
	LoadBalancing *LoadBalancing
	// IngressesSynced is true once Ingresses, their classes and their certificates have been read at least once.
	IngressesSynced bool
	// DefaultCertificate is used for hosts without a certificate. If it is nil, each proxy uses its built-in fallback.
	DefaultCertificate        *Certificate
	DefaultCertificateProblem string     // why the configured default certificate cannot be used
	DNSSynced                 bool       // the DNS configuration has been read at least once
	DNS                       *DNSConfig // nil if nothing is configured
	// TakenOverConfigs holds the settings of each IngressClass that minato serves in place of ingress-nginx, in the order
	// of --take-over-class. An unchanged entry keeps its pointer in the next snapshot.
	TakenOverConfigs []*ProxyConfig
	// ClassParameters holds the parameters of minato's own IngressClasses. An unchanged entry keeps its pointer.
	ClassParameters []*ProxyConfig
	// Quarantined lists the objects whose latest version is not applied, sorted by name.
	Quarantined []QuarantinedObject

	GatewayAPI GatewayAPI

	deadNodes                []string                          // set by WithDeadNodes
	servicesWithoutDeadNodes OrderedMap[ServiceName, *Service] // the Services as they were before WithDeadNodes
	services                 OrderedMap[ServiceName, *Service]
	ingresses                OrderedMap[IngressName, *Ingress]
	nodes                    OrderedMap[string, *Node]
	agents                   OrderedMap[agentKey, bool] // the set of nodes with a live agent
	namespaces               OrderedMap[string, string] // a set: each value equals its key
	conflicts                []Conflict
}

// EmptySnapshot returns a snapshot without any objects. It is not complete.
func EmptySnapshot() *Snapshot {
	return &Snapshot{
		services:   NewOrderedMap[ServiceName, *Service](ServiceName.Compare),
		ingresses:  NewOrderedMap[IngressName, *Ingress](IngressName.Compare),
		nodes:      NewOrderedMap[string, *Node](strings.Compare),
		agents:     NewOrderedMap[agentKey, bool](agentKey.compare),
		namespaces: NewOrderedMap[string, string](strings.Compare),
		GatewayAPI: newGatewayAPI(),
	}
}

// ForNode returns a shallow copy of the snapshot with Node set to n.
func (s *Snapshot) ForNode(n *Node) *Snapshot {
	cp := *s
	cp.Node = n
	return &cp
}

// Service returns the named Service, or nil if it does not exist.
func (s *Snapshot) Service(n ServiceName) *Service {
	svc, _ := s.services.Get(n)
	return svc
}

// ServiceCount returns the number of Services.
func (s *Snapshot) ServiceCount() int { return s.services.Len() }

// Services iterates over all Services in the order of their names.
func (s *Snapshot) Services() iter.Seq[*Service] { return s.services.Values() }

// ServicesInNamespace iterates over the Services of one namespace, sorted by name. It does not visit other namespaces.
func (s *Snapshot) ServicesInNamespace(namespace string) iter.Seq[*Service] {
	return func(yield func(*Service) bool) {
		for n, svc := range s.services.From(ServiceName{Namespace: namespace}) {
			if n.Namespace != namespace || !yield(svc) {
				return
			}
		}
	}
}

// Nodes iterates over all nodes of the cluster in the order of their names.
func (s *Snapshot) Nodes() iter.Seq[*Node] { return s.nodes.Values() }

// NodeCount returns the number of nodes.
func (s *Snapshot) NodeCount() int { return s.nodes.Len() }

// NodeByName returns the named node, or nil if it does not exist.
func (s *Snapshot) NodeByName(name string) *Node {
	n, _ := s.nodes.Get(name)
	return n
}

// HasNamespace reports whether the namespace exists. DNS needs this to choose between NODATA and NXDOMAIN.
func (s *Snapshot) HasNamespace(name string) bool {
	_, exists := s.namespaces.Get(name)
	return exists
}

// Namespaces iterates over the names of all namespaces, sorted.
func (s *Snapshot) Namespaces() iter.Seq[string] { return s.namespaces.Values() }

// Conflicts lists the frontends that more than one Service claims, sorted by address.
func (s *Snapshot) Conflicts() []Conflict { return s.conflicts }

// Edit returns the next revision: a copy of the snapshot with the changes that edit makes. Package source is the only
// caller, so there is a single writer.
func (s *Snapshot) Edit(edit func(*Editor)) *Snapshot {
	next := *s
	next.Revision++

	editor := Editor{snapshot: &next}
	edit(&editor)
	editor.snapshot = nil // makes any later use of the Editor panic
	return &next
}

// SameContent reports whether two snapshots of a source.Builder have the same content, ignoring their revisions. It
// compares objects by pointer.
func (s *Snapshot) SameContent(other *Snapshot) bool {
	return s.Complete == other.Complete &&
		s.LoadBalancing == other.LoadBalancing &&
		s.IngressesSynced == other.IngressesSynced &&
		s.DefaultCertificate == other.DefaultCertificate &&
		s.DefaultCertificateProblem == other.DefaultCertificateProblem &&
		s.DNSSynced == other.DNSSynced &&
		s.DNS == other.DNS &&
		s.services.root == other.services.root &&
		s.ingresses.root == other.ingresses.root &&
		s.nodes.root == other.nodes.root &&
		s.namespaces.root == other.namespaces.root &&
		s.agents.root == other.agents.root &&
		slices.Equal(s.conflicts, other.conflicts) &&
		slices.Equal(s.Quarantined, other.Quarantined) &&
		s.GatewayAPI.sameContent(&other.GatewayAPI) &&
		slices.Equal(s.TakenOverConfigs, other.TakenOverConfigs) &&
		slices.Equal(s.ClassParameters, other.ClassParameters)
}

// Editor modifies a snapshot before it is published. It must not be used after Snapshot.Edit returns.
type Editor struct{ snapshot *Snapshot }

// SetService adds svc, or replaces the Service of the same name. The caller must not change svc afterwards.
func (e *Editor) SetService(svc *Service) {
	e.snapshot.services = e.snapshot.services.Set(svc.Name, svc)
}

// DeleteService removes a Service.
func (e *Editor) DeleteService(n ServiceName) { e.snapshot.services = e.snapshot.services.Delete(n) }

// SetNode adds n, or replaces the node of the same name. It keeps the old pointer if the node is unchanged. The caller
// must not modify n afterwards.
func (e *Editor) SetNode(n *Node) {
	old, _ := e.snapshot.nodes.Get(n.Name)
	if !reflect.DeepEqual(old, n) {
		e.snapshot.nodes = e.snapshot.nodes.Set(n.Name, n)
	}
}

// DeleteNode removes a node.
func (e *Editor) DeleteNode(name string) { e.snapshot.nodes = e.snapshot.nodes.Delete(name) }

// SetNamespace records whether a namespace exists.
func (e *Editor) SetNamespace(name string, exists bool) {
	if exists {
		e.snapshot.namespaces = e.snapshot.namespaces.Set(name, name)
	} else {
		e.snapshot.namespaces = e.snapshot.namespaces.Delete(name)
	}
}

// SetConflicts replaces the list of conflicts with a sorted copy of conflicts.
func (e *Editor) SetConflicts(conflicts []Conflict) {
	sorted := slices.Clone(conflicts)
	slices.SortFunc(sorted, func(a, b Conflict) int {
		return cmp.Or(a.Addr.Compare(b.Addr), cmp.Compare(a.Protocol, b.Protocol), a.Loser.Compare(b.Loser))
	})
	e.snapshot.conflicts = sorted
}

// SetLoadBalancing replaces the load balancer configuration. It keeps the old pointer if the configuration is
// unchanged. The caller must not modify l afterwards.
func (e *Editor) SetLoadBalancing(l *LoadBalancing) {
	if !reflect.DeepEqual(e.snapshot.LoadBalancing, l) {
		e.snapshot.LoadBalancing = l
	}
}

// SetComplete records that the initial sync has finished.
func (e *Editor) SetComplete() { e.snapshot.Complete = true }

// ServiceChange holds a Service before and after a change. Old is nil if it was created, and New if it was deleted.
type ServiceChange struct {
	Name     ServiceName
	Old, New *Service
}

// NodeChange holds a node before and after a change. Old is nil if it was created, and New if it was deleted.
type NodeChange struct {
	Name     string
	Old, New *Node
}

// AddrsChanged reports whether the node was created or deleted, or whether its addresses or pod CIDRs changed.
func (c NodeChange) AddrsChanged() bool {
	if c.Old == nil || c.New == nil {
		return true
	}
	return !slices.Equal(c.Old.Addrs, c.New.Addrs) || !slices.Equal(c.Old.PodCIDRs, c.New.PodCIDRs)
}

// Changes lists the differences between two snapshots.
type Changes struct {
	Services             []ServiceChange // sorted by name
	Ingresses            []IngressChange // sorted by name
	NodesChanged         bool            // any node changed, including Snapshot.Node
	Namespaces           []string        // the namespaces that were created or deleted
	PeersChanged         bool            // Snapshot.Liveness changed
	LoadBalancingChanged bool            // the pools or their settings changed
	NodeChanges          []NodeChange    // sorted by name
	Agents               []string        // the nodes that gained or lost their agent
}

// NodeAddrsChanged reports whether any node was created or deleted, or changed its addresses or pod CIDRs.
func (c Changes) NodeAddrsChanged() bool {
	return slices.ContainsFunc(c.NodeChanges, NodeChange.AddrsChanged)
}

// Diff returns the changes between two snapshots. It compares objects by pointer, so its cost is proportional to the
// difference. If old is nil, every object counts as created.
func Diff(old, new *Snapshot) Changes {
	if old == nil {
		old = EmptySnapshot()
	}

	var changes Changes
	// Preallocate, because the initial sync adds all Services at once.
	minAdded := max(0, new.ServiceCount()-old.ServiceCount())
	changes.Services = slices.Grow(changes.Services, minAdded)
	new.services.Diff(old.services, func(name ServiceName, before, after *Service) {
		changes.Services = append(changes.Services, ServiceChange{Name: name, Old: before, New: after})
	})

	new.ingresses.Diff(old.ingresses, func(name IngressName, before, after *Ingress) {
		changes.Ingresses = append(changes.Ingresses, IngressChange{Name: name, Old: before, New: after})
	})
	new.nodes.Diff(old.nodes, func(name string, before, after *Node) {
		changes.NodeChanges = append(changes.NodeChanges, NodeChange{Name: name, Old: before, New: after})
	})
	new.agents.Diff(old.agents, func(agent agentKey, _, _ bool) {
		changes.Agents = append(changes.Agents, agent.node)
	})
	new.namespaces.Diff(old.namespaces, func(name, _, _ string) {
		changes.Namespaces = append(changes.Namespaces, name)
	})

	changes.NodesChanged = len(changes.NodeChanges) > 0 || old.Node != new.Node
	changes.LoadBalancingChanged = old.LoadBalancing != new.LoadBalancing
	changes.PeersChanged = !old.Liveness.Equal(new.Liveness)
	return changes
}

// NodeByAddr returns the node that has the given node address, or nil if there is none.
func (s *Snapshot) NodeByAddr(addr netip.Addr) *Node {
	for n := range s.Nodes() {
		if slices.Contains(n.Addrs, addr) {
			return n
		}
	}
	return nil
}
