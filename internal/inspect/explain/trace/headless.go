package trace

import (
	"cmp"
	"net/netip"

	"minato/internal/inspect/explain"
	"minato/internal/model"
	"minato/internal/text/plural"
)

// followHeadless lists the endpoints to which the name of a headless Service resolves. Ports are not translated there:
// a connection goes to the port that the client asks for.
func (t *trace) followHeadless(svc *model.Service) {
	t.result.Service = svc.Name.String()
	t.endpoints = t.ServiceEndpoints(svc, t.result)
	// An external client can reach the pods only if its machine routes their addresses to a node.
	routed := false
	for b := range svc.AllBackends() {
		routed = routed || t.routedEntryNode(b.Addr.Addr()) != nil
	}

	if t.from.Kind == explain.FromLAN && !routed {
		t.result.Drop(model.AddressInternal,
			"a headless Service has only the addresses of its pods, which only pods and nodes of the "+
				"cluster can reach")
		t.result.Advise("create a Service of `type: NodePort` or `type: LoadBalancer` with the same selector")
		return
	}

	// A pod with several ports has several endpoints. Keep one per address, preferably that of the requested port.
	port := explain.ParsePort(t.to.Port)
	portName := t.to.Port
	readyByAddr := map[netip.Addr]*model.Backend{}
	isOnDeadNode := svc.DeadNodeFilter(nil, svc.AllBackends())
	for b := range svc.AllBackends() {
		addr := b.Addr.Addr()
		old := readyByAddr[addr]
		preferred := old == nil || (old.PortName != portName && b.PortName == portName)
		if b.Ready && !isOnDeadNode(b) && preferred {
			readyByAddr[addr] = b
		}
	}

	listed := map[netip.Addr]bool{}
	var total int
	anyHasPort := false
	for b := range svc.AllBackends() {
		addr := b.Addr.Addr()
		anyHasPort = anyHasPort || b.Addr.Port() == port
		if listed[addr] {
			continue
		}

		listed[addr] = true
		total++
		if readyBackend := readyByAddr[addr]; readyBackend != nil {
			if !t.BulkMode || len(t.result.Backends) < maxSampledBackends {
				t.addDirectBackend(netip.AddrPortFrom(addr, cmp.Or(port, readyBackend.Addr.Port())), readyBackend)
			}
			continue
		}

		excluded := t.endpoints.DescribeExcluded(model.ExcludedBackend{Backend: b, Reason: model.NotReady})
		switch {
		// A ready endpoint is excluded only if its node is dead.
		case b.Ready:
			excluded.Reason = model.NodeDead.String()
		case b.Terminating:
			excluded.Reason = "terminating, and names resolve only to ready endpoints"
		}
		t.result.Excluded = append(t.result.Excluded, excluded)
	}

	t.result.EqualizeProbabilities()
	if len(t.result.Backends) == 0 {
		t.result.FailLookup(model.NoEndpoints, "Service %s is headless, and %s: its name gives no address",
			svc.Name, describeUnreadyEndpoints(total))
		t.result.SetRootCause(t.DiagnoseNoBackends(svc, nil, t.endpoints, t.result))
		if total > 0 && !svc.PublishNotReady {
			t.result.Advise("set publishNotReadyAddresses: true if the name must resolve before the pods are ready")
		}
		return
	}

	if port != 0 && !anyHasPort && len(svc.Ports) > 0 {
		t.result.Notef("no endpoint has port %d: a headless Service does not translate ports, so clients must use the port "+
			"of the pods", port)
	}

	t.result.Deliver("a headless Service has no address of its own; its name resolves to its pods, and ports are " +
		"not translated")
	t.result.FailIfNoBackendAnswers()
}

func describeUnreadyEndpoints(n int) string {
	if n == 0 {
		return "has no endpoint"
	}
	return "has " + plural.Count(n, "endpoint") + ", none ready"
}
