package model

import (
	"cmp"
	"slices"
	"strings"
)

// Scope says where a packet comes from, as seen by the node that handles it. The scope is part of every frontend's key,
// so the dataplane applies traffic policies by lookup alone.
type Scope uint8

const (
	Outside Scope = iota // another machine, or a pod on another node
	Inside               // a pod of this node, or the node itself
)

func (s Scope) String() string {
	if s == Inside {
		return "inside"
	}
	return "outside"
}

// Verdict is what happens to a new connection to a frontend.
type Verdict uint8

const (
	Forward Verdict = iota // to one of the chosen backends
	Reject                 // no backend anywhere in the cluster: refuse at once (TCP reset, ICMP port unreachable)
	Drop                   // policy Local, and all backends are on other nodes: stay silent, so clients try another node
)

func (v Verdict) String() string { return [...]string{"forward", "reject", "drop"}[v] }

// ExclusionReason says why a backend was not chosen.
type ExclusionReason uint8

// The reasons for which Select does not choose a backend.
const (
	NotReady              ExclusionReason = iota + 1 // its readiness probe fails, or it has not started
	Terminating                                      // it is being deleted, and other backends are ready
	TerminatingNotServing                            // it is being deleted and no longer serves
	OtherNode                                        // policy Local: it is on another node
	// topology hints prefer this node, and the backend is hinted for another one
	OtherNodeHint
	// topology hints prefer this zone, and the backend is hinted for another one
	OtherZoneHint
	// an IPv4 frontend needs IPv4 backends, an IPv6 frontend IPv6 backends
	OtherFamily
	Duplicate // another backend of the port has the same address
	// the heartbeats of its node have stopped, and other backends are ready
	NodeDead
	IngressProxy // for Ingresses: the backend is the proxy itself
	ZeroWeight   // its share has the weight 0
)

func (r ExclusionReason) String() string {
	switch r {
	case NotReady:
		return "not ready"
	case Terminating:
		return "terminating, and others are ready"
	case TerminatingNotServing:
		return "terminating and no longer serving"
	case OtherNode:
		return "on another node, and the traffic policy is Local"
	case OtherNodeHint:
		return "hinted for another node"
	case OtherZoneHint:
		return "hinted for another zone"
	case OtherFamily:
		return "of the other IP family"
	case Duplicate:
		return "listed twice"
	case NodeDead:
		return "no heartbeat from its node"
	case IngressProxy:
		return "the Ingress proxy itself"
	case ZeroWeight:
		return "in a Service with weight 0"
	}
	return "chosen"
}

// ExcludedBackend is a backend that was not chosen, and why.
type ExcludedBackend struct {
	Backend *Backend
	Reason  ExclusionReason
}

// Selection is the result of Select.
type Selection struct {
	Verdict  Verdict
	Policy   TrafficPolicy     // the policy that applies to this scope
	Backends []*Backend        // chosen, sorted by address, without duplicates
	Excluded []ExcludedBackend // every other backend of the port
	// Fallback says that no backend was ready, so terminating backends that still serve were chosen (KEP-1669).
	Fallback bool
}

// EffectiveTrafficPolicy returns the traffic policy that a frontend applies to packets of a scope.
// ExternalTrafficPolicy does not apply to packets from inside: pods and nodes may reach every backend. A port with
// shares always has policy Cluster.
func (s *Service) EffectiveTrafficPolicy(f Frontend, scope Scope) TrafficPolicy {
	switch {
	case s.HasShares(f.PortName):
		return Cluster
	case !f.Kind.IsExternal():
		return s.InternalTrafficPolicy
	case scope == Inside:
		return Cluster
	default:
		return s.ExternalTrafficPolicy
	}
}

// Select chooses the backends that a packet of the scope may reach at frontend f of s on node n, and gives a reason for
// each backend that it leaves out. It holds every rule of traffic policy, topology hints, readiness and termination.
// The rules are those of kube-proxy (k8s.io/kubernetes/pkg/proxy/topology.go, KEP-2086, KEP-1669, KEP-2433, KEP-4444),
// and one more: backends on a node that has just died are left out, see Service.DeadNodeFilter. Select is a pure
// function.
//
// For a port with shares, the result has the backends of all shares. SelectShares says how connections are divided.
func Select(s *Service, f Frontend, n *Node, scope Scope) Selection {
	if s.HasShares(f.PortName) {
		return mergeShareSelections(SelectShares(s, f, n), f.Protocol)
	}

	sel := Selection{Policy: s.EffectiveTrafficPolicy(f, scope)}
	all, left := candidateBackends(s, f)
	unheard := s.DeadNodeFilter(n, slices.Values(all))
	all = slices.DeleteFunc(all, func(b *Backend) bool {
		out := unheard(b)
		if out {
			left = append(left, ExcludedBackend{b, NodeDead})
		}
		return out
	})

	sel.Excluded = left
	usable := func(*Backend) ExclusionReason { return 0 }
	if sel.Policy == Local {
		usable = func(b *Backend) ExclusionReason {
			if n == nil || b.NodeName != n.Name {
				return OtherNode
			}
			return 0
		}
	} else if n != nil {
		usable = topologyFilter(all, n)
	}

	chooseBackends(&sel, all, usable)
	switch {
	case len(sel.Backends) > 0:
		sel.Verdict = Forward
	case slices.ContainsFunc(all, func(b *Backend) bool { return b.Ready || (b.Serving && b.Terminating) }):
		sel.Verdict = Drop
	default:
		sel.Verdict = Reject
	}
	return sel
}

