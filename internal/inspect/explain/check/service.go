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
	lostConflicts map[model.ServiceName][]model.Conflict
}

func newServiceCheck(base *checker) *serviceCheck {
	c := &serviceCheck{checker: base, lostConflicts: map[model.ServiceName][]model.Conflict{}}
	for _, conflict := range c.Snapshot.Conflicts() {
		c.lostConflicts[conflict.Loser] = append(c.lostConflicts[conflict.Loser], conflict)
	}
	return c
}

// checkService checks the annotations, address conflicts, endpoints, ports and load balancer of a Service.
func (c *serviceCheck) checkService(s *model.Service) {
	c.reportAnnotationErrors(explain.ServiceRef(s.Name), metadataAnnotationsField, s.Findings)
	// For a Gateway's own Service, check only the load balancer address. checkGateway covers the rest.
	if s.GatewayUID != "" {
		hasNoTargets := len(s.Shares) == 0 && len(slices.Collect(s.AllBackends())) == 0
		if len(s.LoadBalancerAddrs) > 0 && !c.FromManifests && !hasNoTargets {
			c.checkLoadBalancer(s)
		}
		return
	}

	if s.Type == model.TypeExternalName {
		c.checkExternalName(s)
		return
	}

	for _, conflict := range c.lostConflicts[s.Name] {
		c.addFinding(model.AddressConflict, Broken, "Service", s.Name, "spec.ports", conflict.String())
	}

	if c.HasNodeLocalDNS && s.Name == c.DNSService { // each node answers DNS queries itself
		return
	}
	if !c.checkHasBackends(s) {
		c.checkStandInPolicies(s)
		return
	}

	for i := range s.Ports {
		c.checkPort(s, i)
		c.checkPortPolicies(s, i)
	}

	if s.Type == model.TypeLoadBalancer && !c.FromManifests {
		c.checkLoadBalancer(s)
	}
}

// checkExternalName checks an ExternalName Service. It checks only targets inside the cluster, so that Run sends no DNS
// queries.
func (c *serviceCheck) checkExternalName(s *model.Service) {
	// A target like NAME, NAME.NAMESPACE or NAME.NAMESPACE.svc probably means a Service, but lacks the domain.
	target := strings.TrimSuffix(s.ExternalName, ".")
	labels := strings.Split(strings.TrimSuffix(target, ".svc"), ".")
	intended := model.ServiceName{Namespace: s.Name.Namespace, Name: labels[0]}
	if len(labels) == 2 {
		intended.Namespace = labels[1]
	}

	if len(labels) <= 2 && intended != s.Name && c.Snapshot.Service(intended) != nil {
		c.addFinding(model.AliasBroken, Broken, "Service", s.Name, "spec.externalName",
			fmt.Sprintf("it is an alias of %q, which is looked up without a search path", target),
			"set externalName to "+c.ServiceFQDN(intended))
		return
	}

	_, parseErr := netip.ParseAddr(target)
	// With manifests or limited permissions, the target may be a Service that we cannot see.
	if parseErr != nil && (c.FromManifests || c.VisibleNamespaces != nil) {
		return
	}
	if why, broken := dns.Explain(c.Snapshot, c.Zone, c.ServiceFQDN(s.Name)); broken {
		c.addFinding(model.AliasBroken, Broken, "Service", s.Name, "spec.externalName", why.Text, why.Advice...)
	}
}

// checkHasBackends reports whether a Service has a usable endpoint for any port. If not, it adds a finding, and records
// the reason in noBackendReasons for the Ingresses and routes that use the Service.
func (c *serviceCheck) checkHasBackends(s *model.Service) bool {
	hasEndpoints := false
	for b := range s.AllBackends() {
		hasEndpoints = true
		if b.Ready || (b.CanServe() && !s.Headless) {
			return true
		}
	}

	if s.Selector == "" && c.FromManifests && len(s.Slices) == 0 { // a controller may write its endpoints
		c.addFinding(model.NoEndpoints, Doubtful, "Service", s.Name, "spec.selector",
			"it has no selector, and the files have no endpoints for it",
			"add a selector, or an EndpointSlice with the label kubernetes.io/service-name: "+s.Name.Name)
		return false
	}

	var result explain.Result
	var frontend *model.Frontend
	reason, field := "it has no endpoint", "spec.selector"
	if hasEndpoints {
		reason = "none of its endpoints is ready"
	}
	if len(s.Ports) > 0 && len(c.SelectedPods(s)) > 0 && !hasEndpoints { // blame the targetPort
		frontend = &model.Frontend{PortName: s.Ports[0].Name, Protocol: s.Ports[0].Protocol}
		field = "spec.ports[0].targetPort"
	}

	// DiagnoseNoBackends writes its advice into result.
	rootCause := c.DiagnoseNoBackends(s, frontend, c.ServiceEndpoints(s, &result), &result)
	c.noBackendReasons[s.Name] = reason
	advice := append(result.Advice, s.Findings.Texts()...)
	entry := c.addFinding(model.NoEndpoints, Broken, "Service", s.Name, field, reason, advice...)
	entry.setRootCause(rootCause)
	return false
}

