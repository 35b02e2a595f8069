package model

import (
	"cmp"
	"slices"
	"strings"
)

// Scope says whether a packet comes from the node that handles it, or from elsewhere. The dataplane has separate
// entries for each scope, because their traffic policies can differ.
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
	Forward Verdict = iota // send it to one of the chosen backends
	Reject                 // no backend in the cluster: refuse at once (TCP reset, ICMP port unreachable)
	Drop                   // only other nodes have backends, and the traffic policy is Local
)

func (v Verdict) String() string { return [...]string{"forward", "reject", "drop"}[v] }

// ExclusionReason says why a backend was not chosen.
type ExclusionReason uint8

// The reasons for which Select does not choose a backend.
const (
	NotReady              ExclusionReason = iota + 1 // its readiness probe fails, or it has not started
	Terminating                                      // it is terminating, and other backends are ready
	TerminatingNotServing                            // it is terminating and no longer serving
	OtherNode                                        // it is on another node, and the traffic policy is Local
	OtherNodeHint                                    // its topology hints name other nodes
	OtherZoneHint                                    // its topology hints name other zones
	OtherFamily                                      // its IP family differs from the frontend's
	Duplicate                                        // another backend of the port has the same address
	NodeDead                                         // its node misses heartbeats, and other backends are ready
	IngressProxy                                     // for Ingresses: the backend is the proxy itself
	ZeroWeight                                       // the route gives its Service the weight 0
)

// notExcluded is the ExclusionReason of a backend that may be chosen.
const notExcluded ExclusionReason = 0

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

// ExcludedBackend is a backend that Select did not choose, with the reason.
type ExcludedBackend struct {
	Backend *Backend
	Reason  ExclusionReason
}

// Selection lists the backends that Select has chosen for a frontend, and those that it has excluded.
type Selection struct {
	Verdict  Verdict
	Policy   TrafficPolicy     // the traffic policy that was applied
	Backends []*Backend        // chosen, sorted by address, without duplicates
	Excluded []ExcludedBackend // every other backend of the port
	// UsesTerminating is true if no backend was ready, so terminating backends that are still serving were chosen
	// (KEP-1669).
	UsesTerminating bool
}

// EffectiveTrafficPolicy returns the traffic policy that frontend f applies to packets from the given scope. The node
// and its own pods are exempt from externalTrafficPolicy, and may reach every backend. A port that forwards to other
// Services always uses Cluster.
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

// Select chooses the backends that packets from the given scope may reach through frontend f of svc on node. It also
// gives a reason for each backend that it excludes. Select is a pure function.
//
// It implements traffic policies, topology hints, readiness and termination as kube-proxy does
// (k8s.io/kubernetes/pkg/proxy/topology.go, KEP-2086, KEP-1669, KEP-2433, KEP-4444). In addition, it excludes backends
// on dead nodes; see Service.DeadNodeFilter.
//
// If the port forwards to other Services, the result has the backends of all of them. SelectShares gives their weights.
func Select(svc *Service, f Frontend, node *Node, scope Scope) Selection {
	if svc.HasShares(f.PortName) {
		return mergeShareSelections(SelectShares(svc, f, node), f.Protocol)
	}

	// Drop the candidates on dead nodes first, and record them as excluded.
	candidates, excluded := candidateBackends(svc, f)
	shouldAvoid := svc.DeadNodeFilter(node, slices.Values(candidates))
	candidates = slices.DeleteFunc(candidates, func(b *Backend) bool {
		if !shouldAvoid(b) {
			return false
		}
		excluded = append(excluded, ExcludedBackend{Backend: b, Reason: NodeDead})
		return true
	})

	// With the policy Local, only this node's backends qualify. Otherwise, topology hints may narrow the choice.
	sel := Selection{Policy: svc.EffectiveTrafficPolicy(f, scope), Excluded: excluded}
	filter := excludeNone
	if sel.Policy == Local {
		filter = func(b *Backend) ExclusionReason {
			if node == nil || b.NodeName != node.Name {
				return OtherNode
			}
			return notExcluded
		}
	} else if node != nil {
		filter = topologyFilter(candidates, node)
	}
	chooseBackends(&sel, candidates, filter)

	switch {
	case len(sel.Backends) > 0:
		sel.Verdict = Forward
	case slices.ContainsFunc(candidates, (*Backend).CanServe):
		sel.Verdict = Drop // other nodes have backends, so let the client try one of them
	default:
		sel.Verdict = Reject
	}
	return sel
}

// CanServe reports whether a backend is ready, or is terminating but still serving. Serving alone means
// nothing, because it defaults to true, also in a handwritten endpoint with "ready: false".
func (b *Backend) CanServe() bool { return b.Ready || (b.Serving && b.Terminating) }

func excludeNone(*Backend) ExclusionReason { return notExcluded }

