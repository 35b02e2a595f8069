package policy

import (
	"slices"

	"minato/internal/model"
	"minato/internal/model/netpol"
)

// PodView is a pod as the policies of its cluster see it.
type PodView struct {
	peer flowPeer
	// Policies are those that may select the pod.
	Policies []model.NetworkPolicy
}

// ViewPod prepares a pod for Allows.
func (e *Evaluator) ViewPod(pod *model.Pod) PodView {
	return e.viewPeer(e.withAddress(e.podPeer(pod), false))
}

// ViewStandIn prepares the stand-in pod behind a Service port for Allows. ok is false if the Service has no stand-in.
func (e *Evaluator) ViewStandIn(s *model.Service, port model.Port) (view PodView, targetPort uint16, ok bool) {
	server, ok := e.standInView(s, port)
	if !ok {
		return view, 0, false
	}

	// Almost any policy may select a pod whose labels are partly unknown. That alone is no evidence.
	view = e.viewPeer(server.to)
	selects := func(p model.NetworkPolicy) bool { return view.peer.SelectedBy(p) == netpol.Yes }
	if !slices.ContainsFunc(view.Policies, selects) {
		view.Policies = nil
	}
	return view, server.port, true
}

func (e *Evaluator) viewPeer(peer flowPeer) PodView {
	view := PodView{peer: peer}
	if peer.Pod == nil {
		return view
	}

	for _, p := range e.candidatePolicies(peer.Pod) {
		if peer.SelectedBy(p) != netpol.No {
			view.Policies = append(view.Policies, p)
		}
	}
	return view
}

// Pod returns the properties that rules can match. It returns nil for a hostNetwork pod, which counts as its node.
func (v PodView) Pod() *netpol.Pod { return v.peer.Pod }

// PoliciesIn returns the policies that apply in a namespace, including third-party ones.
func (e *Evaluator) PoliciesIn(namespace string) []model.NetworkPolicy {
	return e.policiesIn(namespace)
}

// Allows decides whether the policies of both pods allow a connection between them.
func Allows(from, to PodView, port uint16, protocol model.Protocol) netpol.Tristate {
	connection := engineView{from: from.peer, to: to.peer, port: port}.connection(protocol)
	decide := func(policies []model.NetworkPolicy, direction netpol.Direction) netpol.Tristate {
		allowed := netpol.Decide(policies, direction, connection).Allowed
		if _, mayDiffer := netpol.OverridingPolicy(policies, direction, connection, allowed); mayDiffer {
			return netpol.Unknown
		}
		return allowed
	}
	return min(decide(from.Policies, netpol.Egress), decide(to.Policies, netpol.Ingress))
}
