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

// Ingresses says who serves an Ingress, and what it lacks. On other clusters, the controller is not minato.
type Ingresses struct{ *Cluster }

// Ingresses returns the causes for Ingresses.
func (c *Cluster) Ingresses() Ingresses { return Ingresses{c} }

// UseAnnotationPort is the port of a backend that AWS's controller takes from an annotation instead of a Service.
const UseAnnotationPort = "use-annotation"

// DiagnoseUnclaimed says why no controller seems to serve an Ingress; empty if one does. A controller writes its
// address into the status, but some do so only with a flag.
func (in Ingresses) DiagnoseUnclaimed(ing *model.Ingress) (reason string, advice []string, certain bool) {
	if in.FromManifests || len(ing.Addrs)+len(ing.Hostnames) > 0 || (!in.APIOnly && ing.Served) {
		return "", nil, false
	}
	if !in.APIOnly {
		return fmt.Sprintf("minato does not serve its class %q, and no other controller has given it an address", ing.Class),
			ing.Findings.Texts(), true
	}

	advice = in.Workloads.Warnings("Ingress", ing.Name)
	names := strings.Join(slices.Sorted(maps.Keys(in.IngressClasses)), " or ")
	class, exists := in.IngressClasses[ing.Class]
	hasDefaultClass := false
	for _, c := range in.IngressClasses {
		hasDefaultClass = hasDefaultClass || c.Default
	}

	switch {
	// minato warns of missing classes too
	case in.IngressClasses == nil || (len(advice) > 0 && (exists || in.ProxyService.Name == "")):
		return "no controller has given it an address", advice, false
	case len(in.IngressClasses) == 0:
		return "the cluster has no IngressClass, and no controller has given it an address",
			[]string{"install an Ingress controller: Kubernetes has none of its own"}, true
	case ing.Class == "" && !hasDefaultClass:
		return "it has no class, no IngressClass is the default, and no controller has given it an address",
			[]string{"set spec.ingressClassName to " + names}, true
	case ing.Class != "" && !exists:
		return fmt.Sprintf("there is no IngressClass %q, and no controller has given it an address", ing.Class),
			[]string{"set spec.ingressClassName to " + names}, true
	}

	return "no controller has given it an address", []string{fmt.Sprintf("check that the controller %s runs, and that "+
		"its own Service has an address", cmp.Or(class.Controller, "of the default class"))}, false
}

// SingleClassSnapshot returns the snapshot with the Ingresses of the controller that a URL leads to. Each controller of
// another cluster knows only its own, and one that has written an address is more likely to be meant.
func (in Ingresses) SingleClassSnapshot(to explain.Destination) *model.Snapshot {
	if !in.APIOnly || to.URL == nil {
		return in.Snapshot
	}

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
			// With an address, it may be for another path at a controller of its own.
			served := to.Ingress == nil && len(i.Addrs)+len(i.Hostnames) > 0
			if i.Class != target.Class && i.Class != "" && !served {
				e.DeleteIngress(i.Name)
			}
		}
	})

	snapshot.Revision = in.Snapshot.Revision
	return snapshot
}

// MissingBackendAdvice advises on a Service that an Ingress names, and that does not exist. port has the number or
// the name of its port.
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

// FindServiceNamespace returns the first namespace that has a Service of a name; empty if there is none.
func (c *Cluster) FindServiceNamespace(service string) string {
	for namespace := range c.Snapshot.Namespaces() {
		if c.Snapshot.Service(model.ServiceName{Namespace: namespace, Name: service}) != nil {
			return namespace
		}
	}
	return ""
}

