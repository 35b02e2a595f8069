package trace

import (
	"net/netip"
	"slices"

	"minato/internal/inspect/explain"
	"minato/internal/inspect/explain/cause"
	"minato/internal/model"
)

// checkSuggestedFix repeats the query as if the suggested changes were applied. If the connection would still fail, it
// records the reason in fix.NextObstacle.
func checkSuggestedFix(w explain.World, q explain.Query, fix *explain.PolicyReport) {
	if fix == nil || fix.SuggestedYAML+fix.ServiceNeedingLocalPolicy == "" {
		return
	}

	w.Pods = podsWithExtraPolicies{w.Pods, fix.SuggestedPolicies}
	w.PoliciesEnforced = true
	w.RecentPolicyDenials = nil
	w.Nodes = nodesWithoutKernelState{cause.New(w).Nodes}
	w.Workloads = nil
	if s := w.Snapshot.Service(explain.ParseObjectName(fix.ServiceNeedingLocalPolicy)); s != nil {
		local := *s
		local.ExternalTrafficPolicy = model.Local
		w.Snapshot = w.Snapshot.Edit(func(e *model.Editor) { e.SetService(&local) })
	}

	r, err := answerQuery(w, q)
	switch {
	case err != nil:
		fix.NextObstacle = err.Error()
	case r.Code == model.NoEndpoints && r.NetworkPolicies != nil && w.FromManifests: // the pods are not in the files
	case r.Fails():
		fix.NextObstacle = string(r.Verdict) + ": " + r.Cause
	case r.Doubt != "" && r.Cause != r.MissingFact.Text: // skip doubts about missing facts, which were reported already
		fix.NextObstacle = "doubtful: " + r.Cause
	}
}

// podsWithExtraPolicies is a PodSource that adds NetworkPolicies to the ones in the cluster.
type podsWithExtraPolicies struct {
	explain.PodSource
	extra []model.NetworkPolicy
}

func (w podsWithExtraPolicies) NetworkPolicies(namespace string) []model.NetworkPolicy {
	return slices.DeleteFunc(slices.Concat(w.PodSource.NetworkPolicies(namespace), w.extra),
		func(p model.NetworkPolicy) bool { return p.Namespace != namespace })
}

// nodesWithoutKernelState is a NodeSource that hides the nodes' kernel rules, which do not reflect the suggested
// changes.
type nodesWithoutKernelState struct{ explain.NodeSource }

func (nodesWithoutKernelState) KernelState(string, explain.Frontend, netip.Addr) (explain.KernelState, error) {
	return explain.KernelState{}, explain.ErrNotVisible
}
