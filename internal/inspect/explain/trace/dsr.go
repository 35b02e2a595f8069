package trace

import (
	"cmp"
	"errors"
	"slices"
	"strings"

	"minato/internal/inspect/explain"
	"minato/internal/model"
)

// queryDSR asks the node that receives an external connection for its direct server return (DSR) state. That state
// depends on the node's kernel, interfaces and received heartbeats, so only the node knows it.
func (t *trace) queryDSR(svc *model.Service, f model.Frontend, node *model.Node) {
	if !svc.DSR || f.Kind != model.LoadBalancer || t.from.Kind != explain.FromLAN {
		return
	}
	if !svc.PortSupportsDSR(f) {
		t.result.Notef("direct server return does not apply to this port: it is not for UDP, SCTP or TCPRoutes")
		return
	}

	dsr, err := t.Nodes.DSR(node.Name,
		explain.Frontend{Service: svc.Name, Scope: model.Outside, Addr: f.Addr, Protocol: f.Protocol})
	switch {
	case errors.Is(err, explain.ErrNotVisible):
		t.result.Uncheckedf("direct server return: if minato announces the address on layer 2, the pods of other nodes get " +
			"connections too")
	case err != nil:
		t.result.Uncheckedf("direct server return, with which %s may pass the connection to another node: %v", node.Name, err)
	default:
		if len(dsr.Shares) == 0 {
			dsr.FallbackReason = cmp.Or(dsr.FallbackReason, "it has not applied the annotation yet")
		}
		t.result.DSR = &dsr
	}
}

// followDSRShares traces the connection on each node to which direct server return may forward it. Each such node uses
// only its local backends, as with externalTrafficPolicy: Local.
func (t *trace) followDSRShares(svc *model.Service, f model.Frontend) {
	r := t.result
	r.TrafficPolicy = model.Local.String()
	r.Verdict = explain.Delivered
	r.Counters = &explain.Counters{}
	t.kernelQueried = true

	var failed *explain.Result
	for i, share := range r.DSR.Shares {
		node := cmp.Or(t.Snapshot.NodeByName(share.Node), &model.Node{Name: share.Node})
		// Give each node a separate result, and merge it into r afterwards.
		nodeTrace := *t
		nodeTrace.result = &explain.Result{From: r.From, Addr: r.Addr, Service: r.Service}
		nodeTrace.selectBackends(svc, f, node, model.Outside)
		if i < explain.MaxLines { // reading a node's kernel rules may cost a network request
			nodeTrace.compareWithKernelRules(svc, f, node, model.Outside)
		} else {
			r.Uncheckedf("the kernels of more than %d nodes; `minato diff` compares all", explain.MaxLines)
		}

		mergeNodeResult(r, nodeTrace.result, share.Probability)
		if nodeTrace.result.Fails() {
			failed = nodeTrace.result
		}
	}

	t.addDSRExclusions(svc, f)
	if t.APIOnly {
		r.Uncheckedf("whether switches and hypervisors let all these nodes reply from %s", f.Addr.Addr())
	}

	// If a node fails but others still deliver, report a doubt. If no backend is left, the connection fails.
	switch {
	case failed == nil:
	case slices.ContainsFunc(r.Backends, func(c explain.Backend) bool { return c.Verdict == explain.Delivered }):
		r.AddDoubt(failed.Code.Findingf("some connections fail: %s", failed.Reason), failed.Advice...)
	default:
		r.SetVerdict(failed.Verdict, failed.Code, "%s", failed.Reason)
		r.Advice = append(r.Advice, failed.Advice...)
	}
}

