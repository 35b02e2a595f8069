package trace

import (
	"net/netip"
	"slices"
	"strings"

	"minato/internal/inspect/explain"
	"minato/internal/inspect/explain/cause"
	"minato/internal/model"
	"minato/internal/route/table"
)

// followRequestAtPod traces the HTTP request further if the pod that receives it belongs to an Ingress controller.
func (t *trace) followRequestAtPod(p model.Pod) {
	for s := range t.Snapshot.ServicesInNamespace(p.Namespace) {
		if t.APIOnly && t.to.URL != nil && s.Selector != "" && p.Matches(s.Selector) && t.Ingresses().IsProxyService(s) {
			t.followRequest()
			return
		}
	}
}

// failIfNoIngressController handles a request to a port where nothing listens. If the request matches an Ingress that
// no controller serves, it sets the verdict and returns true.
func (t *trace) failIfNoIngressController() bool {
	if !t.APIOnly || t.to.URL == nil || t.to.URL.Port() != "" {
		return false
	}

	match := t.RoutePlan("").Explain(t.to.URL.Hostname(), t.to.URL.EscapedPath(), t.to.UsesTLS())
	if match.Rule == nil {
		return false
	}

	why, advice, _ := t.Ingresses().DiagnoseUnclaimed(t.Snapshot.Ingress(match.Rule.Source.ObjectName))
	if why != "" {
		t.result.Refuse(model.ClassUnserved, "nothing serves Ingress %s at this address: %s",
			match.Rule.Source.ObjectName, why)
		t.result.Advice = append(t.result.Advice, advice...)
	}
	return why != ""
}

// failIfIngressUnclaimed refuses a request for an Ingress that neither minato nor another controller serves. It reports
// whether it has set the verdict.
func (t *trace) failIfIngressUnclaimed() bool {
	if t.APIOnly || t.to.Ingress == nil {
		return false
	}

	why, advice, certain := t.Ingresses().DiagnoseUnclaimed(t.to.Ingress)
	if certain {
		t.result.Refuse(model.ClassUnserved, "nothing serves Ingress %s: %s", t.to.Ingress.Name, why)
		t.result.Advice = advice
	}
	return certain
}

// checkController checks that a controller serves the rule's Ingress, and that the client can reach it. It returns
// false if the request fails before the controller.
func (t *trace) checkController(rule *table.Rule) bool {
	ing := t.Snapshot.Ingress(rule.Source.ObjectName)
	why, advice, certain := t.Ingresses().DiagnoseUnclaimed(ing)
	if certain {
		t.result.Refuse(model.ClassUnserved, "nothing serves Ingress %s: %s", ing.Name, why)
		t.result.Advice = append(t.result.Advice, advice...)
		t.result.Uncheckedf("whether a controller serves it all the same, without writing its status")
		return false
	}
	if why != "" {
		t.result.AddDoubt(model.ClassUnserved.Findingf("Ingress %s may not be served: %s", ing.Name, why), advice...)
	}

	t.result.NotChecked.Add(t.Ingresses().UnreadDependencies(ing)...)
	if rule.Host == "" && strings.HasPrefix(t.IngressClasses[ing.Class].Controller, "nginx.org/") {
		t.result.AddDoubt(model.RuleInvalid.Finding(
			"the controller of nginx.org rejects an Ingress with a rule that has no host",
			"add a host to each rule of Ingress "+ing.Name.String()))
	}

	if len(ing.IgnoredAnnotations) > 0 {
		t.result.AddDoubt(model.SettingIgnored.Findingf("the controller %s is not ingress-nginx, and probably ignores %s",
			t.IngressClasses[ing.Class].Controller,
			strings.Join(ing.IgnoredAnnotations, ", ")).Fixf("use the annotations of that controller"))
	}

	var proxySvc *model.Service
	for s := range t.Snapshot.Services() {
		if t.Ingresses().IsControllerService(s, ing) && (proxySvc == nil || cause.IngressHasServiceAddress(s, ing)) {
			proxySvc = s
		}
	}

	t.checkIngressAddress(ing, proxySvc)
	if proxySvc != nil && !t.recordProxyPods(proxySvc) {
		return false
	}
	// The result has no destination port if the trace skipped the path to the controller. Check that path now.
	if t.result.Addr.Port() == 0 {
		t.controllerService = proxySvc
		t.checkPathToController(ing, proxySvc)
	}
	return true
}

