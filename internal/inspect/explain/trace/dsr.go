package trace

import (
	"cmp"
	"errors"
	"slices"
	"strings"

	"minato/internal/inspect/explain"
	"minato/internal/model"
)

// askDirect asks the node at which a connection from outside arrives about direct server return. Only that node knows
// its kernel, its links and the heartbeats that it hears.
func (t *trace) askDirect(s *model.Service, f model.Frontend, n *model.Node) {
	if !s.DSR || f.Kind != model.LoadBalancer || t.from.Kind != explain.FromLAN {
		return
	}
	if !s.PortSupportsDSR(f) {
		t.r.Notef("direct server return does not apply to this port: it is not for UDP, SCTP or TCPRoutes")
		return
	}

	d, err := t.Nodes.DSR(n.Name,
		explain.Frontend{Service: s.Name, Scope: model.Outside, Addr: f.Addr, Protocol: f.Protocol})
	switch {
	case errors.Is(err, explain.ErrNotVisible):
		t.r.Uncheckedf("direct server return: if minato announces the address on layer 2, the pods of other nodes get " +
			"connections too")
	case err != nil:
		t.r.Uncheckedf("direct server return, with which %s may pass the connection to another node: %v", n.Name, err)
	default:
		if len(d.Shares) == 0 {
			d.FallbackReason = cmp.Or(d.FallbackReason, "it has not applied the annotation yet")
		}
		t.r.DSR = &d
	}
}

// spread follows the connection to each node with a share, which treats it as with plain Local.
func (t *trace) spread(s *model.Service, f model.Frontend) {
	r := t.r
	r.Policy = model.Local.String()
	r.Verdict = explain.Delivered
	r.Counters = &explain.Counters{}
	t.kernelAsked = true
	var failed *explain.Result
	for i, share := range r.DSR.Shares {
		n := cmp.Or(t.Snapshot.NodeByName(share.Node), &model.Node{Name: share.Node})
		second := *t
		second.r = &explain.Result{From: r.From, Addr: r.Addr, Service: r.Service}
		second.choose(s, f, n, model.Outside)
		if i < explain.MaxLines { // on a cluster, each node costs a request
			second.compareKernel(s, f, n, model.Outside)
		} else {
			r.Uncheckedf("the kernels of more than %d nodes; `minato diff` compares all", explain.MaxLines)
		}
		addShare(r, second.r, share.Probability)
		if second.r.Fails() {
			failed = second.r
		}
	}

	t.leaveOutUnshared(s, f)
	if t.APIOnly {
		r.Uncheckedf("whether switches and hypervisors let all these nodes reply from %s", f.Addr.Addr())
	}

	switch {
	case failed == nil:
	case slices.ContainsFunc(r.Backends, func(c explain.Backend) bool { return c.Verdict == explain.Delivered }):
		r.AddDoubt(failed.Code.Findingf("some connections fail: %s", failed.Reason), failed.Advice...)
	default:
		r.SetVerdict(failed.Verdict, failed.Code, "%s", failed.Reason)
		r.Advice = append(r.Advice, failed.Advice...)
	}
}

// addShare adds the result of one node, which gets a fraction of the connections.
func addShare(r, node *explain.Result, fraction float64) {
	for _, c := range node.Backends {
		c.Probability *= fraction
		if node.Fails() && c.Verdict == explain.Delivered {
			c.Verdict = node.Verdict
			c.OnwardPath = node.Reason
		}
		r.Backends = append(r.Backends, c)
	}

	said := func(note string) bool { return slices.Contains(r.Notes, note) }
	r.Notes, r.KernelDifferences = append(r.Notes, slices.DeleteFunc(node.Notes, said)...),
		append(r.KernelDifferences, node.KernelDifferences...)
	r.NotChecked.Add(node.NotChecked...)
	if r.Counters == nil || node.Counters == nil { // a partial sum would mislead
		r.Counters = nil
		return
	}

	r.Counters.Forwarded += node.Counters.Forwarded
	r.Counters.Refused += node.Counters.Refused
	r.Counters.Dropped += node.Counters.Dropped
}

// leaveOutUnshared lists the endpoints that no node has chosen. Policy Local is no longer a reason for that.
func (t *trace) leaveOutUnshared(s *model.Service, f model.Frontend) {
	for _, l := range model.Select(s, f, nil, model.Outside).Excluded {
		left := t.endpoints.DescribeExcluded(l)
		switch i := slices.IndexFunc(t.r.DSR.Excluded, func(n explain.ExcludedNode) bool { return n.Node == left.Node }); {
		case slices.ContainsFunc(t.r.Backends, func(c explain.Backend) bool { return c.Addr == left.Addr }):
			continue
		case l.Reason != model.OtherNode:
		case l.Backend.Terminating:
			left.Reason = model.Terminating.String()
		case !l.Backend.Ready:
			left.Reason = model.NotReady.String()
		case i >= 0:
			left.Reason = "its node gets no share: " + t.r.DSR.Excluded[i].Reason
		default:
			left.Reason = "its node gets no share from " + t.r.Node
		}
		t.r.Excluded = append(t.r.Excluded, left)
	}
}

// offerDirect names the setting for direct server return if that would bring connections to idle endpoints. It is a
// note, because advice would become the fix of a failure that a probe finds.
func (t *trace) offerDirect() {
	r := t.r
	if r.From.Kind != explain.FromLAN || r.Kind != model.LoadBalancer.String() || r.Fails() || r.Doubt != "" ||
		r.BGP != nil || (t.APIOnly && !(t.AgentsAnnounce && t.kernelAsked)) {
		return
	}

	s, f, ok := t.FrontendAt(r.Addr, t.to.Protocol)
	a := t.AnnouncePlan().Lookup(r.Addr.Addr())
	if !ok || a == nil || s.DSR || !s.PortSupportsDSR(f) || s.DSRBlocker().Text != "" ||
		!slices.ContainsFunc(nodesOf(model.Select(s, f, nil, model.Outside).Excluded), a.CanForward) {
		return
	}

	idle := "pods"
	how := "annotate Service " + s.Name.String() + " with " + model.DSRAnnotation + "=true"
	switch {
	case s.GatewayUID != "":
		idle = "proxies"
		how = "add " + model.DSRAnnotation + `: "true" to the Gateway's spec.infrastructure.annotations`
	case t.through == s && strings.HasPrefix(s.Name.Name, model.IngressService.Name): // also of a further class
		idle = "proxies"
		if t.APIOnly {
			how = "set the Helm value ingress.service.directServerReturn=true"
		}
	}
	r.Notef("to use the %s of the other nodes too, %s", idle, how)
}
