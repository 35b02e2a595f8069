package check

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"minato/internal/dns"
	"minato/internal/inspect/explain"
	"minato/internal/inspect/explain/cause"
	"minato/internal/loadbalancer/announce"
	"minato/internal/model"
)

// serviceCheck checks Services.
type serviceCheck struct {
	*checker
	conflicts map[model.ServiceName][]model.Conflict
}

func newServiceCheck(all *checker) *serviceCheck {
	c := &serviceCheck{checker: all, conflicts: map[model.ServiceName][]model.Conflict{}}
	for _, conflict := range c.Snapshot.Conflicts() {
		c.conflicts[conflict.Loser] = append(c.conflicts[conflict.Loser], conflict)
	}
	return c
}

func (c *serviceCheck) service(s *model.Service) {
	c.annotations(explain.ServiceRef(s.Name), ownAnnotations, s.Findings)
	if s.GatewayUID != "" { // its Gateway gets the other findings
		closed := len(s.Shares) == 0 && len(slices.Collect(s.AllBackends())) == 0
		if len(s.LoadBalancerAddrs) > 0 && !c.FromManifests && !closed {
			c.loadBalancer(s)
		}
		return
	}

	if s.Type == model.TypeExternalName {
		c.externalName(s)
		return
	}

	for _, conflict := range c.conflicts[s.Name] {
		c.found(model.AddressConflict, Broken, "Service", s.Name, "spec.ports", conflict.String())
	}

	if (c.LocalDNS && s.Name == c.DNSService) || !c.hasBackends(s) { // the nodes answer for DNS themselves
		return
	}

	for i := range s.Ports {
		c.port(s, i)
		c.closedPort(s, i)
	}

	if s.Type == model.TypeLoadBalancer && !c.FromManifests {
		c.loadBalancer(s)
	}
}

// externalName checks only aliases of names in the cluster, so that Run sends no queries.
func (c *serviceCheck) externalName(s *model.Service) {
	target := strings.TrimSuffix(s.ExternalName, ".")
	labels := strings.Split(strings.TrimSuffix(target, ".svc"), ".")
	meant := model.ServiceName{Namespace: s.Name.Namespace, Name: labels[0]}
	if len(labels) == 2 {
		meant.Namespace = labels[1]
	}

	if len(labels) <= 2 && meant != s.Name && c.Snapshot.Service(meant) != nil {
		c.found(model.AliasBroken, Broken, "Service", s.Name, "spec.externalName",
			fmt.Sprintf("it is an alias of %q, which is looked up without a search path", target),
			"set externalName to "+c.ServiceFQDN(meant))
		return
	}

	_, notAddr := netip.ParseAddr(target)
	// the target may be a Service that is not known here
	if notAddr != nil && (c.FromManifests || c.VisibleNamespaces != nil) {
		return
	}
	if why, broken := dns.Explain(c.Snapshot, c.Zone, c.ServiceFQDN(s.Name)); broken {
		c.found(model.AliasBroken, Broken, "Service", s.Name, "spec.externalName", why.Text, why.Advice...)
	}
}

// hasBackends reports a Service that has no usable endpoint for any port.
func (c *serviceCheck) hasBackends(s *model.Service) bool {
	some := false
	for b := range s.AllBackends() {
		some = true
		if b.Ready || (b.Serving && !s.Headless) {
			return true
		}
	}

	if s.Selector == "" && c.FromManifests && len(s.Slices) == 0 { // a controller may write its endpoints
		c.found(model.NoEndpoints, Doubtful, "Service", s.Name, "spec.selector", "it has no selector, and the files have "+
			"no endpoints for it",
			"add a selector, or an EndpointSlice with the label kubernetes.io/service-name: "+s.Name.Name)
		return false
	}

	var r explain.Result
	var f *model.Frontend
	reason, field := "it has no endpoint", "spec.selector"
	if some {
		reason = "none of its endpoints is ready"
	}
	if len(s.Ports) > 0 && len(c.SelectedPods(s)) > 0 && !some { // the pods may lack the ports
		f = &model.Frontend{PortName: s.Ports[0].Name, Protocol: s.Ports[0].Protocol}
		field = "spec.ports[0].targetPort"
	}

	c.DiagnoseNoBackends(s, f, c.ServiceEndpoints(s, &r), &r)
	c.broken[s.Name] = reason
	c.found(model.NoEndpoints, Broken, "Service", s.Name, field, reason, append(r.Advice, s.Findings.Texts()...)...)
	return false
}

