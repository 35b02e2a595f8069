package cause

import (
	"cmp"
	"fmt"
	"maps"
	"net/netip"
	"net/url"
	"slices"
	"strconv"
	"strings"

	"minato/internal/inspect/explain"
	"minato/internal/model"
	"minato/internal/route"
	"minato/internal/route/table"
	"minato/internal/text/typo"
)

// Ingresses diagnoses Ingresses: which controller serves one, and what is missing from it. The controller is not
// necessarily minato.
type Ingresses struct{ *Cluster }

// Ingresses returns the diagnostics for Ingresses.
func (c *Cluster) Ingresses() Ingresses { return Ingresses{c} }

// UseAnnotationPort is the port name that tells the AWS Load Balancer Controller to read the backend from an annotation
// instead of a Service.
const UseAnnotationPort = "use-annotation"

// DiagnoseUnclaimed explains why no controller seems to serve an Ingress. The reason is empty if one does. certain is
// false if the only evidence is a missing address in the status, because some controllers write the address only when a
// flag is set.
func (in Ingresses) DiagnoseUnclaimed(ing *model.Ingress) (reason string, advice []string, certain bool) {
	if in.FromManifests || len(ing.Addrs)+len(ing.Hostnames) > 0 || (!in.APIOnly && ing.Served) {
		return "", nil, false
	}
	if !in.APIOnly {
		return fmt.Sprintf("minato does not serve its class %q, and no other controller has given it an address", ing.Class),
			ing.Findings.Texts(), true
	}

	advice = in.Workloads.WarningEvents("Ingress", ing.Name)
	classNames := strings.Join(slices.Sorted(maps.Keys(in.IngressClasses)), " or ")
	class, classExists := in.IngressClasses[ing.Class]
	hasDefaultClass := false
	for _, c := range in.IngressClasses {
		hasDefaultClass = hasDefaultClass || c.Default
	}

	switch {
	// If a controller has recorded warning Events for the Ingress, show those. The exception is a missing class in a
	// cluster with minato: the Events may then be minato's own, and the cases below say more.
	case in.IngressClasses == nil || (len(advice) > 0 && (classExists || in.ProxyService.Name == "")):
		return "no controller has given it an address", advice, false
	case len(in.IngressClasses) == 0:
		return "the cluster has no IngressClass, and no controller has given it an address",
			[]string{"install an Ingress controller: Kubernetes has none of its own"}, true
	case ing.Class == "" && !hasDefaultClass:
		return "it has no class, no IngressClass is the default, and no controller has given it an address",
			[]string{"set spec.ingressClassName to " + classNames}, true
	case ing.Class == "": // not certain, because some controllers serve Ingresses without a class
		return "it has no class, and no controller has given it an address", []string{"set spec.ingressClassName to " +
			classNames + ": Kubernetes gives the default class only to new Ingresses"}, false
	case !classExists:
		return fmt.Sprintf("there is no IngressClass %q, and no controller has given it an address", ing.Class),
			[]string{"set spec.ingressClassName to " + classNames}, true
	}

	return "no controller has given it an address", []string{fmt.Sprintf("check that the controller %s runs, and that "+
		"its own Service has an address", class.Controller)}, false
}

// SingleClassSnapshot returns a snapshot with only the Ingresses of the class that serves the destination's URL. A
// third-party controller sees only its own class, so the rules of other classes must not match.
func (in Ingresses) SingleClassSnapshot(to explain.Destination) *model.Snapshot {
	if !in.APIOnly || to.URL == nil {
		return in.Snapshot
	}

	// If the query names no Ingress, use the first one that has a rule for the host and an address in its status.
	target := to.Ingress
	hasHost := func(r model.IngressRule) bool { return r.Host == to.URL.Hostname() }
	for i := range in.Snapshot.Ingresses() {
		if target == nil && len(i.Addrs)+len(i.Hostnames) > 0 && slices.ContainsFunc(i.Rules, hasHost) {
			target = i
		}
	}
	if target == nil || target.Class == "" {
		return in.Snapshot
	}

	snapshot := in.Snapshot.Edit(func(e *model.Editor) {
		for i := range in.Snapshot.Ingresses() {
			// Keep other classes' Ingresses that have an address, because their controller may serve another path of the host.
			served := to.Ingress == nil && len(i.Addrs)+len(i.Hostnames) > 0
			if i.Class != target.Class && i.Class != "" && !served {
				e.DeleteIngress(i.Name)
			}
		}
	})

	snapshot.Revision = in.Snapshot.Revision
	return snapshot
}

// MissingBackendAdvice returns advice for a backend Service of an Ingress that does not exist. port holds the number or
// the name of the backend's port.
func (in Ingresses) MissingBackendAdvice(name model.ServiceName, port model.Port) (advice []string) {
	if namespace := in.FindServiceNamespace(name.Name); namespace != "" {
		return []string{fmt.Sprintf("Service %s is in namespace %s, but an Ingress can use only Services of its own "+
			"namespace: move the Ingress", name.Name, namespace)}
	}
	if similar := in.SimilarBackendAdvice(name, port); similar != "" {
		return []string{similar}
	}
	return nil
}

