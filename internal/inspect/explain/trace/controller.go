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

// requestTo follows a request on if the pod that gets it belongs to an Ingress controller.
func (t *trace) requestTo(p model.Pod) {
	for s := range t.Snapshot.ServicesInNamespace(p.Namespace) {
		if t.APIOnly && t.to.URL != nil && s.Selector != "" && p.Matches(s.Selector) && t.Ingresses().IsProxyService(s) {
			t.followRequest()
			return
		}
	}
}

// noController ends a request at a port where nothing listens, if it is meant for an Ingress that nothing serves. It
// returns false for other connections.
func (t *trace) noController() bool {
	if !t.APIOnly || t.to.URL == nil || t.to.URL.Port() != "" {
		return false
	}
	e := t.RoutePlan("").Explain(t.to.URL.Hostname(), t.to.URL.EscapedPath(), t.to.UsesTLS())
	if e.Rule == nil {
		return false
	}
	why, advice, _ := t.Ingresses().DiagnoseUnclaimed(t.Snapshot.Ingress(e.Rule.Source.ObjectName))
	if why != "" {
		t.r.Refuse(model.ClassUnserved, "nothing serves Ingress %s at this address: %s", e.Rule.Source.ObjectName, why)
		t.r.Advice = append(t.r.Advice, advice...)
	}
	return why != ""
}

// endUnclaimed ends a request for an Ingress that minato does not serve, and no other controller either. It returns
// false for other connections.
func (t *trace) endUnclaimed() bool {
	if t.APIOnly || t.to.Ingress == nil {
		return false
	}
	why, advice, certain := t.Ingresses().DiagnoseUnclaimed(t.to.Ingress)
	if certain {
		t.r.Refuse(model.ClassUnserved, "nothing serves Ingress %s: %s", t.to.Ingress.Name, why)
		t.r.Advice = advice
	}
	return certain
}

// controller checks the way to the controller that has a route. It returns false if the explanation has ended.
func (t *trace) controller(r *table.Rule) bool {
	i := t.Snapshot.Ingress(r.Source.ObjectName)
	if why, advice, certain := t.Ingresses().DiagnoseUnclaimed(i); certain {
		t.r.Refuse(model.ClassUnserved, "nothing serves Ingress %s: %s", i.Name, why)
		t.r.Advice = append(t.r.Advice, advice...)
		t.r.Uncheckedf("whether a controller serves it all the same, without writing its status")
		return false
	} else if why != "" {
		t.r.AddDoubt(model.ClassUnserved.Findingf("Ingress %s may not be served: %s", i.Name, why), advice...)
	}

	t.r.NotChecked.Add(t.Ingresses().UnreadDependencies(i)...)
	if r.Host == "" && strings.HasPrefix(t.IngressClasses[i.Class].Controller, "nginx.org/") {
		t.r.AddDoubt(model.RuleInvalid.Finding("the controller of nginx.org rejects an Ingress with a rule that has no host",
			"add a host to each rule of Ingress "+i.Name.String()))
	}

	if len(i.IgnoredAnnotations) > 0 {
		t.r.AddDoubt(model.SettingIgnored.Findingf("the controller %s is not ingress-nginx, and probably ignores %s",
			t.IngressClasses[i.Class].Controller,
			strings.Join(i.IgnoredAnnotations, ", ")).Fixf("use the annotations of that controller"))
	}

	var front *model.Service
	for s := range t.Snapshot.Services() {
		if t.Ingresses().IsControllerService(s, i) && (front == nil || cause.SharesAddress(s, i)) {
			front = s
		}
	}

	t.doubtAddress(i, front)
	if front != nil && !t.proxies(front) {
		return false
	}
	if t.r.Addr.Port() == 0 {
		t.front = front
		t.hostLeadsTo(i, front)
	}
	return true
}

// proxies records the pods of a controller. It ends the explanation and returns false if none is ready.
func (t *trace) proxies(front *model.Service) (ready bool) {
	for b := range front.AllBackends() {
		ready = ready || (b.Ready && (b.Pod != "" || front.GatewayUID != "")) // the proxies of `minato up` are no pods
		if b.Ready && b.Pod != "" && !slices.Contains(t.r.HTTP.Proxies, b.Pod) {
			t.r.HTTP.Proxies = append(t.r.HTTP.Proxies, b.Pod)
		}
	}

	if !ready {
		who := "the Ingress controller"
		if t.r.Gateway != nil {
			who, t.r.HTTP.Backends, t.parts = t.r.ProxyName(), nil, nil
		}
		t.r.Refuse(model.NoEndpoints, "%s has no ready pod behind Service %s", who, front.Name)
		t.r.SetRootCause(t.DiagnoseNoBackends(front, nil, t.ServiceEndpoints(front, t.r), t.r))
	}
	return ready
}