// candidateBackends returns the backends of the frontend's port and family, sorted, each address once. Two backends can have
// the same address for a moment: a new pod reuses the address of a deleted one, or a backend moves between slices. The
// one that is not terminating counts.
func candidateBackends(s *Service, f Frontend) (all []*Backend, left []ExcludedBackend) {
	ipv6 := f.Addr.Addr().Is6()
	for b := range s.Backends(f.PortName, f.Protocol) {
		if b.Addr.Addr().Is6() == ipv6 {
			all = append(all, b)
		} else {
			left = append(left, ExcludedBackend{b, OtherFamily})
		}
	}

	slices.SortFunc(all, compareBackends)
	unique := all[:0]
	for _, b := range all {
		if n := len(unique); n > 0 && unique[n-1].Addr == b.Addr {
			left = append(left, ExcludedBackend{b, Duplicate})
		} else {
			unique = append(unique, b)
		}
	}
	return unique, left
}

// compareBackends orders backends by address. Among those with the same address, the preferred one comes first.
func compareBackends(a, b *Backend) int {
	if c := a.Addr.Compare(b.Addr); c != 0 {
		return c
	}
	return cmp.Or(CompareBool(a.Terminating, b.Terminating), CompareBool(b.Ready, a.Ready),
		CompareBool(b.Serving, a.Serving), strings.Compare(a.NodeName, b.NodeName), strings.Compare(a.Pod, b.Pod))
}

// chooseBackends takes the usable backends that are ready. If there are none, it takes terminating backends that still serve;
// topology hints do not apply to these, but policy Local does.
func chooseBackends(sel *Selection, all []*Backend, usable func(*Backend) ExclusionReason) {
	start := len(sel.Excluded)
	for _, b := range all {
		switch r := usable(b); {
		case !b.Ready:
			sel.Excluded = append(sel.Excluded, ExcludedBackend{b, notReadyReason(b)})
		case r != 0:
			sel.Excluded = append(sel.Excluded, ExcludedBackend{b, r})
		default:
			sel.Backends = append(sel.Backends, b)
		}
	}

	if len(sel.Backends) > 0 {
		return
	}

	sel.Excluded = sel.Excluded[:start]
	for _, b := range all {
		r := usable(b)
		switch {
		case sel.Policy == Local && r != 0:
			sel.Excluded = append(sel.Excluded, ExcludedBackend{b, r})
		case b.Serving && b.Terminating:
			sel.Backends = append(sel.Backends, b)
		default:
			sel.Excluded = append(sel.Excluded, ExcludedBackend{b, notReadyReason(b)})
		}
	}
	sel.Fallback = len(sel.Backends) > 0
}

func notReadyReason(b *Backend) ExclusionReason {
	switch {
	case b.Terminating && b.Serving:
		return Terminating
	case b.Terminating:
		return TerminatingNotServing
	}
	return NotReady
}

// topologyFilter returns the topology rule that applies. Hints count only if every ready backend has them and at least one
// backend is hinted for this node, or else for this zone.
func topologyFilter(all []*Backend, n *Node) func(*Backend) ExclusionReason {
	ready := false
	allNodes := true
	allZones := true
	forNode := false
	forZone := false
	for _, b := range all {
		if !b.Ready {
			continue
		}
		ready = true
		allNodes = allNodes && len(b.ForNodes()) > 0
		allZones = allZones && len(b.ForZones()) > 0
		forNode = forNode || slices.Contains(b.ForNodes(), n.Name)
		forZone = forZone || slices.Contains(b.ForZones(), n.Zone)
	}

	switch {
	case ready && allNodes && forNode:
		return func(b *Backend) ExclusionReason {
			if slices.Contains(b.ForNodes(), n.Name) {
				return 0
			}
			return OtherNodeHint
		}
	case ready && allZones && forZone:
		return func(b *Backend) ExclusionReason {
			if slices.Contains(b.ForZones(), n.Zone) {
				return 0
			}
			return OtherZoneHint
		}
	}
	return func(*Backend) ExclusionReason { return 0 }
}
