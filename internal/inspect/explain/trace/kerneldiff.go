package trace

import (
	"cmp"
	"errors"
	"net/netip"
	"slices"
	"time"

	"minato/internal/dataplane/nftables"
	"minato/internal/inspect/explain"
	"minato/internal/model"
	"minato/internal/text/plural"
)

// compareWithKernelRules reads the nftables rules that a node really has for this connection. If they differ from the
// expected rules, the real ones decide the verdict. It also adds the counters, draining backends and session affinity.
func (t *trace) compareWithKernelRules(svc *model.Service, f model.Frontend, node *model.Node, scope model.Scope) {
	client := t.from.ownAddr(t.result.Addr.Addr().Is6())
	nodePort := f.Kind == model.NodePort

	var kernel explain.KernelState
	err := explain.ErrNotVisible
	if !t.from.skipKernelState {
		frontend := explain.Frontend{
			Service:    svc.Name,
			Scope:      scope,
			Addr:       t.result.Addr,
			Protocol:   f.Protocol,
			IsNodePort: nodePort,
		}
		kernel, err = t.Nodes.KernelState(node.Name, frontend, client)
	}

	t.kernelQueried = !errors.Is(err, explain.ErrNotVisible)
	if t.kernelQueried && err != nil {
		t.result.Uncheckedf("the rules in the kernel of %s: %v", node.Name, err)
		return
	}

	if t.kernelQueried {
		key := nftables.Key{Scope: scope, Addr: t.result.Addr.Addr(), Protocol: f.Protocol, Port: t.result.Addr.Port()}
		// Compute the expected rules from the agent's view of the node, which includes its kube-proxy settings.
		node = cmp.Or(kernel.Node, node)
		// A node with kube-proxy settings stores its NodePorts under the address 0.0.0.0 or ::.
		if nodePort && node.KubeProxy != nil {
			key = key.WithUnspecifiedAddr()
		}
		if kernel.Found {
			t.result.Counters = &kernel.Counters
		}
		if plan, pool, ok := nftables.PlanService(svc, node, false).Frontend(key); ok {
			addKernelDifferences(t.result, node.Name, plan, pool, kernel)
		}
	}

	t.noteDraining(svc, node.Name, kernel.DrainingBackends)
	if svc.SessionAffinity > 0 && t.result.Verdict == explain.Delivered {
		applySessionAffinity(t.result, svc, client, kernel.Pin, t.kernelQueried)
	}
}

// addKernelDifferences records how a node's real nftables rules differ from the expected ones.
func addKernelDifferences(
	r *explain.Result, node string, plan nftables.Frontend, pool *nftables.Pool, kernel explain.KernelState,
) {
	diffs := kernel.Diff(plan, pool)
	if len(diffs) == 0 {
		return
	}

	for i, d := range diffs {
		diffs[i] = "that of " + node + " " + d
	}

	r.KernelDifferences = append(r.KernelDifferences, plural.Truncate(diffs, explain.MaxLines)...)
	verdicts := map[model.Verdict]explain.Verdict{
		model.Forward: explain.Delivered,
		model.Reject:  explain.Refused,
		model.Drop:    explain.Dropped,
	}

	switch {
	case !kernel.Found:
		r.Drop(model.KernelDiffers, "the kernel of %s lacks this address, so nothing is translated", node)
	case kernel.Verdict != pool.Class.Verdict:
		r.SetVerdict(verdicts[kernel.Verdict], model.KernelDiffers, "the kernel of %s differs from the expected rules", node)
	}

	r.Advise("wait two seconds and ask again, because differences are repaired; if it stays, see `minato status` and "+
		"`minato diff --node %s`", node)
}

// applySessionAffinity narrows the result to the backend that session affinity has pinned the client to. If there is no
// pin, it only adds a note. kernelQueried tells whether pin was read from the kernel.
func applySessionAffinity(
	r *explain.Result, svc *model.Service, client netip.Addr, pin explain.AffinityPin, kernelQueried bool,
) {
	i := slices.IndexFunc(r.Backends, func(c explain.Backend) bool { return c.Addr == pin.Backend })
	switch {
	case i >= 0:
		r.AffinityPin = &pin
		for _, c := range slices.Delete(slices.Clone(r.Backends), i, i+1) {
			r.Excluded = append(r.Excluded, explain.ExcludedBackend{
				Addr:   c.Addr,
				Pod:    c.Pod,
				Node:   c.Node,
				Slice:  c.Slice,
				Reason: "session affinity keeps the client at " + pin.Backend.String(),
			})
		}

		r.Backends = r.Backends[i : i+1]
		r.EqualizeProbabilities()
		r.FailIfNoBackendAnswers()
		r.Notef("session affinity: %s keeps %s for %s more, and for %s after each new connection",
			client, pin.Backend, pin.TTL.Round(time.Second), svc.SessionAffinity)
	case kernelQueried && client.IsValid():
		r.Notef("session affinity: %s has no backend yet; it keeps the one that it gets until %s after its last connection",
			client, svc.SessionAffinity)
	default:
		r.Notef("session affinity: a client that returns within %s reaches the same backend; --from ADDRESS says which",
			svc.SessionAffinity)
	}
}
