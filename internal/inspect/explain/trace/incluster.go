package trace

import (
	"slices"

	"minato/internal/inspect/explain"
	"minato/internal/inspect/explain/cause"
	"minato/internal/inspect/explain/lookup"
	"minato/internal/model"
)

// staysInCluster reports whether the connection is known to end inside the cluster. An address that is not known to
// belong to the cluster counts as outside. It implements explain.ClientTarget.IsInCluster.
func (t *trace) staysInCluster() bool {
	r := t.result
	if req := r.HTTP; req != nil {
		// If the proxy accepts the request but has no backends, it may forward to an external host (ExternalName).
		mayLeaveCluster := len(req.Backends) == 0 && t.to.URL != nil && !r.Fails() && t.redirectLocation == ""
		if mayLeaveCluster || !t.allBackendsArePods(req.Backends, t.targetPortService, portChosenByService) {
			return false
		}
	}

	svc := t.Snapshot.Service(explain.ParseObjectName(r.Service))
	addr := r.Addr.Addr()
	switch {
	// The address is unset if the trace started at a proxy, or if the destination is a headless Service.
	case !addr.IsValid():
		return (r.HTTP != nil && len(r.Backends) == 0) ||
			(len(r.Backends) > 0 && t.allBackendsArePods(r.Backends, svc, portChosenByClient))
	case !addr.IsGlobalUnicast(), r.FrontendKind == model.ExternalIP.String() && t.from.Kind == explain.FromLAN:
		return false
	// There are no backends, so the connection is known to be internal only if a node's Ingress proxy answers it.
	case len(r.Backends) == 0:
		return r.FrontendKind == "" && t.Snapshot.NodeByAddr(addr) != nil && t.isIngressProxyPort(r.Addr.Port())
	}

	backends := r.Backends
	proxied := r.Gateway != nil && r.Gateway.Proxied
	if r.FrontendKind != "" && svc != nil && (svc.Name == t.ProxyService || (svc.GatewayUID != "" && proxied) ||
		t.Snapshot.ClassOfService(svc.Name) != "") {
		// minato's proxies run on the nodes, so backends with a node's address need not be pods.
		backends = slices.DeleteFunc(slices.Clone(backends), func(c explain.Backend) bool {
			return !c.ForwardsToService && t.Snapshot.NodeByAddr(c.Addr.Addr()) != nil
		})
	}
	// Kind is set if the connection passed a Service frontend. The port is then the targetPort, not the client's choice.
	return t.allBackendsArePods(backends, svc, r.FrontendKind != "")
}

// Values for the portFromService argument of allBackendsArePods.
const (
	portChosenByService = true
	portChosenByClient  = false
)

// allBackendsArePods reports whether every backend really has the address of the pod in its targetRef, which a
// hand-written EndpointSlice need not. A hostNetwork pod shares its address with the node, so it counts only if svc
// selects it and the port is svc's targetPort. svc may be nil.
func (t *trace) allBackendsArePods(backends []explain.Backend, svc *model.Service, portFromService bool) bool {
	if len(backends) == 0 {
		return true
	}

	pods := t.PodLookup(svc)
	return !slices.ContainsFunc(backends, func(backend explain.Backend) bool {
		p, ok := pods(backend.Pod)
		a := backend.Addr.Addr()
		selected := portFromService && svc != nil && svc.Selector != "" && p.Matches(svc.Selector)
		return !ok || p.AddrOfFamily(a.Is6()) != a || (p.HostNetwork && !selected)
	})
}

// isKnownHost reports whether host is an IP address, has an Ingress rule or a route, or resolves in the cluster's DNS.
func (t *trace) isKnownHost(host string) bool {
	return cause.IsIPAddress(host) || t.hasRulesForHost(host) || lookup.ResolvesInCluster(t.Cluster, t.from.Origin, host)
}