// hostLeadsTo compares the address of the URL with that of the controller. front may be nil.
func (t *trace) hostLeadsTo(i *model.Ingress, front *model.Service) {
	if t.FromManifests {
		return
	}

	host := t.to.URL.Hostname()
	t.r.Uncheckedf("the way from the client to the Ingress controller: DNS for %s, load balancer and firewalls", host)
	if front != nil && len(front.LoadBalancerAddrs)+len(front.LoadBalancerHosts) == 0 && t.from.Kind == explain.FromLAN {
		p := front.Ports[slices.IndexFunc(front.Ports, func(p model.Port) bool { return p.Port == 80 })]
		pods, _ := t.Pods.SelectedPods(front.Name.Namespace, front.Selector)
		onNodes := func(p model.Pod) bool { return p.HostNetwork || len(p.HostPorts) > 0 }
		external := func(f model.Frontend) bool { return f.Kind == model.ExternalIP }
		if t.to.URL.Port() == "" && !slices.ContainsFunc(pods, onNodes) && !slices.ContainsFunc(front.Frontends, external) {
			t.r.Doubt = "" // this is why the Ingress has no address
			t.r.AddDoubt(model.AddressMissing.Findingf(
				"Service %s of the controller has no load balancer address, so it answers only at "+
					"NodePorts, not at ports 80 and 443", front.Name).
				Fixf("use http://%s:%d, or give that Service an address", host, p.NodePort))
		}
	}

	if t.to.Name == "" || t.ResolveUpstream == nil || t.from.Kind != explain.FromLAN {
		return
	}

	switch addrs, err := t.ResolveUpstream(host); {
	case err != nil:
	case len(addrs) == 0:
		t.r.AddDoubt(model.NameOutside.Findingf("DNS has no address for %s on this machine", host).
			Fixf("point %s at the address of the Ingress, in DNS or in /etc/hosts", host))
	case len(i.Addrs) > 0 && !slices.ContainsFunc(addrs, func(a netip.Addr) bool { return slices.Contains(i.Addrs, a) }):
		t.r.Notef("%s is %s on this machine, but the Ingress has the address %s", host, explain.SummarizeAddrs(addrs),
			explain.SummarizeAddrs(i.Addrs))
	}
}

// rivals names the Ingresses that lose the host and path of a route to an older one.
func (t *trace) rivals(r *table.Rule) {
	for i := range t.Snapshot.Ingresses() {
		for _, rule := range i.Rules {
			at := slices.IndexFunc(rule.Paths, func(p model.IngressPath) bool { return p.Path == r.OriginalPath })
			if i.Name != r.Source.ObjectName && i.Served && i.Canary == nil && rule.Host == r.Host && at >= 0 &&
				i.DedicatedClass == t.class() {
				t.r.Notef("Ingress %s has the same host and path, for %s, but %s comes first: delete one of them",
					i.Name, rule.Paths[at].Backend, r.Source)
			}
		}
	}
}

// notePrefix records the path that the backend gets, and says so if that still has the prefix of the rule.
func (t *trace) notePrefix(r *table.Rule) {
	if path, err := table.ParsePath(t.to.URL.EscapedPath()); err == nil {
		if to, err := r.RewritePath(path); err == nil && to.Escaped != path.Escaped {
			t.r.HTTP.RewrittenPath = to.Escaped
		} else if err == nil && r.Path != "" && r.Path != "/" {
			t.r.NotChecked.Add(model.UncheckedPath.Findingf("whether the backend knows the path %s: it gets the whole path, "+
				"with the prefix", path.Escaped))
		}
	}
}

// noteOtherClasses says where else the host of a request is served than at the address of class.
func (t *trace) noteOtherClasses(class string, found bool) {
	for _, other := range t.Ingresses().ClassesServingHost(t.to) {
		if other == class {
			continue
		}
		name := model.ClassService(other)
		where := "Service " + name.String()
		if s := t.Snapshot.Service(name); s != nil && len(s.LoadBalancerAddrs) > 0 {
			where += " (" + explain.SummarizeAddrs(s.LoadBalancerAddrs) + ")"
		}
		if found {
			t.r.Notef("another class has its own rules for %s, at %s", t.to.URL.Hostname(), where)
		} else {
			t.r.Advise("%s belongs to a class with another address: connect to %s", t.to.URL.Hostname(), where)
		}
	}
}

// doubtAddress is for a view from outside, which does not know the classes of a proxy. It doubts that a request
// reaches an Ingress whose status names another Service than the one that the request has come through.
func (t *trace) doubtAddress(i *model.Ingress, own *model.Service) {
	if t.through != nil && own != nil && cause.SharesAddress(own, i) && !cause.SharesAddress(t.through, i) {
		t.r.AddDoubtWithoutAdvice(
			model.ClassUnserved.Findingf("Ingress %s has the address of Service %s, so its class is probably "+
				"not served behind Service %s", i.Name, own.Name, t.through.Name).
				Fixf("%s", "connect to the address of Service "+own.Name.String()))
	}
}

// class returns the class whose own address the connection has reached; empty for the shared address.
func (t *trace) class() string {
	if t.through == nil {
		return ""
	}
	return t.Snapshot.ClassOfService(t.through.Name)
}
