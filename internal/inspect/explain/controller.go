package explain

import (
	"cmp"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"

	"minato/internal/dns"
	"minato/internal/model"
	"minato/internal/route/table"
)

// The methods in this file are about the Ingress controller, which on other clusters is not minato.

// unclaimed says why no controller seems to serve an Ingress; empty if one does. A controller writes its address into
// the status, but some do so only with a flag.
func (w *World) unclaimed(i *model.Ingress) (why string, advice []string, certain bool) {
	if w.Planned || len(i.Addrs)+len(i.Hostnames) > 0 || !w.Foreign && i.Served {
		return "", nil, false
	}
	if !w.Foreign {
		return fmt.Sprintf("minato does not serve its class %q, and no other controller has given it an address", i.Class),
			i.Findings.Texts(), true
	}
	if w.Warnings != nil {
		advice = w.Warnings("Ingress", i.Name)
	}
	names := strings.Join(slices.Sorted(maps.Keys(w.Classes)), " or ")
	class, exists := w.Classes[i.Class]
	byDefault := false
	for _, c := range w.Classes {
		byDefault = byDefault || c.Default
	}
	switch {
	case w.Classes == nil || len(advice) > 0 && (exists || w.Front.Name == ""): // minato warns of missing classes too
		return "no controller has given it an address", advice, false
	case len(w.Classes) == 0:
		return "the cluster has no IngressClass, and no controller has given it an address",
			[]string{"install an Ingress controller: Kubernetes has none of its own"}, true
	case i.Class == "" && !byDefault:
		return "it has no class, no IngressClass is the default, and no controller has given it an address",
			[]string{"set spec.ingressClassName to " + names}, true
	case i.Class != "" && !exists:
		return fmt.Sprintf("there is no IngressClass %q, and no controller has given it an address", i.Class),
			[]string{"set spec.ingressClassName to " + names}, true
	}
	return "no controller has given it an address", []string{fmt.Sprintf("check that the controller %s runs, and that "+
		"its own Service has an address", cmp.Or(class.Controller, "of the default class"))}, false
}

// ofOneClass returns the snapshot with the Ingresses of the controller that a URL leads to. Each controller of another
// cluster knows only its own, and one that has written an address is more likely to be meant.
func (w *World) ofOneClass(to destination) *model.Snapshot {
	if !w.Foreign || to.url == nil {
		return w.Snapshot
	}
	meant := to.ingress
	hasHost := func(r model.IngressRule) bool { return r.Host == to.url.Hostname() }
	for i := range w.Snapshot.Ingresses() {
		if meant == nil && len(i.Addrs)+len(i.Hostnames) > 0 && slices.ContainsFunc(i.Rules, hasHost) {
			meant = i
		}
	}
	if meant == nil || meant.Class == "" {
		return w.Snapshot
	}
	s := w.Snapshot.With(func(e *model.Edit) {
		for i := range w.Snapshot.Ingresses() {
			// With an address, it may be for another path at a controller of its own.
			served := to.ingress == nil && len(i.Addrs)+len(i.Hostnames) > 0
			if i.Class != meant.Class && i.Class != "" && !served {
				e.DeleteIngress(i.Name)
			}
		}
	})
	s.Revision = w.Snapshot.Revision
	return s
}

// missingBackend advises on a Service that an Ingress names, and that does not exist.
func (w *World) missingBackend(name model.ServiceName) (advice []string) {
	for namespace := range w.Snapshot.Namespaces() {
		if w.Snapshot.Service(model.ServiceName{Namespace: namespace, Name: name.Name}) != nil {
			return []string{fmt.Sprintf("Service %s is in namespace %s, but an Ingress can use only Services of its own "+
				"namespace: move the Ingress", name.Name, namespace)}
		}
	}
	for s := range w.Snapshot.ServicesIn(name.Namespace) {
		if dns.Similar(s.Name.Name, name.Name) {
			return []string{fmt.Sprintf("did you mean Service %s?", s.Name.Name)}
		}
	}
	return nil
}

// controllerLabels are parts of the selectors with which well-known controllers are installed, by a part of
// spec.controller.
var controllerLabels = map[string]string{"ingress-nginx": "=ingress-nginx", "nginx.org": "=nginx-ingress",
	"traefik": "=traefik", "haproxy": "haproxy", "minato": "=minato-ingress"}

// fronts reports whether a Service is the one in front of the controller of an Ingress.
func (w *World) fronts(s *model.Service, i *model.Ingress) bool {
	web := func(p model.Port) bool { return p.Port == 80 }
	if s.Selector == "" || !slices.ContainsFunc(s.Ports, web) {
		return false
	}
	for part, label := range controllerLabels {
		if strings.Contains(w.Classes[i.Class].Controller, part) && s.Type != model.TypeClusterIP &&
			strings.Contains(s.Selector, label) {
			return true
		}
	}
	return sharesAddress(s, i)
}