func (c *serviceCheck) port(s *model.Service, index int) {
	p, field := s.Ports[index], fmt.Sprintf("spec.ports[%d].targetPort", index)
	l, pods, ready := cause.PortCheck{Service: s, Protocol: p.Protocol}, c.PodLookup(s), false
	added := map[string]bool{} // a pod has a backend for each family
	for b := range s.Backends(p.Name, p.Protocol) {
		if (!b.Ready && !b.Serving) || b.Addr.Port() == 0 || added[b.Pod] {
			continue
		}
		ready = true
		if pod, ok := pods(b.Pod); ok {
			added[b.Pod] = true
			l.Add(c.Cluster, pod, b.Addr)
		}
	}

	name := fmt.Sprintf("port %d/%s", p.Port, p.Protocol)
	switch _, seen := c.Nodes.CanReadSockets(); {
	case s.Headless && (!ready || len(l.SuspectPods) > 0) && seen: // clients may use other ports than these
	case !ready:
		var r explain.Result
		f := &model.Frontend{PortName: p.Name, Protocol: p.Protocol}
		c.DiagnoseNoBackends(s, f, c.ServiceEndpoints(s, &r), &r)
		c.found(model.NoEndpoints, severityOf(!s.Headless), "Service", s.Name, field, name+" has no ready endpoint",
			r.Advice...)
	case len(l.SuspectPods) > 0 && !l.FirstSuspect.WeakDoubt:
		advice := []string{l.Advice()}
		if s.Headless {
			advice = append(advice, "a headless Service does not translate ports, so clients must use the port of the pods")
		}
		c.found(l.Code(), severityOf(l.FirstSuspect.RefusalReason != ""), "Service", s.Name,
			field, name+": "+l.Problem(), advice...)
	}
}

func (c *serviceCheck) loadBalancer(s *model.Service) {
	if len(s.LoadBalancerAddrs)+len(s.LoadBalancerHosts) == 0 {
		why, advice := c.LoadBalancers().DiagnosePending(s)
		external := slices.ContainsFunc(s.Frontends, func(f model.Frontend) bool { return f.Kind == model.ExternalIP })
		c.found(model.AddressMissing, severityOf(!external), "Service", s.Name, "spec.type", "it has no load balancer "+
			"address: "+why, advice...)
	}

	for _, a := range s.LoadBalancerAddrs {
		of := c.AnnouncePlan().Lookup(a)
		if of != nil {
			c.sharedAddress(s, of)
		}
		if of != nil && of.UsesBGP() {
			c.routedBalancer(s, of)
		} else if of != nil && !cause.IsAnnouncedExternally(of) && of.Reason != announce.NoFrontend {
			if why, advice, certain := c.LoadBalancers().DiagnoseUnreachable(s, of); why != "" {
				c.found(model.AddressUnreachable, severityOf(certain), "Service", s.Name, "spec.type", why, advice...)
			}
		}
	}
}

// sharedAddress checks that the nodes at which an address is announced lead to the pods of a Service.
func (c *serviceCheck) sharedAddress(s *model.Service, a *announce.Announcement) {
	f := a.UnreachableFinding(s)
	if f.Text == "" {
		return
	}
	certain := c.LoadBalancers().IsDSRStateKnown(s)
	c.found(f.Code, severityOf(certain), "Service", s.Name, "spec.externalTrafficPolicy", f.Text, f.Fix)
}

// routedBalancer checks an address with routes. It is broken only if neither BGP nor the LAN leads to it.
func (c *serviceCheck) routedBalancer(s *model.Service, a *announce.Announcement) {
	why, advice := c.LoadBalancers().DiagnoseUnadvertised(s, a.Addr, c.LoadBalancers().BGPRouting(a))
	if why != "" {
		c.found(model.AddressUnreachable, severityOf(!c.LoadBalancers().ReachesLAN(s, a)),
			"Service", s.Name, "spec.type", why,
			advice...)
	}
	if !a.UsesLayer2() {
		return
	}
	if why, advice, certain := c.LoadBalancers().DiagnoseUnreachable(s, a); certain {
		c.found(model.AddressUnreachable, Doubtful, "Service", s.Name, "spec.type", why, advice...)
	}
}
