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
	if fix == nil || fix.Allow+fix.Local == "" {
		return
	}
	w.Pods, w.Enforced, w.Denials = withPolicies{w.Pods, fix.Allowing}, true, nil
	w.Nodes, w.Workloads = unprogrammed{cause.New(w).Nodes}, nil
	if s := w.Snapshot.Service(explain.ObjectName(fix.Local)); s != nil {
		local := *s
		local.ExternalTrafficPolicy = model.Local
		w.Snapshot = w.Snapshot.With(func(e *model.Edit) { e.SetService(&local) })
	}
	switch r, err := answer(w, q); {
	case err != nil:
		fix.Next = err.Error()
	case r.Fails():
		fix.Next = string(r.Verdict) + ": " + r.Cause
	case r.Doubt != "" && r.Cause != r.Gap.Text: // the answer has that gap already
		fix.Next = "doubtful: " + r.Cause
	}
}

// withPolicies is a cluster with further NetworkPolicies.
type withPolicies struct {
	explain.Pods
	more []model.NetworkPolicy
}

func (w withPolicies) NetworkPolicies(namespace string) []model.NetworkPolicy {
	return slices.DeleteFunc(slices.Concat(w.Pods.NetworkPolicies(namespace), w.more),
		func(p model.NetworkPolicy) bool { return p.Namespace != namespace })
}

// unprogrammed hides the kernels of nodes, which do not have the changes.
type unprogrammed struct{ explain.Nodes }

func (unprogrammed) Held(string, explain.Frontend, netip.Addr) (explain.Held, error) {
	return explain.Held{}, explain.ErrUnseen
}
