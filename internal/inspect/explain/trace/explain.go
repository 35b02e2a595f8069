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
	func(t *trace) { t.err = t.follow() },
	(*trace).noteOtherRoutes,
	(*trace).missingRoute,
	(*trace).applyPolicies,
	(*trace).checkPrograms,
	(*trace).reportedFailures,
	func(t *trace) { network{t.Cluster, t.r, t.kernelAsked}.doubt() },
	(*trace).describeClient,
	(*trace).detour,
}

// Explain answers q. An error always wraps explain.ErrInvalidQuery and asks the user to correct the question. Every
// other outcome is a Result.
func Explain(w explain.World, q explain.Query) (explain.Result, error) {
	r, err := answer(w, q)
	checkFix(w, q, r.NetworkPolicies)
	return r, err
}

func answer(w explain.World, q explain.Query) (explain.Result, error) {
	t, err := run(w, q)
	if err != nil {
		return explain.Result{}, err
	}
	t.followRedirects(w, q)
	t.conclude()
	t.offerDirect()
	return *t.r, nil
}

// run takes one connection through all stages.
func run(w explain.World, q explain.Query) (*trace, error) {
	c := cause.New(w)
	from, to, err := query.Parse(c, q)
	if err != nil {
		return nil, err
	}

	r := explain.Result{To: q.To, From: from, Protocol: to.Protocol.String(), Revision: w.Snapshot.Revision}
	w.Snapshot = c.Ingresses().SingleClassSnapshot(to)
	c = cause.New(w)
	t := &trace{Cluster: c, from: client{Origin: from, world: c}, to: to, r: &r, followed: map[hop]outcome{}}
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

// follow takes the connection from its start to the backends, or to the place where it fails.
func (t *trace) follow() error {
	if t.toTraefik() {
		return nil
	}
	if done, err := t.toGateway(); done {
		return err
	}

	switch {
	case t.endUnclaimed():
		return nil
	case t.to.Ingress != nil && t.to.Ingress.Served && t.to.Ingress.Canary != nil &&
		len(t.Ingresses().ClassesServingHost(t.to)) == 0,
		(t.ProxyService.Name == "" || t.APIOnly) && t.to.URL != nil &&
			(t.to.Ingress != nil ||
				(t.FromManifests && t.from.Kind == explain.FromLAN && t.to.Name != "" && !t.ofServiceOnly()) ||
				t.RoutePlan("").Explain(t.to.URL.Hostname(), "/", t.to.UsesTLS()).Host != ""):
		t.r.Verdict = explain.Delivered // to the Ingress controller, wherever it runs
		t.followRequest()
		return nil
	case t.to.Service.Name != "":
		return t.service()
	case t.to.Name != "":
		return t.name()
	}
	return t.address(t.to.Addr)
}

// applyPolicies gives package policy the Services whose pods are backends, and a means to follow the queries for DNS.
func (t *trace) applyPolicies() {
	services := []*model.Service{t.Snapshot.Service(explain.ParseObjectName(t.r.Service)), t.translating}
	for _, part := range t.parts {
		services = append(services, part.service)
	}

	follow := func(to netip.AddrPort, p model.Protocol) (*explain.Result, error) {
		query := trace{Cluster: t.Cluster, followed: map[hop]outcome{}}
		return query.next(client{Origin: t.r.From, world: t.Cluster, indirect: true}, to, p)
	}
	if t.Pods != nil {
		if t.facts == nil {
			t.facts = policy.NewEvaluator(t.Cluster)
		}
		policy.Apply(t.facts, t.r, t.to, services, follow)
	}
}

// describeClient records what a real client would ask for, so that a probe can do the same.
func (t *trace) describeClient() {
	r := t.r
	r.Target = explain.ClientTarget{
		Name:              t.to.Name,
		Port:              t.to.Port,
		URL:               t.to.URL,
		AlternateNodePort: t.shortcut(),
		LastHop:           t.hop,
		IsInstance:        !t.APIOnly,
		IsInCluster:       t.staysInside,
		SignInLoop:        t.signInLoop,
		H2C:               t.h2c,
		Forbidden:         t.forbidden,
	}
	if t.to.URL != nil {
		r.Target.RedirectURL, r.Target.IsKnownHost = explain.ResolveRedirect(t.to.URL, t.location), t.knows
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
