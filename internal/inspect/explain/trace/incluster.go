package trace

import (
	"slices"

	"minato/internal/inspect/explain"
	"minato/internal/inspect/explain/cause"
	"minato/internal/inspect/explain/lookup"
	"minato/internal/model"
)

// staysInCluster computes explain.ClientTarget.Inside. Whatever is not known to be the cluster's counts as outside.
func (t *trace) staysInCluster() bool {
	r := t.result
	if q := r.HTTP; q != nil {
		// Without backends, a proxy that neither fails nor redirects may forward to an ExternalName.
		mayLeaveCluster := len(q.Backends) == 0 && t.to.URL != nil && !r.Fails() && t.redirectLocation == ""
		if mayLeaveCluster || !t.arePods(q.Backends, t.targetPortService, true) {
			return false
		}
	}

	s := t.Snapshot.Service(explain.ParseObjectName(r.Service))
	switch a := r.Addr.Addr(); {
	case !a.IsValid():
		return (r.HTTP != nil && len(r.Backends) == 0) || (len(r.Backends) > 0 && t.arePods(r.Backends, s, false))
	case !a.IsGlobalUnicast(), r.Kind == model.ExternalIP.String() && t.from.Kind == explain.FromLAN:
		return false
	case len(r.Backends) == 0:
		return r.Kind == "" && t.Snapshot.NodeByAddr(a) != nil && t.isIngressProxyPort(r.Addr.Port())
	}

	backends := r.Backends
	proxied := r.Gateway != nil && r.Gateway.Proxied // the kernel forwards other listeners to the backends of a route
	if r.Kind != "" && s != nil &&
		(s.Name == t.ProxyService || (s.GatewayUID != "" && proxied) || t.Snapshot.ClassOfService(s.Name) != "") {
		// minato's proxies run on the nodes.
		backends = slices.DeleteFunc(slices.Clone(backends), func(c explain.Backend) bool {
			return !c.ForwardsToService && t.Snapshot.NodeByAddr(c.Addr.Addr()) != nil
		})
	}
	return t.arePods(backends, s, r.Kind != "")
}

// arePods asks the API whether each backend has the address of its pod, because an EndpointSlice can name any pod. A
// pod in its node's network counts only if a Service selects it and has chosen the port. s may be nil.
func (t *trace) arePods(backends []explain.Backend, s *model.Service, portFromService bool) bool {
	if len(backends) == 0 {
		return true
	}
	pods := t.PodLookup(s)
	return !slices.ContainsFunc(backends, func(c explain.Backend) bool {
		p, ok := pods(c.Pod)
		a := c.Addr.Addr()
		selected := portFromService && s != nil && s.Selector != "" && p.Matches(s.Selector)
		return !ok || p.AddrOfFamily(a.Is6()) != a || (p.HostNetwork && !selected)
	})
}

// isKnownHost is explain.ClientTarget.Knows.
func (t *trace) isKnownHost(host string) bool {
	return cause.IsAddress(host) || t.hasHostRules(host) || lookup.ResolvesInCluster(t.Cluster, t.from.Origin, host)
}