// FindServiceNamespace returns the first namespace that has a Service with the given name, or "".
func (c *Cluster) FindServiceNamespace(service string) string {
	for namespace := range c.Snapshot.Namespaces() {
		if c.Snapshot.Service(model.ServiceName{Namespace: namespace, Name: service}) != nil {
			return namespace
		}
	}
	return ""
}

// SimilarBackendAdvice suggests Services with a name similar to that of a missing one. It returns "" if there are none.
func (in Ingresses) SimilarBackendAdvice(name model.ServiceName, port model.Port) string {
	// Return a name that differs by a typo at once. Otherwise suggest names that share words, such as "web" and "web-svc",
	// and prefer Services that have the port.
	var candidates, withPort []string
	matchesPort := func(p model.Port) bool { return p.Port == port.Port || (port.Name != "" && p.Name == port.Name) }
	for s := range in.Snapshot.ServicesInNamespace(name.Namespace) {
		if typo.IsSimilar(s.Name.Name, name.Name) {
			return fmt.Sprintf("did you mean Service %s?", s.Name.Name)
		}
		if typo.ContainsWords(s.Name.Name, name.Name) || typo.ContainsWords(name.Name, s.Name.Name) {
			candidates = append(candidates, s.Name.Name)
			if slices.ContainsFunc(s.Ports, matchesPort) {
				withPort = append(withPort, s.Name.Name)
			}
		}
	}

	if len(withPort) > 0 {
		candidates = withPort
	}
	if len(candidates) == 0 {
		return ""
	}

	return fmt.Sprintf("name Service %s as the backend, or create Service %s",
		explain.JoinFirstThree(candidates, " or "), name.Name)
}

// HasPassthroughAnnotation reports whether an Ingress has the annotation ssl-passthrough, even if that has no effect.
func HasPassthroughAnnotation(i *model.Ingress) bool {
	if i.Passthrough || i.Unparsed == nil {
		return i.Passthrough
	}
	on, _ := strconv.ParseBool(i.Unparsed.Annotations["nginx.ingress.kubernetes.io/ssl-passthrough"])
	return on
}

// passthroughFix explains how to get TLS through to the backend of an Ingress with the ssl-passthrough annotation. It
// returns "" for other Ingresses, and for nil.
func passthroughFix(i *model.Ingress) string {
	switch {
	case i == nil || !HasPassthroughAnnotation(i):
		return ""
	case i.Passthrough:
		return "use https://, because Ingress " + i.Name.String() + " passes only TLS through"
	}
	return "run minato with --ssl-passthrough (ingress-nginx: --enable-ssl-passthrough), and use https://; without " +
		"the flag, the annotation ssl-passthrough of Ingress " + i.Name.String() + " has no effect"
}

// selectorPartByController recognizes the Services of well-known Ingress controllers. If an IngressClass's
// spec.controller contains a key, the selector of that controller's Service contains the value.
var selectorPartByController = map[string]string{
	"ingress-nginx": "=ingress-nginx",
	"nginx.org":     "=nginx-ingress",
	"traefik":       "=traefik",
	"haproxy":       "haproxy",
	"minato":        "=minato-ingress",
}

// IsControllerService reports whether Service s exposes the controller of Ingress i.
func (in Ingresses) IsControllerService(s *model.Service, i *model.Ingress) bool {
	isHTTPPort := func(p model.Port) bool { return p.Port == 80 }
	if s.Selector == "" || !slices.ContainsFunc(s.Ports, isHTTPPort) {
		return false
	}

	controller := in.IngressClasses[i.Class].Controller
	for part, label := range selectorPartByController {
		if strings.Contains(controller, part) && s.Type != model.TypeClusterIP && strings.Contains(s.Selector, label) {
			return true
		}
	}
	return IngressHasServiceAddress(s, i)
}

// IngressHasServiceAddress reports whether the status of an Ingress names an address of a Service.
func IngressHasServiceAddress(s *model.Service, i *model.Ingress) bool {
	return slices.ContainsFunc(s.LoadBalancerAddrs, func(a netip.Addr) bool { return slices.Contains(i.Addrs, a) }) ||
		slices.ContainsFunc(s.LoadBalancerHosts, func(h string) bool { return slices.Contains(i.Hostnames, h) })
}

// IsProxyService reports whether the backends of a Service are Ingress proxies.
func (in Ingresses) IsProxyService(s *model.Service) bool {
	if s.Name == in.ProxyService || in.Snapshot.ClassOfService(s.Name) != "" {
		return true
	}
	for i := range in.Snapshot.Ingresses() {
		if in.APIOnly && in.IsControllerService(s, i) {
			return true
		}
	}
	return false
}

