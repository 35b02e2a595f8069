// Package trace follows one connection through a snapshot, and reports where it is delivered or why it fails.
//
// The snapshot holds the intended state. The node's kernel rules for the connection are read through
// explain.NodeSource. They reveal differences from the intended state, and the backend that session affinity has
// chosen.
package trace

import (
	"cmp"
	"net/netip"

	"minato/internal/inspect/explain"
	"minato/internal/inspect/explain/cause"
	"minato/internal/inspect/explain/policy"
	"minato/internal/inspect/explain/query"
	"minato/internal/model"
)

// traceStages are the steps of a trace. They run in order, until one of them finds the query invalid and sets
// trace.err.
var traceStages = [...]func(*trace){
	func(t *trace) { t.err = t.followConnection() },
	(*trace).noteOtherRoutes,
	(*trace).recordUnroutedHost,
	(*trace).applyPolicies,
	(*trace).checkBackendPorts,
	(*trace).checkReportedBackendFailures,
	func(t *trace) {
		networkCheck{Cluster: t.Cluster, result: t.result, kernelQueried: t.kernelQueried}.run()
	},
	(*trace).recordProbeTarget,
	(*trace).checkHTTPProxyEnv,
}

// Explain traces the connection that q describes. An error always wraps explain.ErrInvalidQuery and tells the user how
// to correct the query. A connection that fails is not an error, but a Result.
func Explain(w explain.World, q explain.Query) (explain.Result, error) {
	r, err := answerQuery(w, q)
	checkSuggestedFix(w, q, r.NetworkPolicies)
	return r, err
}

// answerQuery traces the connection and its HTTP redirects, and completes the result.
func answerQuery(w explain.World, q explain.Query) (explain.Result, error) {
	t, err := runStages(w, q)
	if err != nil {
		return explain.Result{}, err
	}

	t.followRedirects(w, q)
	t.finalize()
	t.suggestDSR()
	return *t.result, nil
}

func runStages(w explain.World, q explain.Query) (*trace, error) {
	c := cause.New(w)
	from, to, err := query.Parse(c, q)
	if err != nil {
		return nil, err
	}

	r := explain.Result{To: q.To, From: from, Protocol: to.Protocol.String(), Revision: w.Snapshot.Revision}
	// A third-party controller sees only the Ingresses of its class, so remove the others from the snapshot.
	w.Snapshot = c.Ingresses().SingleClassSnapshot(to)
	c = cause.New(w)
	t := &trace{
		Cluster:    c,
		from:       client{Origin: from, cluster: c},
		to:         to,
		result:     &r,
		hopResults: map[nodeHop]hopResult{},
	}

	for _, stage := range traceStages {
		stage(t)
		if t.err != nil {
			return nil, t.err
		}
	}

	// Doubts that the connection may fail are moot once it does fail. Report only evidence that it may work.
	if r.Verdict != explain.Delivered {
		r.Doubt = t.evidenceOfSuccess
	}
	return t, nil
}

// followConnection traces the connection from the client to the backends, or to the point where it fails.
func (t *trace) followConnection() error {
	if t.startAtTraefik() {
		return nil
	}
	if done, err := t.startAtGateway(); done {
		return err
	}

	switch {
	case t.failIfIngressUnclaimed():
		return nil
	case t.startsAtIngressController():
		t.result.Verdict = explain.Delivered // assume that the request reaches the controller
		t.followRequest()
		return nil
	case t.to.Service.Name != "":
		return t.followService()
	case t.to.Name != "":
		return t.followName()
	}
	return t.followAddress(t.to.Addr)
}

// startsAtIngressController reports whether the trace skips name resolution and the dataplane, and assumes that the
// request reaches an Ingress controller.
func (t *trace) startsAtIngressController() bool {
	ing := t.to.Ingress
	if ing != nil && ing.Served && ing.Canary != nil && len(t.Ingresses().ClassesServingHost(t.to)) == 0 {
		return true // a canary Ingress whose host has no main Ingress
	}

	canTraceToProxy := t.ProxyService.Name != "" && !t.APIOnly
	if canTraceToProxy || t.to.URL == nil {
		return false
	}
	if ing != nil {
		return true
	}
	// Manifests have no DNS records, so assume that an external client's host name leads to the controller.
	if t.FromManifests && t.from.Kind == explain.FromLAN && t.to.Name != "" && !t.destinationIsServiceName() {
		return true
	}
	return t.RoutePlan("").Explain(t.to.URL.Hostname(), "/", t.to.UsesTLS()).Host != ""
}

func (t *trace) applyPolicies() {
	services := []*model.Service{t.Snapshot.Service(explain.ParseObjectName(t.result.Service)), t.targetPortService}
	for _, group := range t.backendGroups {
		services = append(services, group.service)
	}

	follow := func(to netip.AddrPort, p model.Protocol) (*explain.Result, error) {
		query := trace{Cluster: t.Cluster, hopResults: map[nodeHop]hopResult{}}
		return query.traceNextConnection(client{Origin: t.result.From, cluster: t.Cluster, skipKernelState: true}, to, p)
	}
	if t.Pods != nil {
		if t.evaluator == nil {
			t.evaluator = policy.NewEvaluator(t.Cluster)
		}
		policy.Apply(t.evaluator, t.result, t.to, services, follow)
	}
}

// recordProbeTarget records what a real client would request, so that a probe can do the same.
func (t *trace) recordProbeTarget() {
	r := t.result
	r.Target = explain.ClientTarget{
		Name:              t.to.Name,
		Port:              t.to.Port,
		URL:               t.to.URL,
		AlternateNodePort: t.alternateNodePort(),
		LastHop:           t.backendHop,
		IsInstance:        !t.APIOnly,
		IsInCluster:       t.staysInCluster,
		SignInLoop:        t.signInLoop,
		ExpectsH2C:        t.backendDeclaresH2C,
		SourceRangeDenial: t.sourceRangeDenial,
	}

	if t.to.URL != nil {
		r.Target.RedirectURL = explain.ResolveRedirect(t.to.URL, t.redirectLocation)
		r.Target.IsKnownHost = t.isKnownHost
		r.Target.TLSRedirectIngress = func() string {
			if e := t.RoutePlan("").Explain(t.to.URL.Hostname(), t.to.URL.EscapedPath(), false); e.RedirectsToHTTPS {
				return e.Rule.Source.String()
			}
			return ""
		}
	}

	if g := t.to.Gateway; g != nil {
		r.Target.GatewayQueryPrefix = "gateway/" + g.Ref.ObjectName.String() + "="
		// Ignore the error: a Gateway may have no address, or a host name instead.
		r.Target.GatewayAddr, _ = netip.ParseAddr(cmp.Or(t.Gateways().Addresses(g)...))
	}
	if s := t.Snapshot.Service(t.DNSService); s != nil && r.Lookup != nil && r.Lookup.Resolver != "" {
		r.Target.DNSServers = s.ClusterIPs
	}
}