// recordProxyPods adds the ready pods behind a proxy's Service to the result. If no proxy is ready, it refuses the
// connection and returns false.
func (t *trace) recordProxyPods(proxySvc *model.Service) (ready bool) {
	for b := range proxySvc.AllBackends() {
		// The proxies of minato's own Gateways need not run in pods, so a ready endpoint without a pod counts too.
		ready = ready || (b.Ready && (b.Pod != "" || proxySvc.GatewayUID != ""))
		if b.Ready && b.Pod != "" && !slices.Contains(t.result.HTTP.Proxies, b.Pod) {
			t.result.HTTP.Proxies = append(t.result.HTTP.Proxies, b.Pod)
		}
	}

	if !ready {
		proxyName := "the Ingress controller"
		if t.result.Gateway != nil {
			proxyName = t.result.ProxyName()
			t.result.HTTP.Backends = nil
			t.backendGroups = nil
		}
		t.result.Refuse(model.NoEndpoints, "%s has no ready pod behind Service %s", proxyName, proxySvc.Name)
		t.result.SetRootCause(t.DiagnoseNoBackends(proxySvc, nil, t.ServiceEndpoints(proxySvc, t.result), t.result))
	}
	return ready
}

// checkPathToController checks that the controller has an external address, and that the URL's host resolves to the
// address of the Ingress. proxySvc may be nil.
func (t *trace) checkPathToController(ing *model.Ingress, proxySvc *model.Service) {
	if t.FromManifests {
		return
	}

	host := t.to.URL.Hostname()
	t.result.Uncheckedf("the path from the client to the Ingress controller: DNS for %s, load balancer and firewalls",
		host)
	lacksAddress := proxySvc != nil && len(proxySvc.LoadBalancerAddrs)+len(proxySvc.LoadBalancerHosts) == 0
	// A controller without a load balancer address is reachable at ports 80 and 443 only through hostNetwork, a hostPort
	// or an externalIP.
	if lacksAddress && t.from.Kind == explain.FromLAN {
		// The index is valid: IsControllerService accepts only Services that have port 80.
		p := proxySvc.Ports[slices.IndexFunc(proxySvc.Ports, func(p model.Port) bool { return p.Port == 80 })]
		pods, _ := t.Pods.SelectedPods(proxySvc.Name.Namespace, proxySvc.Selector)
		onNodes := func(p model.Pod) bool { return p.HostNetwork || len(p.HostPorts) > 0 }
		external := func(f model.Frontend) bool { return f.Kind == model.ExternalIP }
		if t.to.URL.Port() == "" && !slices.ContainsFunc(pods, onNodes) &&
			!slices.ContainsFunc(proxySvc.Frontends, external) {
			t.result.Doubt = "" // the finding below is more precise than "the Ingress has no address"
			t.result.AddDoubt(model.AddressMissing.Findingf(
				"Service %s of the controller has no load balancer address, so it answers only at "+
					"NodePorts, not at ports 80 and 443", proxySvc.Name).
				Fixf("use http://%s:%d, or give that Service an address", host, p.NodePort))
		}
	}

	// For an external client, compare the host's DNS answer on this machine with the address of the Ingress.
	if t.to.Name == "" || t.ResolveUpstream == nil || t.from.Kind != explain.FromLAN {
		return
	}

	addrs, err := t.ResolveUpstream(host)
	switch {
	case err != nil:
	case len(addrs) == 0:
		t.result.AddDoubt(model.NameOutside.Findingf("DNS has no address for %s on this machine", host).
			Fixf("point %s at the address of the Ingress, in DNS or in /etc/hosts", host))
	case len(ing.Addrs) > 0 && !slices.ContainsFunc(addrs, func(a netip.Addr) bool {
		return slices.Contains(ing.Addrs, a)
	}):
		t.result.Notef("%s is %s on this machine, but the Ingress has the address %s", host, explain.SummarizeAddrs(addrs),
			explain.SummarizeAddrs(ing.Addrs))
	}
}

