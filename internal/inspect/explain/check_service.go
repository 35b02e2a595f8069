package explain

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"minato/internal/dns"
	"minato/internal/loadbalancer/announce"
	"minato/internal/model"
)

// checker collects the findings of Check.
type checker struct {
	*World
	report    Report
	facts     *policyFacts // nil until it is needed
	conflicts map[model.ServiceName][]model.Conflict
	broken    map[model.ServiceName]string // why a Service has no backend at all
	listed    map[string]bool              // the lines of report.NotChecked about Gateways and routes
}

func newChecker(w *World) *checker {
	c := &checker{World: w, report: Report{Findings: []Finding{}}, conflicts: map[model.ServiceName][]model.Conflict{},
		broken: map[model.ServiceName]string{}, listed: map[string]bool{}}
	for _, conflict := range w.Snapshot.Conflicts() {
		c.conflicts[conflict.Loser] = append(c.conflicts[conflict.Loser], conflict)
	}
	return c
}

// found adds a finding. The pointer is valid until the next one is added.
func (c *checker) found(code model.Code, severity Severity, kind string, name model.ObjectName, field, reason string,
	advice ...string) *Finding {
	all := &c.report.Findings
	if severity == Note {
		all = &c.report.Notes
	}
	*all = append(*all, Finding{Code: code, Severity: severity, Kind: kind, Namespace: name.Namespace, Name: name.Name,
		Field: field, Reason: model.FormatText("%s", reason), Advice: advice})
	return &(*all)[len(*all)-1]
}

func (c *checker) service(s *model.Service) {
	if s.GatewayUID != "" { // its Gateway gets the other findings
		closed := len(s.Shares) == 0 && len(slices.Collect(s.AllBackends())) == 0
		if len(s.LoadBalancerAddrs) > 0 && !c.Planned && !closed {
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
	if c.LocalDNS && s.Name == c.DNS || !c.hasBackends(s) { // the nodes answer for DNS themselves
		return
	}
	for i := range s.Ports {
		c.port(s, i)
		c.closedPort(s, i)
	}
	if s.Type == model.TypeLoadBalancer && !c.Planned {
		c.loadBalancer(s)
	}
}

// externalName checks only aliases of names in the cluster, so that Check sends no queries.
func (c *checker) externalName(s *model.Service) {
	target := strings.TrimSuffix(s.ExternalName, ".")
	labels := strings.Split(strings.TrimSuffix(target, ".svc"), ".")
	meant := model.ServiceName{Namespace: s.Name.Namespace, Name: labels[0]}
	if len(labels) == 2 {
		meant.Namespace = labels[1]
	}
	if len(labels) <= 2 && meant != s.Name && c.Snapshot.Service(meant) != nil {
		c.found(model.AliasBroken, Broken, "Service", s.Name, "spec.externalName",
			fmt.Sprintf("it is an alias of %q, which is looked up without a search path", target),
			"set externalName to "+c.nameOf(meant))
		return
	}
	_, notAddr := netip.ParseAddr(target)
	if notAddr != nil && (c.Planned || c.Only != nil) { // the target may be a Service that is not known here
		return
	}
	if why, broken := dns.Explain(c.Snapshot, c.Zone, c.nameOf(s.Name)); broken {
		c.found(model.AliasBroken, Broken, "Service", s.Name, "spec.externalName", why.Text, why.Advice...)
	}
}

// hasBackends reports a Service that has no usable endpoint for any port.
func (c *checker) hasBackends(s *model.Service) bool {
	some := false
	for b := range s.AllBackends() {
		if some = true; b.Ready || b.Serving && !s.Headless {
			return true
		}
	}
	if s.Selector == "" && c.Planned && len(s.Slices) == 0 { // a controller may write its endpoints
		c.found(model.NoEndpoints, Doubtful, "Service", s.Name, "spec.selector", "it has no selector, and the files have "+
			"no endpoints for it",
			"add a selector, or an EndpointSlice with the label kubernetes.io/service-name: "+s.Name.Name)
		return false
	}
	var r Result
	d := diagnosis{World: c.World, s: s, endpoints: c.endpointsOf(s, &r), r: &r}
	reason, field := "it has no endpoint", "spec.selector"
	if some {
		reason = "none of its endpoints is ready"
	}
	if len(s.Ports) > 0 && len(d.selected()) > 0 && !some { // the pods may lack the ports
		d.f = &model.Frontend{PortName: s.Ports[0].Name, Protocol: s.Ports[0].Protocol}
		field = "spec.ports[0].targetPort"
	}
	d.run()
	c.broken[s.Name] = reason
	c.found(model.NoEndpoints, Broken, "Service", s.Name, field, reason, append(r.Advice, s.Findings.Texts()...)...)
	return false
}

func (c *checker) port(s *model.Service, index int) {
	p, field := s.Ports[index], fmt.Sprintf("spec.ports[%d].targetPort", index)
	l, pods, ready := listening{service: s, protocol: p.Protocol}, c.podsOf(s), false
	seen := map[string]bool{} // a pod has a backend for each family
	for b := range s.Backends(p.Name, p.Protocol) {
		if !b.Ready && !b.Serving || b.Addr.Port() == 0 || seen[b.Target] {
			continue
		}
		ready = true
		if pod, ok := pods(b.Target); ok {
			seen[b.Target] = true
			l.add(c.World, pod, b.Addr)
		}
	}
	name := fmt.Sprintf("port %d/%s", p.Port, p.Protocol)
	switch {
	case s.Headless && (!ready || len(l.wrong) > 0) && c.Sockets != nil: // clients may use other ports than these
	case !ready:
		var r Result
		f := &model.Frontend{PortName: p.Name, Protocol: p.Protocol}
		diagnosis{c.World, s, f, c.endpointsOf(s, &r), &r}.run()
		c.found(model.NoEndpoints, severityOf(!s.Headless), "Service", s.Name, field, name+" has no ready endpoint",
			r.Advice...)
	case len(l.wrong) > 0:
		code, advice := model.PortClosed, []string{l.advice()}
		if l.first.undeclared {
			code = model.PortUndeclared
		}
		if s.Headless {
			advice = append(advice, "a headless Service does not translate ports, so clients must use the port of the pods")
		}
		c.found(code, severityOf(l.first.absent != ""), "Service", s.Name, field, name+": "+l.problem(), advice...)
	}
}

func severityOf(certain bool) Severity {
	if certain {
		return Broken
	}
	return Doubtful
}

func (c *checker) loadBalancer(s *model.Service) {
	if len(s.LoadBalancerAddrs)+len(s.LoadBalancerHosts) == 0 {
		why, advice := c.pending(s)
		external := slices.ContainsFunc(s.Frontends, func(f model.Frontend) bool { return f.Kind == model.ExternalIP })
		c.found(model.AddressMissing, severityOf(!external), "Service", s.Name, "spec.type", "it has no load balancer "+
			"address: "+why, advice...)
	}
	for _, a := range s.LoadBalancerAddrs {
		if of := c.announcements().Of(a); of != nil && of.Routed() {
			c.routedBalancer(s, of)
		} else if of != nil && !byOthers(of) && of.Why != announce.Unserved {
			if why, advice, certain := c.unreachable(s, of); why != "" {
				c.found(model.AddressUnreachable, severityOf(certain), "Service", s.Name, "spec.type", why, advice...)
			}
		}
	}
}