// candidateBackends returns the backends for the frontend's port and IP family, sorted and with each address only once.
// Two backends can briefly share an address, when a new pod reuses the IP of a deleted one or an endpoint moves between
// slices. The backend that is not terminating then wins.
func candidateBackends(svc *Service, f Frontend) (candidates []*Backend, excluded []ExcludedBackend) {
	ipv6 := f.Addr.Addr().Is6()
	for b := range svc.Backends(f.PortName, f.Protocol) {
		if b.Addr.Addr().Is6() == ipv6 {
			candidates = append(candidates, b)
		} else {
			excluded = append(excluded, ExcludedBackend{Backend: b, Reason: OtherFamily})
		}
	}

	// Remove duplicate addresses. compareBackends sorts the backend to keep before the others with the same address.
	slices.SortFunc(candidates, compareBackends)
	unique := candidates[:0]
	for _, b := range candidates {
		isDuplicate := len(unique) > 0 && unique[len(unique)-1].Addr == b.Addr
		if isDuplicate {
			excluded = append(excluded, ExcludedBackend{Backend: b, Reason: Duplicate})
		} else {
			unique = append(unique, b)
		}
	}
	return unique, excluded
}

// compareBackends orders backends by address. For equal addresses, a backend that is not terminating comes first, then
// one that is ready.
func compareBackends(a, b *Backend) int {
	if c := a.Addr.Compare(b.Addr); c != 0 {
		return c
	}
	return cmp.Or(
		CompareBool(a.Terminating, b.Terminating),
		CompareBool(b.Ready, a.Ready),
		CompareBool(b.Serving, a.Serving),
		strings.Compare(a.NodeName, b.NodeName),
		strings.Compare(a.Pod, b.Pod),
	)
}

// chooseBackends adds the ready candidates that pass the filter to sel, and records the others as excluded. If none
// qualifies, it falls back to terminating backends that are still serving. The fallback ignores topology hints, but
// respects the policy Local.
func chooseBackends(sel *Selection, candidates []*Backend, filter func(*Backend) ExclusionReason) {
	alreadyExcluded := len(sel.Excluded)
	for _, b := range candidates {
		reason := filter(b)
		switch {
		case !b.Ready:
			sel.exclude(b, notReadyReason(b))
		case reason != notExcluded:
			sel.exclude(b, reason)
		default:
			sel.Backends = append(sel.Backends, b)
		}
	}
	if len(sel.Backends) > 0 {
		return
	}

	// No ready backend qualifies. Discard the exclusions from the first pass, and start over with the terminating ones.
	sel.Excluded = sel.Excluded[:alreadyExcluded]
	for _, b := range candidates {
		reason := filter(b)
		switch {
		case sel.Policy == Local && reason != notExcluded:
			sel.exclude(b, reason)
		case b.Serving && b.Terminating:
			sel.Backends = append(sel.Backends, b)
		default:
			sel.exclude(b, notReadyReason(b))
		}
	}
	sel.UsesTerminating = len(sel.Backends) > 0
}

func (s *Selection) exclude(b *Backend, reason ExclusionReason) {
	s.Excluded = append(s.Excluded, ExcludedBackend{Backend: b, Reason: reason})
}

// notReadyReason returns the reason for excluding a backend that is not ready.
func notReadyReason(b *Backend) ExclusionReason {
	switch {
	case b.Terminating && b.Serving:
		return Terminating
	case b.Terminating:
		return TerminatingNotServing
	}
	return NotReady
}

// topologyFilter returns a filter that applies the backends' topology hints on node. Hints apply only if every ready
// backend has them, and at least one ready backend is hinted for this node or its zone. Node hints take precedence over
// zone hints.
func topologyFilter(backends []*Backend, node *Node) func(*Backend) ExclusionReason {
	allHaveNodeHints, allHaveZoneHints := true, true
	var anyForNode, anyForZone bool
	for _, b := range backends {
		if !b.Ready {
			continue
		}
		allHaveNodeHints = allHaveNodeHints && len(b.ForNodes()) > 0
		allHaveZoneHints = allHaveZoneHints && len(b.ForZones()) > 0
		anyForNode = anyForNode || slices.Contains(b.ForNodes(), node.Name)
		anyForZone = anyForZone || slices.Contains(b.ForZones(), node.Zone)
	}

	switch {
	case allHaveNodeHints && anyForNode:
		return func(b *Backend) ExclusionReason {
			if slices.Contains(b.ForNodes(), node.Name) {
				return notExcluded
			}
			return OtherNodeHint
		}
	case allHaveZoneHints && anyForZone:
		return func(b *Backend) ExclusionReason {
			if slices.Contains(b.ForZones(), node.Zone) {
				return notExcluded
			}
			return OtherZoneHint
		}
	}
	return excludeNone
}
