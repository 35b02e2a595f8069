package trace

import (
	"net/netip"
	"slices"

	"minato/internal/inspect/explain"
	"minato/internal/inspect/explain/cause"
	"minato/internal/model"
)

// checkFix asks again in a world that has the suggested changes, and records what stops the connection there.
func checkFix(w explain.World, q explain.Query, fix *explain.PolicyReport) {
	if fix == nil || fix.SuggestedYAML+fix.NeedsLocalPolicy == "" {
		return
	}

	w.Pods = withPolicies{w.Pods, fix.SuggestedPolicies}
	w.PoliciesEnforced = true
	w.Denials = nil
	w.Nodes = unprogrammed{cause.New(w).Nodes}
	w.Workloads = nil
	if s := w.Snapshot.Service(explain.ParseObjectName(fix.NeedsLocalPolicy)); s != nil {
		local := *s
		local.ExternalTrafficPolicy = model.Local
		w.Snapshot = w.Snapshot.Edit(func(e *model.Editor) { e.SetService(&local) })
	}

	switch r, err := answer(w, q); {
	case err != nil:
		fix.NextObstacle = err.Error()
	case r.Fails():
		fix.NextObstacle = string(r.Verdict) + ": " + r.Cause
	case r.Doubt != "" && r.Cause != r.Unknown.Text: // the answer has that gap already
		fix.NextObstacle = "doubtful: " + r.Cause
	}
}

// withPolicies is a cluster with further NetworkPolicies.
type withPolicies struct {
	explain.PodSource
	more []model.NetworkPolicy
}

func (w withPolicies) NetworkPolicies(namespace string) []model.NetworkPolicy {
	return slices.DeleteFunc(slices.Concat(w.PodSource.NetworkPolicies(namespace), w.more),
		func(p model.NetworkPolicy) bool { return p.Namespace != namespace })
}

// unprogrammed hides the kernels of nodes, which do not have the changes.
type unprogrammed struct{ explain.NodeSource }

func (unprogrammed) KernelState(string, explain.Frontend, netip.Addr) (explain.KernelState, error) {
	return explain.KernelState{}, explain.ErrNotVisible
}