// mergeNodeResult merges into r the result of one node, which receives the given fraction of the connections.
func mergeNodeResult(r, node *explain.Result, fraction float64) {
	for _, backend := range node.Backends {
		backend.Probability *= fraction
		if node.Fails() && backend.Verdict == explain.Delivered {
			backend.Verdict = node.Verdict
			backend.OnwardPath = node.Reason
		}
		r.Backends = append(r.Backends, backend)
	}

	isDuplicate := func(note string) bool { return slices.Contains(r.Notes, note) }
	r.Notes = append(r.Notes, slices.DeleteFunc(node.Notes, isDuplicate)...)
	r.KernelDifferences = append(r.KernelDifferences, node.KernelDifferences...)
	r.NotChecked.Add(node.NotChecked...)

	if r.Counters == nil || node.Counters == nil { // a partial sum would mislead
		r.Counters = nil
		return
	}

	r.Counters.Forwarded += node.Counters.Forwarded
	r.Counters.Refused += node.Counters.Refused
	r.Counters.Dropped += node.Counters.Dropped
}

// addDSRExclusions lists the endpoints that get no connections under direct server return, with the reason. The usual
// reason, "on another node", is replaced, because DSR does forward to other nodes.
func (t *trace) addDSRExclusions(svc *model.Service, f model.Frontend) {
	// Given a nil node, Select treats no endpoint as local, so Excluded lists all endpoints.
	for _, endpoint := range model.Select(svc, f, nil, model.Outside).Excluded {
		excluded := t.endpoints.DescribeExcluded(endpoint)
		i := slices.IndexFunc(t.result.DSR.Excluded, func(n explain.ExcludedNode) bool { return n.Node == excluded.Node })
		switch {
		case slices.ContainsFunc(t.result.Backends, func(c explain.Backend) bool { return c.Addr == excluded.Addr }):
			continue
		case endpoint.Reason != model.OtherNode: // keep that reason
		case endpoint.Backend.Terminating:
			excluded.Reason = model.Terminating.String()
		case !endpoint.Backend.Ready:
			excluded.Reason = model.NotReady.String()
		case i >= 0:
			excluded.Reason = "its node gets no share: " + t.result.DSR.Excluded[i].Reason
		default:
			excluded.Reason = "its node gets no share from " + t.result.Node
		}
		t.result.Excluded = append(t.result.Excluded, excluded)
	}
}

// suggestDSR suggests direct server return if that would let the endpoints on other nodes receive connections too. It
// adds a note, because advice would be shown as the fix if --probe finds a failure later.
func (t *trace) suggestDSR() {
	r := t.result
	fromLANToBalancer := r.From.Kind == explain.FromLAN && r.FrontendKind == model.LoadBalancer.String()
	announcedByMinato := !t.APIOnly || (t.AgentsAnnounceAddresses && t.kernelQueried)
	if !fromLANToBalancer || r.Fails() || r.Doubt != "" || r.BGP != nil || !announcedByMinato {
		return
	}

	svc, f, ok := t.FrontendAt(r.Addr, t.to.Protocol)
	announcement := t.AnnouncePlan().Lookup(r.Addr.Addr())
	if !ok || announcement == nil || svc.DSR || !svc.PortSupportsDSR(f) || svc.DSRBlocker().Text != "" {
		return
	}

	// Given a nil node, Select treats no endpoint as local, so Excluded lists all endpoints.
	backendNodes := otherNodesWithBackends(model.Select(svc, f, nil, model.Outside).Excluded)
	if !slices.ContainsFunc(backendNodes, announcement.CanForward) {
		return
	}

	idleBackends := "pods"
	how := "annotate Service " + svc.Name.String() + " with " + model.DSRAnnotation + "=true"
	switch {
	case svc.GatewayUID != "":
		idleBackends = "proxies"
		how = "add " + model.DSRAnnotation + `: "true" to the Gateway's spec.infrastructure.annotations`
	// Compare only the prefix, to include the proxy Services of IngressClasses that have their own address.
	case t.reachedProxyService == svc && strings.HasPrefix(svc.Name.Name, model.IngressService.Name):
		idleBackends = "proxies"
		if t.APIOnly {
			how = "set the Helm value ingress.service.directServerReturn=true"
		}
	}
	r.Notef("to use the %s of the other nodes too, %s", idleBackends, how)
}
