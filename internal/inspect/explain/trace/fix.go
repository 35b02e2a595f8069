package trace

import (
	"net/netip"
	"slices"

	"minato/internal/inspect/explain"
	"minato/internal/inspect/explain/cause"
	"minato/internal/model"
)

// checkSuggestedFix asks again in a world that has the suggested changes, and records what stops the connection there.
func checkSuggestedFix(w explain.World, q explain.Query, fix *explain.PolicyReport) {
	if fix == nil || fix.SuggestedYAML+fix.NeedsLocalPolicy == "" {
		return
	}

	w.Pods = podsWithExtraPolicies{w.Pods, fix.SuggestedPolicies}
	w.PoliciesEnforced = true
	w.Denials = nil
	w.Nodes = nodesWithoutKernelState{cause.New(w).Nodes}
	w.Workloads = nil
	if s := w.Snapshot.Service(explain.ParseObjectName(fix.NeedsLocalPolicy)); s != nil {
		local := *s
		local.ExternalTrafficPolicy = model.Local
		w.Snapshot = w.Snapshot.Edit(func(e *model.Editor) { e.SetService(&local) })
	}

	switch r, err := answerQuery(w, q); {
	case err != nil:
		fix.NextObstacle = err.Error()
	case r.Fails():
		fix.NextObstacle = string(r.Verdict) + ": " + r.Cause
	case r.Doubt != "" && r.Cause != r.Unknown.Text: // the answer has that gap already
		fix.NextObstacle = "doubtful: " + r.Cause
	}
}

// podsWithExtraPolicies is a cluster with further NetworkPolicies.
type podsWithExtraPolicies struct {
	explain.PodSource
	extra []model.NetworkPolicy
}

func (w podsWithExtraPolicies) NetworkPolicies(namespace string) []model.NetworkPolicy {
	return slices.DeleteFunc(slices.Concat(w.PodSource.NetworkPolicies(namespace), w.extra),
		func(p model.NetworkPolicy) bool { return p.Namespace != namespace })
}

// nodesWithoutKernelState hides the kernels of nodes, which do not have the changes.
type nodesWithoutKernelState struct{ explain.NodeSource }

func (nodesWithoutKernelState) KernelState(string, explain.Frontend, netip.Addr) (explain.KernelState, error) {
	return explain.KernelState{}, explain.ErrNotVisible
}
