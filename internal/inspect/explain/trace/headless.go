package trace

import (
	"cmp"
	"net/netip"

	"minato/internal/inspect/explain"
	"minato/internal/model"
	"minato/internal/text/plural"
)

// headless lists the endpoints to which the name of a headless Service resolves. Ports are not translated there: a
// connection goes to the port that the client asks for.
func (t *trace) headless(s *model.Service) {
	t.r.Service = s.Name.String()
	t.endpoints = t.ServiceEndpoints(s, t.r)
	routed := false
	for b := range s.AllBackends() {
		routed = routed || t.entry(b.Addr.Addr()) != nil
	}

	if t.from.Kind == explain.FromLAN && !routed {
		t.r.Drop(model.AddressInternal,
			"a headless Service has only the addresses of its pods, which only pods and nodes of the "+
				"cluster can reach")
		t.r.Advise("create a Service of `type: NodePort` or `type: LoadBalancer` with the same selector")
		return
	}

	port := explain.ParsePort(t.to.Port)
	named := t.to.Port
	ready := map[netip.Addr]*model.Backend{}
	all := 0
	unheard := s.DeadNodeFilter(nil, s.AllBackends())
	for b := range s.AllBackends() {
		a := b.Addr.Addr()
		if old := ready[a]; b.Ready && !unheard(b) && (old == nil || (old.PortName != named && b.PortName == named)) {
			ready[a] = b
		}
	}

	shown := map[netip.Addr]bool{}
	declared := false
	for b := range s.AllBackends() {
		a := b.Addr.Addr()
		declared = declared || b.Addr.Port() == port
		if shown[a] {
			continue
		}

		shown[a] = true
		all++
		if r := ready[a]; r != nil {
			if !t.Brief || len(t.r.Backends) < sampleSize {
				t.direct(netip.AddrPortFrom(a, cmp.Or(port, r.Addr.Port())), r)
			}
			continue
		}

		l := t.endpoints.DescribeExcluded(model.ExcludedBackend{Backend: b, Reason: model.NotReady})
		switch {
		case b.Ready:
			l.Reason = model.NodeDead.String()
		case b.Terminating:
			l.Reason = "terminating, and names resolve only to ready endpoints"
		}
		t.r.Excluded = append(t.r.Excluded, l)
	}

	t.r.EqualizeProbabilities()
	if len(t.r.Backends) == 0 {
		t.r.FailLookup(model.NoEndpoints, "Service %s is headless, and %s: its name gives no address", s.Name, readiness(all))
		t.r.SetRootCause(t.DiagnoseNoBackends(s, nil, t.endpoints, t.r))
		if all > 0 && !s.PublishNotReady {
			t.r.Advise("set publishNotReadyAddresses: true if the name must resolve before the pods are ready")
		}
		return
	}

	if port != 0 && !declared && len(s.Ports) > 0 {
		t.r.Notef("no endpoint has port %d: a headless Service does not translate ports, so clients must use the port "+
			"of the pods", port)
	}

	t.r.Deliver("a headless Service has no address of its own; its name resolves to its pods, and ports are " +
		"not translated")
	t.r.FailIfNoBackendAnswers()
}

func readiness(n int) string {
	if n == 0 {
		return "has no endpoint"
	}
	return "has " + plural.Count(n, "endpoint") + ", none ready"
}