func sharesAddress(s *model.Service, i *model.Ingress) bool {
	return slices.ContainsFunc(s.LoadBalancerAddrs, func(a netip.Addr) bool { return slices.Contains(i.Addrs, a) }) ||
		slices.ContainsFunc(s.LoadBalancerHosts, func(h string) bool { return slices.Contains(i.Hostnames, h) })
}

// isFront reports whether the requests that a Service gets are routed by Ingresses.
func (w *World) isFront(s *model.Service) bool {
	if s.Name == w.Front || w.Snapshot.ClassBehind(s.Name) != "" {
		return true
	}
	for i := range w.Snapshot.Ingresses() {
		if w.Foreign && w.fronts(s, i) {
			return true
		}
	}
	return false
}

// requestTo follows a request on if the pod that gets it belongs to an Ingress controller.
func (t *trace) requestTo(p model.Pod) {
	for s := range t.Snapshot.ServicesIn(p.Namespace) {
		if t.Foreign && t.to.url != nil && s.Selector != "" && p.Matches(s.Selector) && t.isFront(s) {
			t.followRequest()
			return
		}
	}
}

// noController ends a request at a port where nothing listens, if it is meant for an Ingress that nothing serves. It
// returns false for other connections.
func (t *trace) noController() bool {
	if !t.Foreign || t.to.url == nil || t.to.url.Port() != "" {
		return false
	}
	e := t.routes("").Explain(t.to.url.Hostname(), t.to.url.EscapedPath(), t.to.tls())
	if e.Rule == nil {
		return false
	}
	why, advice, _ := t.unclaimed(t.Snapshot.Ingress(e.Rule.Source.ObjectName))
	if why != "" {
		t.r.end(Refused, "nothing serves Ingress %s at this address: %s", e.Rule.Source.ObjectName, why)
		t.r.Advice = append(t.r.Advice, advice...)
	}
	return why != ""
}

// endUnclaimed ends a request for an Ingress that minato does not serve, and no other controller either. It returns
// false for other connections.
func (t *trace) endUnclaimed() bool {
	if t.Foreign || t.to.ingress == nil {
		return false
	}
	why, advice, certain := t.unclaimed(t.to.ingress)
	if certain {
		t.r.end(Refused, "nothing serves Ingress %s: %s", t.to.ingress.Name, why)
		t.r.Advice = advice
	}
	return certain
}

// unreadFor lists the objects that an Ingress needs, and that a view from outside has not read.
func (w *World) unreadFor(i *model.Ingress) (all model.Findings) {
	a := cmp.Or(i.Policy.Access, new(model.Access))
	if w.Foreign && (len(i.Policy.TLS.Secrets()) > 0 || a.Basic != nil ||
		a.External != nil && a.External.HeaderMap.Name != "") {
		all.Add(model.UncheckedObject.Findingf("the Secrets and ConfigMaps with which annotations protect Ingresses: " +
			"with an invalid one, all requests are refused"))
	}
	for _, f := range i.Findings {
		if f.Code == model.UncheckedObject {
			all.Add(f)
		}
	}
	if _, known := w.Classes[i.Class]; w.Planned && !known && i.Adopted && i.Class != "" {
		all.Add(model.UncheckedObject.Findingf("whether a controller serves class %q, which is not in the files", i.Class))
	}
	return all
}

// controller checks the way to the controller that has a route. It returns false if the explanation has ended.
func (t *trace) controller(r *table.Rule) bool {
	i := t.Snapshot.Ingress(r.Source.ObjectName)
	if why, advice, certain := t.unclaimed(i); certain {
		t.r.end(Refused, "nothing serves Ingress %s: %s", i.Name, why)
		t.r.Advice = append(t.r.Advice, advice...)
		t.r.uncheckedf("whether a controller serves it all the same, without writing its status")
		return false
	} else if why != "" {
		t.r.Doubt = fmt.Sprintf("Ingress %s may not be served: %s", i.Name, why)
		t.r.Advice = append(t.r.Advice, advice...)
	}
	t.r.NotChecked.Add(t.unreadFor(i)...)
	if r.Host == "" && strings.HasPrefix(t.Classes[i.Class].Controller, "nginx.org/") {
		t.r.Doubt = cmp.Or(t.r.Doubt, "the controller of nginx.org rejects an Ingress with a rule that has no host")
		t.r.advise("add a host to each rule of Ingress %s", i.Name)
	}
	if len(i.Ignored) > 0 {
		t.r.Doubt = cmp.Or(t.r.Doubt, fmt.Sprintf("the controller %s is not ingress-nginx, and probably ignores %s",
			t.Classes[i.Class].Controller, strings.Join(i.Ignored, ", ")))
		t.r.advise("use the annotations of that controller")
	}
	var front *model.Service
	for s := range t.Snapshot.Services() {
		if t.fronts(s, i) && (front == nil || sharesAddress(s, i)) {
			front = s
		}
	}
	if t.doubtAddress(i, front); front != nil && !t.proxies(front) {
		return false
	}
	if t.r.Addr.Port() == 0 {
		t.hostLeadsTo(i, front)
	}
	return true
}