// UnreadDependencies lists the objects that an Ingress depends on, but that were not read from the API or the
// manifests.
func (in Ingresses) UnreadDependencies(ing *model.Ingress) (findings model.Findings) {
	access := cmp.Or(ing.Policy().Access, new(model.AccessControl))
	readsConfigMap := access.External != nil && access.External.HeadersConfigMap.Name != ""
	if in.APIOnly && (len(ing.Policy().TLS.Secrets()) > 0 || access.Basic != nil || readsConfigMap) {
		findings.Add(model.UncheckedObject.Findingf("the Secrets and ConfigMaps with which annotations protect Ingresses: " +
			"with an invalid one, all requests are refused"))
	}

	for _, f := range ing.Findings {
		if f.Code == model.UncheckedObject {
			findings.Add(f)
		}
	}

	if _, known := in.IngressClasses[ing.Class]; in.FromManifests && !known && ing.TakenOver && ing.Class != "" {
		findings.Add(model.UncheckedObject.Findingf("whether a controller serves class %q, which is not in the files",
			ing.Class))
	}
	return findings
}

// AuthFailure returns a reason if every request depends on an auth-url Service that has no ready endpoint, and ""
// otherwise.
func (in Ingresses) AuthFailure(p *model.RoutePolicy) string {
	if in.APIOnly || p.Access == nil || p.Access.External == nil || p.Access.SatisfyAny {
		return ""
	}

	auth := p.Access.External
	scheme := "http://"
	if auth.HTTPS {
		scheme = "https://"
	}

	name, _, err := route.ParseServerURL(scheme + auth.Host)
	server := in.RoutePlan("").Resolve(name, model.TCP, in.Zone.Domain, false)
	if err != nil || !server.IsService || len(server.Addrs) > 0 || server.External.Host != "" {
		return ""
	}
	return fmt.Sprintf("the server of auth-url has no ready endpoint; `minato explain %s` says why", name)
}

// ClassesServingHost returns the IngressClasses that have rules for the host of the destination's URL. Classes without
// their own load balancer address are listed together as "", which comes first.
func (in Ingresses) ClassesServingHost(to explain.Destination) (classes []string) {
	plan := in.RoutePlan("")
	if to.URL == nil {
		return nil
	}

	host := table.NormalizeHost(to.URL.Hostname())
	port := route.IngressPort(to.UsesTLS())
	for _, class := range append([]string{""}, plan.DedicatedClasses()...) {
		if plan.ClassView(class).Port(port).ServesHost(host) {
			classes = append(classes, class)
		}
	}
	return classes
}

// DiagnoseUnrouted explains why no Ingress rule matches a request. The finding is empty if e already says enough.
func (in Ingresses) DiagnoseUnrouted(plan *route.Plan, e route.Explanation, u *url.URL) (finding model.Finding) {
	name := table.NormalizeHost(u.Host)
	host := plan.Port(route.IngressPort(explain.UsesTLS(u))).Host(name)
	if host == nil {
		return diagnoseUnknownHost(plan, name)
	}

	var paths []string
	for _, r := range host.AllRules() {
		path := r.Type.String() + " " + r.OriginalPath
		if r.OriginalPath != "" && !slices.Contains(paths, path) {
			paths = append(paths, path)
		}
	}
	if len(paths) == 0 || !e.NotFound {
		return finding
	}

	finding.Text = fmt.Sprintf("no rule matches the path %s; host %s has only %s", u.EscapedPath(), name,
		explain.JoinFirstThree(paths, ", "))
	finding.Fix = "add a rule with `pathType: Prefix` that covers the path, or ask for one that has a rule"
	if slices.ContainsFunc(host.AllRules(), func(r *table.Rule) bool { return len(r.Rewrite) > 0 }) {
		finding.Text += ", with a rewrite, so the program's own links and redirects lack the prefix"
		finding.Fix = "give the program that prefix as its base path and remove the rewrite, or " + finding.Fix
	}
	return finding
}

// diagnoseUnknownHost suggests a fix for a request whose host has no Ingress rules.
func diagnoseUnknownHost(plan *route.Plan, name string) model.Finding {
	var hosts []string
	for _, h := range plan.Hosts() {
		hosts = append(hosts, h.Name)
		if typo.IsSimilar(h.Name, name) {
			return model.Finding{Fix: fmt.Sprintf("did you mean the host %s?", h.Name)}
		}
	}

	finding := model.Finding{Fix: "add a rule for host " + name + " to an Ingress"}
	if IsIPAddress(name) {
		finding.Fix = "add a rule without a host to an Ingress"
		finding.Text = "the URL has an address, but the proxy chooses the rule and the certificate by the name of the host"
	}
	if len(hosts) == 0 {
		return finding
	}

	// List the hosts that share the most DNS labels with name first.
	labels := strings.Split(name, ".")
	isUnshared := func(label string) bool { return !slices.Contains(labels, label) }
	sharedLabels := func(host string) int { return len(slices.DeleteFunc(strings.Split(host, "."), isUnshared)) }
	slices.SortStableFunc(hosts, func(a, b string) int { return sharedLabels(b) - sharedLabels(a) })

	finding.Fix = fmt.Sprintf("ask for a host that has rules (%s), or %s",
		explain.JoinFirstThree(hosts, ", "), finding.Fix)
	return finding
}