// SimilarBackendAdvice advises on the Services that may be meant in place of a missing one; empty if there is none.
func (in Ingresses) SimilarBackendAdvice(name model.ServiceName, port model.Port) string {
	var candidates, withPort []string
	matchesPort := func(p model.Port) bool { return p.Port == port.Port || (port.Name != "" && p.Name == port.Name) }
	for s := range in.Snapshot.ServicesInNamespace(name.Namespace) {
		if typo.IsSimilar(s.Name.Name, name.Name) {
			return fmt.Sprintf("did you mean Service %s?", s.Name.Name)
		} else if typo.ContainsWords(s.Name.Name, name.Name) || typo.ContainsWords(name.Name, s.Name.Name) {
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
		explain.JoinFirst(candidates, " or "), name.Name)
}

// HasPassthroughAnnotation reports whether an Ingress has the annotation ssl-passthrough, even if that has no effect.
func HasPassthroughAnnotation(i *model.Ingress) bool {
	if i.Passthrough || i.Raw == nil {
		return i.Passthrough
	}
	on, _ := strconv.ParseBool(i.Raw.Annotations["nginx.ingress.kubernetes.io/ssl-passthrough"])
	return on
}

// passthroughFix says how a client gets TLS to the backend of an Ingress that asks for that; empty for other ones.
func passthroughFix(i *model.Ingress) string {
	switch {
	case i == nil || !HasPassthroughAnnotation(i):
		return ""
	case i.Passthrough:
		return "ask with https://, because Ingress " + i.Name.String() + " passes only TLS through"
	}
	return "run minato with --ssl-passthrough (ingress-nginx: --enable-ssl-passthrough), and ask with https://; without " +
		"the flag, the annotation ssl-passthrough of Ingress " + i.Name.String() + " has no effect"
}

// controllerLabels are parts of the selectors with which well-known controllers are installed, by a part of
// spec.controller.
var controllerLabels = map[string]string{
	"ingress-nginx": "=ingress-nginx",
	"nginx.org":     "=nginx-ingress",
	"traefik":       "=traefik",
	"haproxy":       "haproxy",
	"minato":        "=minato-ingress",
}

// IsControllerService reports whether a Service is the one in front of the controller of an Ingress.
func (in Ingresses) IsControllerService(s *model.Service, i *model.Ingress) bool {
	isHTTPPort := func(p model.Port) bool { return p.Port == 80 }
	if s.Selector == "" || !slices.ContainsFunc(s.Ports, isHTTPPort) {
		return false
	}
	for part, label := range controllerLabels {
		if strings.Contains(in.IngressClasses[i.Class].Controller, part) && s.Type != model.TypeClusterIP &&
			strings.Contains(s.Selector, label) {
			return true
		}
	}
	return SharesAddress(s, i)
}

// SharesAddress reports whether the status of an Ingress names an address of a Service.
func SharesAddress(s *model.Service, i *model.Ingress) bool {
	return slices.ContainsFunc(s.LoadBalancerAddrs, func(a netip.Addr) bool { return slices.Contains(i.Addrs, a) }) ||
		slices.ContainsFunc(s.LoadBalancerHosts, func(h string) bool { return slices.Contains(i.Hostnames, h) })
}

// IsProxyService reports whether the requests that a Service gets are routed by Ingresses.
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

// UnreadDependencies lists the objects that an Ingress needs, and that a view from outside has not read.
func (in Ingresses) UnreadDependencies(ing *model.Ingress) (findings model.Findings) {
	access := cmp.Or(ing.Policy().Access, new(model.AccessControl))
	if in.APIOnly && (len(ing.Policy().TLS.Secrets()) > 0 || access.Basic != nil ||
		(access.External != nil && access.External.HeadersConfigMap.Name != "")) {
		findings.Add(model.UncheckedObject.Findingf("the Secrets and ConfigMaps with which annotations protect Ingresses: " +
			"with an invalid one, all requests are refused"))
	}

	for _, f := range ing.Findings {
		if f.Code == model.UncheckedObject {
			findings.Add(f)
		}
	}

	if _, known := in.IngressClasses[ing.Class]; in.FromManifests && !known && ing.TakenOver && ing.Class != "" {
		findings.Add(model.UncheckedObject.Findingf("whether a controller serves class %q, which is not in the files", ing.Class))
	}
	return findings
}

// AuthFailure says so if every request needs a server of auth-url that the cluster lacks; empty otherwise.
func (in Ingresses) AuthFailure(p *model.RoutePolicy) string {
	if in.APIOnly || p.Access == nil || p.Access.External == nil || p.Access.SatisfyAny {
		return ""
	}
	e := p.Access.External
	name, _, err := route.ParseServerURL(map[bool]string{false: "http://", true: "https://"}[e.HTTPS] + e.Host)
	if l := in.RoutePlan("").Resolve(name, model.TCP, in.Zone.Domain, false); err != nil || !l.IsService ||
		len(l.Addrs) > 0 || l.External.Host != "" {
		return ""
	}
	return fmt.Sprintf("the server of auth-url has no ready endpoint; `minato explain %s` says why", name)
}

// ClassesServingHost returns the addresses at which Ingresses have rules for the host of a URL: "" for the shared one,
// and then the classes with their own.
func (in Ingresses) ClassesServingHost(to explain.Destination) (classes []string) {
	plan := in.RoutePlan("")
	for _, class := range append([]string{""}, plan.DedicatedClasses()...) {
		if to.URL != nil && plan.ClassView(class).Port(route.IngressPort(to.UsesTLS())).ServesHost(
			table.NormalizeHost(to.URL.Hostname())) {
			classes = append(classes, class)
		}
	}
	return classes
}

// DiagnoseUnrouted says why no rule takes a request. The cause is empty if the outcome says all that is known.
func (in Ingresses) DiagnoseUnrouted(plan *route.Plan, e route.Explanation, u *url.URL) (finding model.Finding) {
	var hosts, paths []string
	name := table.NormalizeHost(u.Host)
	used := plan.Port(route.IngressPort(explain.UsesTLS(u))).Host(name)
	if used == nil {
		for _, h := range plan.Hosts() {
			hosts = append(hosts, h.Name)
			if typo.IsSimilar(h.Name, name) {
				return model.Finding{Fix: fmt.Sprintf("did you mean the host %s?", h.Name)}
			}
		}

		finding.Fix = "add a rule for host " + name + " to an Ingress"
		if IsAddress(name) {
			finding.Fix = "add a rule without a host to an Ingress"
			finding.Text = "the URL has an address, but the proxy chooses the rule and the certificate by the name of the host"
		}

		if len(hosts) > 0 {
			labels := strings.Split(name, ".")
			shared := func(host string) int {
				return len(slices.DeleteFunc(strings.Split(host, "."), func(l string) bool { return !slices.Contains(labels, l) }))
			}
			slices.SortStableFunc(hosts, func(a, b string) int { return shared(b) - shared(a) })
			finding.Fix = fmt.Sprintf("ask for a host that has rules (%s), or %s", explain.JoinFirst(hosts, ", "), finding.Fix)
		}
		return finding
	}

	for _, r := range used.AllRules() {
		if r.OriginalPath != "" && !slices.Contains(paths, r.Type.String()+" "+r.OriginalPath) {
			paths = append(paths, r.Type.String()+" "+r.OriginalPath)
		}
	}

	if len(paths) > 0 && e.NotFound {
		finding.Text = fmt.Sprintf("no rule matches the path %s; host %s has only %s", u.EscapedPath(), name,
			explain.JoinFirst(paths, ", "))
		finding.Fix = "add a rule with `pathType: Prefix` that covers the path, or ask for one that has a rule"
		if slices.ContainsFunc(used.AllRules(), func(r *table.Rule) bool { return len(r.Rewrite) > 0 }) {
			finding.Text += ", with a rewrite, so the program's own links and redirects lack the prefix"
			finding.Fix = "give the program that prefix as its base path and remove the rewrite, or " + finding.Fix
		}
	}
	return finding
}