// proxies records the pods of a controller. It ends the explanation and returns false if none is ready.
func (t *trace) proxies(front *model.Service) (ready bool) {
	for b := range front.AllBackends() {
		ready = ready || b.Ready && (b.Target != "" || front.GatewayUID != "") // the proxies of `minato up` are no pods
		if b.Ready && b.Target != "" && !slices.Contains(t.r.HTTP.Proxies, b.Target) {
			t.r.HTTP.Proxies = append(t.r.HTTP.Proxies, b.Target)
		}
	}
	if !ready {
		who := "the Ingress controller"
		if t.r.Gateway != nil {
			who, t.r.HTTP.Backends, t.parts = t.r.Proxy(), nil, nil
		}
		t.r.end(Refused, "%s has no ready pod behind Service %s", who, front.Name)
		diagnosis{t.World, front, nil, t.endpointsOf(front, t.r), t.r}.run()
	}
	return ready
}

// hostLeadsTo compares the address of the URL with that of the controller. front may be nil.
func (t *trace) hostLeadsTo(i *model.Ingress, front *model.Service) {
	if t.Planned {
		return
	}
	host := t.to.url.Hostname()
	t.r.uncheckedf("the way from the client to the Ingress controller: DNS for %s, load balancer and firewalls", host)
	if front != nil && len(front.LoadBalancerAddrs)+len(front.LoadBalancerHosts) == 0 && t.from.Kind == fromLAN {
		p := front.Ports[slices.IndexFunc(front.Ports, func(p model.Port) bool { return p.Port == 80 })]
		pods, _ := t.Pods.Selected(front.Name.Namespace, front.Selector)
		onNodes := func(p model.Pod) bool { return p.HostNetwork || len(p.HostPorts) > 0 }
		external := func(f model.Frontend) bool { return f.Kind == model.ExternalIP }
		if t.to.url.Port() == "" && !slices.ContainsFunc(pods, onNodes) && !slices.ContainsFunc(front.Frontends, external) {
			t.r.Doubt = fmt.Sprintf("Service %s of the controller has no load balancer address, so it answers only at "+
				"NodePorts, not at ports 80 and 443", front.Name)
			t.r.advise("use http://%s:%d, or give that Service an address", host, p.NodePort)
		}
	}
	if t.to.name == "" || t.Resolve == nil || t.from.Kind != fromLAN {
		return
	}
	switch addrs, err := t.Resolve(host); {
	case err != nil:
	case len(addrs) == 0:
		t.r.Doubt = cmp.Or(t.r.Doubt, fmt.Sprintf("DNS has no address for %s on this machine", host))
		t.r.advise("point %s at the address of the Ingress, in DNS or in /etc/hosts", host)
	case len(i.Addrs) > 0 && !slices.ContainsFunc(addrs, func(a netip.Addr) bool { return slices.Contains(i.Addrs, a) }):
		t.r.notef("%s is %s on this machine, but the Ingress has the address %s", host, few(addrs), few(i.Addrs))
	}
}

// rivals names the Ingresses that lose the host and path of a route to an older one.
func (t *trace) rivals(r *table.Rule) {
	for i := range t.Snapshot.Ingresses() {
		for _, rule := range i.Rules {
			at := slices.IndexFunc(rule.Paths, func(p model.IngressPath) bool { return p.Path == r.Written })
			if i.Name != r.Source.ObjectName && i.Served && i.Canary == nil && rule.Host == r.Host && at >= 0 &&
				i.OwnAddress == t.class() {
				t.r.notef("Ingress %s has the same host and path, for %s, but %s comes first: delete one of them",
					i.Name, rule.Paths[at].Backend, r.Source)
			}
		}
	}
}

// backendHints says what a backend could dislike about the requests of a route.
func (t *trace) backendHints(r *table.Rule, s *model.Service) {
	i := slices.IndexFunc(s.Ports, func(p model.Port) bool {
		return p.Port == r.Pool().Port || r.Pool().PortName != "" && p.Name == r.Pool().PortName
	})
	if i >= 0 && !r.Passthrough && !r.Policy.Upstream.Protocol.TLS() && t.r.Doubt == "" {
		if p := s.Ports[i]; p.Port == 443 && number(p.TargetPort) != 80 || p.Port == 8443 || p.Name == "https" {
			t.r.Doubt = fmt.Sprintf("port %d of Service %s seems to expect TLS, and ingress-nginx or minato send plain HTTP",
				p.Port, s.Name)
			t.r.advise("if so, add the annotation nginx.ingress.kubernetes.io/backend-protocol: HTTPS")
		}
	}
	if path, err := table.ParsePath(t.to.url.EscapedPath()); err == nil && r.Path != "" && r.Path != "/" {
		if to, err := r.RewritePath(path); err == nil && to.Escaped == path.Escaped {
			t.r.NotChecked.Add(model.UncheckedPath.Findingf("whether the backend knows the path %s: it gets the whole path, "+
				"with the prefix", path.Escaped))
		}
	}
}
