// Package trace follows one connection through a snapshot, and says where it ends.
//
// The snapshot holds the intended state. explain.NodeSource reads the node's kernel for the connection in question.
// This shows differences from the intended state, and the backend at which session affinity keeps the client.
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

// stages run in this order, until one of them finds a mistake in the question.
var stages = [...]func(*trace){
	func(t *trace) { t.err = t.followConnection() },
	(*trace).noteOtherRoutes,
	(*trace).recordUnroutedHost,
	(*trace).applyPolicies,
	(*trace).checkBackendPorts,
	(*trace).checkReportedFailures,
	func(t *trace) { networkCheck{t.Cluster, t.result, t.kernelQueried}.run() },
	(*trace).describeClient,
	(*trace).checkHTTPProxyEnv,
}

// Explain answers q. An error always wraps explain.ErrInvalidQuery and asks the user to correct the question. Every
// other outcome is a Result.
func Explain(w explain.World, q explain.Query) (explain.Result, error) {
	r, err := answerQuery(w, q)
	checkSuggestedFix(w, q, r.NetworkPolicies)
	return r, err
}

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

// runStages takes one connection through all stages.
func runStages(w explain.World, q explain.Query) (*trace, error) {
	c := cause.New(w)
	from, to, err := query.Parse(c, q)
	if err != nil {
		return nil, err
	}

	r := explain.Result{To: q.To, From: from, Protocol: to.Protocol.String(), Revision: w.Snapshot.Revision}
	w.Snapshot = c.Ingresses().SingleClassSnapshot(to)
	c = cause.New(w)
	t := &trace{Cluster: c, from: client{Origin: from, cluster: c}, to: to, result: &r, hopResults: map[nodeHop]hopResult{}}
	for _, stage := range stages {
		stage(t)
		if t.err != nil {
			return nil, t.err
		}
	}

	if r.Verdict != explain.Delivered {
		r.Doubt = t.contradiction
	}
	return t, nil
}

// followConnection takes the connection from its start to the backends, or to the place where it fails.
func (t *trace) followConnection() error {
	if t.startAtTraefik() {
		return nil
	}
	if done, err := t.startAtGateway(); done {
		return err
	}

	switch {
	case t.failIfUnclaimed():
		return nil
	case t.to.Ingress != nil && t.to.Ingress.Served && t.to.Ingress.Canary != nil &&
		len(t.Ingresses().ClassesServingHost(t.to)) == 0,
		(t.ProxyService.Name == "" || t.APIOnly) && t.to.URL != nil &&
			(t.to.Ingress != nil ||
				(t.FromManifests && t.from.Kind == explain.FromLAN && t.to.Name != "" && !t.namesService()) ||
				t.RoutePlan("").Explain(t.to.URL.Hostname(), "/", t.to.UsesTLS()).Host != ""):
		t.result.Verdict = explain.Delivered // to the Ingress controller, wherever it runs
		t.followRequest()
		return nil
	case t.to.Service.Name != "":
		return t.followService()
	case t.to.Name != "":
		return t.followName()
	}
	return t.followAddress(t.to.Addr)
}

// applyPolicies gives package policy the Services whose pods are backends, and a means to follow the queries for DNS.
func (t *trace) applyPolicies() {
	services := []*model.Service{t.Snapshot.Service(explain.ParseObjectName(t.result.Service)), t.targetPortService}
	for _, part := range t.backendGroups {
		services = append(services, part.service)
	}

	follow := func(to netip.AddrPort, p model.Protocol) (*explain.Result, error) {
		query := trace{Cluster: t.Cluster, hopResults: map[nodeHop]hopResult{}}
		return query.traceNextConnection(client{Origin: t.result.From, cluster: t.Cluster, indirect: true}, to, p)
	}
	if t.Pods != nil {
		if t.evaluator == nil {
			t.evaluator = policy.NewEvaluator(t.Cluster)
		}
		policy.Apply(t.evaluator, t.result, t.to, services, follow)
	}
}

// describeClient records what a real client would ask for, so that a probe can do the same.
func (t *trace) describeClient() {
	r := t.result
	r.Target = explain.ClientTarget{
		Name:              t.to.Name,
		Port:              t.to.Port,
		URL:               t.to.URL,
		AlternateNodePort: t.alternateNodePort(),
		LastHop:           t.hop,
		IsInstance:        !t.APIOnly,
		IsInCluster:       t.staysInCluster,
		SignInLoop:        t.signInLoop,
		H2C:               t.h2c,
		Forbidden:         t.forbidden,
	}
	if t.to.URL != nil {
		r.Target.RedirectURL, r.Target.IsKnownHost = explain.ResolveRedirect(t.to.URL, t.redirectLocation), t.isKnownHost
		r.Target.TLSRedirectIngress = func() string {
			if e := t.RoutePlan("").Explain(t.to.URL.Hostname(), t.to.URL.EscapedPath(), false); e.RedirectsToHTTPS {
				return e.Rule.Source.String()
			}
			return ""
		}
	}

	if g := t.to.Gateway; g != nil {
		r.Target.GatewayQueryPrefix = "gateway/" + g.Ref.ObjectName.String() + "="
		r.Target.GatewayAddr, _ = netip.ParseAddr(cmp.Or(t.Gateways().Addresses(g)...)) // it may be a host name, or none
	}
	if s := t.Snapshot.Service(t.DNSService); s != nil && r.Lookup != nil && r.Lookup.Resolver != "" {
		r.Target.DNSServers = s.ClusterIPs
	}
}
