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
// it. Empty makes the first one.
type Snapshot struct {
	Revision uint64 // grows by one with every change; the same number on every node of this process
	// Complete says that every source has been read at least once. Until then, nothing may be deleted from a kernel.
	Complete bool
	Node     *Node // the node whose view this is; nil in a Builder's own snapshot
	// Peers are all agents that this node's agent has ever heard, including itself, sorted by name.
	Peers []Peer
	// LoadBalancing is nil until the configuration has been read. Until then, no address may be allocated or released.
	LoadBalancing *LoadBalancing
	// IngressesSynced says that Ingresses, their classes and certificates have been read at least once.
	IngressesSynced bool
	// DefaultCertificate is for hosts that have no other. If it is nil, the proxies use their own.
	DefaultCertificate        *Certificate
	DefaultCertificateProblem string     // why there is none, although the administrator has named a Secret
	DNSSynced                 bool       // the DNS configuration has been read at least once
	DNS                       *DNSConfig // nil if nothing is configured
	// TakenOverConfigs has the settings of each class that is taken over, in the order of --take-over-class. An unchanged
	// one is the same pointer in the next snapshot.
	TakenOverConfigs []*ProxyConfig
	// ClassParameters has the settings of minato's own IngressClasses that have parameters, in the same way.
	ClassParameters []*ProxyConfig
	// Quarantined lists the objects whose newest versions are not in force, sorted by name.
	Quarantined []QuarantinedObject

	GatewayAPI GatewayAPI

	deadNodes        []string                          // nodes, see WithDeadNodes
	unmarkedServices OrderedMap[ServiceName, *Service] // services before WithDeadNodes
	services         OrderedMap[ServiceName, *Service]
	ingresses        OrderedMap[IngressName, *Ingress]
	nodes            OrderedMap[string, *Node]
	agents           OrderedMap[agentKey, bool] // the nodes with a live agent
	namespaces       OrderedMap[string, string] // each name has itself as its value
	conflicts        []Conflict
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

// ForNode returns the snapshot as node n sees it. The Services are shared.
func (s *Snapshot) ForNode(n *Node) *Snapshot {
	cp := *s
	cp.Node = n
	return &cp
}

// WithPeers returns the snapshot with the given peers. The caller must not change p afterwards.
func (s *Snapshot) WithPeers(p []Peer) *Snapshot {
	cp := *s
	cp.Peers = p
	return &cp
}

// Service finds a Service by name; nil if there is none.
func (s *Snapshot) Service(n ServiceName) *Service {
	svc, _ := s.services.Get(n)
	return svc
}

// ServiceCount returns the number of Services.
func (s *Snapshot) ServiceCount() int { return s.services.Len() }

// Services iterates over all Services in the order of their names.
func (s *Snapshot) Services() iter.Seq[*Service] { return s.services.Values() }

// ServicesInNamespace iterates over the Services of one namespace in the order of their names, without visiting the
// others.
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

// NodeByName finds a node of the cluster by name; nil if there is none.
func (s *Snapshot) NodeByName(name string) *Node {
	n, _ := s.nodes.Get(name)
	return n
}

// HasNamespace reports whether the namespace exists. If it does, DNS answers its name with NODATA instead of NXDOMAIN.
func (s *Snapshot) HasNamespace(name string) bool {
	_, exists := s.namespaces.Get(name)
	return exists
}

// Namespaces iterates over the names of all namespaces, sorted.
func (s *Snapshot) Namespaces() iter.Seq[string] { return s.namespaces.Values() }

// Conflicts lists the frontends that more than one Service claims, sorted by address.
func (s *Snapshot) Conflicts() []Conflict { return s.conflicts }

// Edit returns the next snapshot: a copy, changed by edit. Only package source calls it, as the single writer.
func (s *Snapshot) Edit(edit func(*Editor)) *Snapshot {
	cp := *s
	cp.Revision++
	e := Editor{snapshot: &cp}
	edit(&e)
	e.snapshot = nil
	return &cp
}

// SameContent reports whether two snapshots of a Builder have the same content, whatever their revisions. It compares
// pointers.
func (s *Snapshot) SameContent(o *Snapshot) bool {
	return s.Complete == o.Complete && s.LoadBalancing == o.LoadBalancing && s.IngressesSynced == o.IngressesSynced &&
		s.DefaultCertificate == o.DefaultCertificate && s.DefaultCertificateProblem == o.DefaultCertificateProblem &&
		s.DNSSynced == o.DNSSynced && s.DNS == o.DNS && s.services.root == o.services.root &&
		s.ingresses.root == o.ingresses.root && s.nodes.root == o.nodes.root && s.namespaces.root == o.namespaces.root &&
		s.agents.root == o.agents.root && slices.Equal(s.conflicts, o.conflicts) &&
		slices.Equal(s.Quarantined, o.Quarantined) &&
		s.GatewayAPI.sameContent(&o.GatewayAPI) && slices.Equal(s.TakenOverConfigs, o.TakenOverConfigs) &&
		slices.Equal(s.ClassParameters, o.ClassParameters)
}

// Editor changes a snapshot before it is published. It must not be kept after With returns.
type Editor struct{ snapshot *Snapshot }

// SetService adds svc, or replaces the Service of the same name. The caller must not change svc afterwards.
func (e *Editor) SetService(svc *Service) {
	e.snapshot.services = e.snapshot.services.Set(svc.Name, svc)
}

// DeleteService removes a Service.
func (e *Editor) DeleteService(n ServiceName) { e.snapshot.services = e.snapshot.services.Delete(n) }

// SetNode adds n, or replaces the node of the same name, unless n is equal to it. The caller must not change n
// afterwards.
func (e *Editor) SetNode(n *Node) {
	if old, _ := e.snapshot.nodes.Get(n.Name); !reflect.DeepEqual(old, n) {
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

// SetConflicts replaces the list of conflicts.
func (e *Editor) SetConflicts(c []Conflict) {
	c = slices.Clone(c)
	slices.SortFunc(c, func(a, b Conflict) int {
		return cmp.Or(a.Addr.Compare(b.Addr), cmp.Compare(a.Protocol, b.Protocol), a.Loser.Compare(b.Loser))
	})
	e.snapshot.conflicts = c
}

// SetLoadBalancing replaces the pools and their settings, unless l is equal to them. The caller must not change l
// afterwards.
func (e *Editor) SetLoadBalancing(l *LoadBalancing) {
	if !reflect.DeepEqual(e.snapshot.LoadBalancing, l) {
		e.snapshot.LoadBalancing = l
	}
}

// SetComplete records that every source has been read at least once.
func (e *Editor) SetComplete() { e.snapshot.Complete = true }

// ServiceChange is a Service before and after a change; nil where it did not exist.
type ServiceChange struct {
	Name     ServiceName
	Old, New *Service
}

// NodeChange is a node before and after a change; nil where it did not exist.
type NodeChange struct {
	Name     string
	Old, New *Node
}

// AddrsChanged reports whether the node has come or gone, or has other addresses or pod ranges.
func (c NodeChange) AddrsChanged() bool {
	return c.Old == nil || c.New == nil || !slices.Equal(c.Old.Addrs, c.New.Addrs) ||
		!slices.Equal(c.Old.PodCIDRs, c.New.PodCIDRs)
}

// Changes lists the differences between two snapshots.
type Changes struct {
	Services   []ServiceChange // in the order of their names
	Ingresses  []IngressChange // the same
	Nodes      bool            // a node changed, or the snapshot's own node
	Namespaces []string        // created or deleted
	Peers      bool            // a peer or its state changed
	// LoadBalancing says that the pools or their settings changed.
	LoadBalancing bool
	NodeChanges   []NodeChange // in the order of their names
	Agents        []string     // nodes whose agent has come or gone
}

// NodeAddrsChanged reports whether any node has moved, see NodeChange.AddrsChanged.
func (c Changes) NodeAddrsChanged() bool {
	return slices.ContainsFunc(c.NodeChanges, NodeChange.AddrsChanged)
}

// Diff compares two snapshots by pointer, in time proportional to their difference. If old is nil, everything is new.
func Diff(old, new *Snapshot) Changes {
	if old == nil {
		old = EmptySnapshot()
	}

	c := Changes{Services: slices.Grow([]ServiceChange(nil), max(0, new.ServiceCount()-old.ServiceCount()))}
	new.services.Diff(old.services, func(n ServiceName, o, v *Service) {
		c.Services = append(c.Services, ServiceChange{n, o, v})
	})

	new.ingresses.Diff(old.ingresses, func(n IngressName, o, v *Ingress) {
		c.Ingresses = append(c.Ingresses, IngressChange{n, o, v})
	})

	new.nodes.Diff(old.nodes, func(n string, o, v *Node) { c.NodeChanges = append(c.NodeChanges, NodeChange{n, o, v}) })
	new.agents.Diff(old.agents, func(k agentKey, _, _ bool) { c.Agents = append(c.Agents, k.node) })
	c.Nodes = len(c.NodeChanges) > 0 || old.Node != new.Node
	c.LoadBalancing = old.LoadBalancing != new.LoadBalancing
	c.Peers = !slices.Equal(old.Peers, new.Peers)
	new.namespaces.Diff(old.namespaces, func(n, _, _ string) { c.Namespaces = append(c.Namespaces, n) })
	return c
}

// NodeByAddr finds the node that has addr among its own addresses; nil if there is none.
func (s *Snapshot) NodeByAddr(addr netip.Addr) *Node {
	for n := range s.Nodes() {
		if slices.Contains(n.Addrs, addr) {
			return n
		}
	}
	return nil
}