// noteConflictingIngresses adds a note for each other Ingress that has the same host and path as the winning rule.
func (t *trace) noteConflictingIngresses(winner *table.Rule) {
	for ing := range t.Snapshot.Ingresses() {
		for _, rule := range ing.Rules {
			i := slices.IndexFunc(rule.Paths, func(p model.IngressPath) bool { return p.Path == winner.OriginalPath })
			competes := ing.Name != winner.Source.ObjectName && ing.Served && ing.Canary == nil
			if competes && rule.Host == winner.Host && i >= 0 && ing.DedicatedClass == t.reachedIngressClass() {
				t.result.Notef("Ingress %s has the same host and path, for %s, but %s comes first: delete one of them",
					ing.Name, rule.Paths[i].Backend, winner.Source)
			}
		}
	}
}

// recordBackendPath records the path that the backend receives if the rule rewrites it. Otherwise it warns that the
// path still includes the rule's prefix.
func (t *trace) recordBackendPath(rule *table.Rule) {
	path, err := table.ParsePath(t.to.URL.EscapedPath())
	if err != nil {
		return
	}
	rewritten, err := rule.RewritePath(path)
	if err != nil {
		return
	}

	if rewritten.Escaped != path.Escaped {
		t.result.HTTP.RewrittenPath = rewritten.Escaped
	} else if rule.Path != "" && rule.Path != "/" {
		t.result.NotChecked.Add(
			model.UncheckedPath.Findingf("whether the backend knows the path %s: it gets the whole path, "+
				"with the prefix", path.Escaped))
	}
}

// noteOtherIngressClasses tells the user about other IngressClasses that have rules for the request's host, at another
// address. class is the IngressClass that the request has reached. If that class has no rules for the host (hostServed
// is false), the user is advised to connect to the other address.
func (t *trace) noteOtherIngressClasses(class string, hostServed bool) {
	for _, other := range t.Ingresses().ClassesServingHost(t.to) {
		if other == class {
			continue
		}

		name := model.ClassService(other)
		where := "Service " + name.String()
		if s := t.Snapshot.Service(name); s != nil && len(s.LoadBalancerAddrs) > 0 {
			where += " (" + explain.SummarizeAddrs(s.LoadBalancerAddrs) + ")"
		}

		if hostServed {
			t.result.Notef("another class has its own rules for %s, at %s", t.to.URL.Hostname(), where)
		} else {
			t.result.Advise("%s belongs to a class with another address: connect to %s", t.to.URL.Hostname(), where)
		}
	}
}

// checkIngressAddress adds a doubt if the request seems to have reached the wrong Ingress controller: the status of the
// Ingress has the address of proxySvc, but the request came through another Service. Only this address shows which
// controller serves the Ingress.
func (t *trace) checkIngressAddress(ing *model.Ingress, proxySvc *model.Service) {
	if t.reachedProxyService == nil || proxySvc == nil {
		return
	}

	if cause.IngressHasServiceAddress(proxySvc, ing) && !cause.IngressHasServiceAddress(t.reachedProxyService, ing) {
		t.result.AddDoubtWithoutAdvice(
			model.ClassUnserved.Findingf("Ingress %s has the address of Service %s, so its class is probably "+
				"not served behind Service %s", ing.Name, proxySvc.Name, t.reachedProxyService.Name).
				Fixf("%s", "connect to the address of Service "+proxySvc.Name.String()))
	}
}

// reachedIngressClass returns the IngressClass whose own address the connection has reached. It returns "" for the
// address that all other classes share.
func (t *trace) reachedIngressClass() string {
	if t.reachedProxyService == nil {
		return ""
	}
	return t.Snapshot.ClassOfService(t.reachedProxyService.Name)
}