// checkPort checks that a Service port has a ready endpoint, and that its pods listen on the target port.
func (c *serviceCheck) checkPort(s *model.Service, index int) {
	p := s.Ports[index]
	portCheck := cause.PortCheck{Service: s, Protocol: p.Protocol}
	findPod := c.PodLookup(s)
	ready := false
	added := map[string]bool{} // a dual-stack pod has one backend per IP family
	for b := range s.Backends(p.Name, p.Protocol) {
		if !b.CanServe() || b.Addr.Port() == 0 || added[b.Pod] {
			continue
		}
		ready = true
		if pod, ok := findPod(b.Pod); ok {
			added[b.Pod] = true
			portCheck.Add(c.Cluster, pod, b.Addr)
		}
	}

	name := fmt.Sprintf("port %d/%s", p.Port, p.Protocol)
	field := fmt.Sprintf("spec.ports[%d].targetPort", index)
	_, canReadSockets := c.Nodes.CanReadSockets()
	switch {
	case s.Headless && (!ready || len(portCheck.SuspectPods) > 0) && canReadSockets:
		// Not a problem: clients of a headless Service connect to the pods directly, and may use other ports.
	case !ready:
		var r explain.Result
		f := &model.Frontend{PortName: p.Name, Protocol: p.Protocol}
		rootCause := c.DiagnoseNoBackends(s, f, c.ServiceEndpoints(s, &r), &r)
		entry := c.addFinding(model.NoEndpoints, brokenOrDoubtful(!s.Headless), "Service", s.Name, field,
			name+" has no ready endpoint", r.Advice...)
		entry.setRootCause(rootCause)
	case len(portCheck.SuspectPods) > 0 && !portCheck.FirstSuspect.MayBeHealthCheckPort:
		advice := []string{portCheck.Advice()}
		if s.Headless {
			advice = append(advice, "a headless Service does not translate ports, so clients must use the port of the pods")
		}
		severity := brokenOrDoubtful(portCheck.FirstSuspect.RefusalReason != "")
		entry := c.addFinding(portCheck.Code(), severity, "Service", s.Name, field, name+": "+portCheck.Problem(), advice...)
		entry.LacksEvidence = portCheck.MayOnlyLackDeclaration()
	}
}

// checkLoadBalancer reports a LoadBalancer Service that has no address, or an address that clients cannot reach.
func (c *serviceCheck) checkLoadBalancer(s *model.Service) {
	if len(s.LoadBalancerAddrs)+len(s.LoadBalancerHosts) == 0 {
		why, advice := c.LoadBalancers().DiagnosePending(s)
		hasExternalIP := slices.ContainsFunc(s.Frontends, func(f model.Frontend) bool { return f.Kind == model.ExternalIP })
		c.addFinding(model.AddressMissing, brokenOrDoubtful(!hasExternalIP), "Service", s.Name, "spec.type",
			"it has no load balancer address: "+why, advice...)
	}

	for _, addr := range s.LoadBalancerAddrs {
		announcement := c.AnnouncePlan().Lookup(addr)
		if announcement == nil {
			continue
		}

		c.checkAnnouncersReachPods(s, announcement)
		switch {
		case announcement.UsesBGP():
			c.checkBGPAddress(s, announcement)
		case !cause.IsAnnouncedExternally(announcement) && announcement.Reason != announce.NoFrontend:
			if reason, advice, certain := c.LoadBalancers().DiagnoseUnreachable(s, announcement); reason != "" {
				c.addFinding(model.AddressUnreachable, brokenOrDoubtful(certain), "Service", s.Name, "spec.type", reason, advice...)
			}
		}
	}
}

// checkAnnouncersReachPods checks that the nodes that announce an address can reach the pods of Service s.
func (c *serviceCheck) checkAnnouncersReachPods(s *model.Service, a *announce.Announcement) {
	f := a.UnreachableFinding(s)
	if f.Text == "" {
		return
	}
	certain := c.LoadBalancers().IsDSRStateKnown(s)
	c.addFinding(f.Code, brokenOrDoubtful(certain), "Service", s.Name, "spec.externalTrafficPolicy", f.Text, f.Fix)
}

// checkBGPAddress checks an address that is advertised by BGP. It counts as broken only if it is reachable neither
// through BGP nor on the LAN.
func (c *serviceCheck) checkBGPAddress(s *model.Service, a *announce.Announcement) {
	why, advice := c.LoadBalancers().DiagnoseUnadvertised(s, a.Addr, c.LoadBalancers().BGPRouting(a))
	if why != "" {
		certain := !c.LoadBalancers().ReachesLAN(s, a)
		c.addFinding(model.AddressUnreachable, brokenOrDoubtful(certain), "Service", s.Name, "spec.type", why, advice...)
	}

	// If the address also uses layer 2, check that too. A failure there is only Doubtful, as BGP may still work.
	if !a.UsesLayer2() {
		return
	}
	if why, advice, certain := c.LoadBalancers().DiagnoseUnreachable(s, a); certain {
		c.addFinding(model.AddressUnreachable, Doubtful, "Service", s.Name, "spec.type", why, advice...)
	}
}
