package remote

import (
	"cmp"
	"errors"
	"fmt"
	"net/url"
	"slices"
	"strings"

	"golang.org/x/net/http/httpproxy"

	"minato/internal/gather/inventory"
	"minato/internal/inspect/explain"
	"minato/internal/inspect/explain/calls"
	"minato/internal/inspect/explain/check"
	"minato/internal/inspect/explain/trace"
	"minato/internal/model"
	"minato/internal/source"
)

// Explain runs a query against the cluster. The result also lists what the account was not allowed to read.
func (c *Cluster) Explain(q explain.Query) (explain.Result, error) {
	q.Namespace = cmp.Or(q.Namespace, c.Namespace)
	r, err := trace.Explain(c.World, q)
	// The query may have failed only because something could not be listed, so mention that.
	if unread := c.inventory.Pods.ForbiddenResources(); err != nil && len(unread) > 0 {
		err = fmt.Errorf("%w (this account may not list %s)", err, strings.Join(unread, ", "))
	}
	if err = errors.Join(c.inventory.Pods.Err(), err); err != nil {
		return explain.Result{}, err
	}

	r.Notes = append(r.Notes, c.implementationNotes(r)...)
	c.agentNotes.Annotate(&r)

	// NetworkPolicies that could not be read may block the connection, which makes a delivered verdict uncertain.
	code := model.Unchecked
	if namespace := c.namespaceWithUnreadPolicies(r); namespace != "" {
		code = model.UncheckedPolicy
		if r.Verdict == explain.Delivered && c.World.PoliciesEnforced {
			r.RecordMissingFact(code.Findingf(
				"this account may not list the NetworkPolicies of namespace %s, which can block the "+
					"connection", namespace).Fixf("use an account that may, or try --probe"))
			r.Finalize()
		}
	}

	forbidden := c.describeForbidden(func(resource string) bool { return affectsResult(resource, r) })
	r.NotChecked.Add(code.Findings(forbidden...)...)
	if affectsResult("httproutes", r) {
		r.NotChecked.Add(model.Unchecked.Findings(c.inventory.SkippedObjects...)...)
	}
	return r, nil
}

// namespaceWithUnreadPolicies returns the namespace of the client or of a backend whose NetworkPolicies the account may
// not list, or "".
func (c *Cluster) namespaceWithUnreadPolicies(r explain.Result) string {
	namespaces := []string{r.From.Namespace}
	for _, b := range slices.Concat(r.Backends, cmp.Or(r.HTTP, new(explain.Request)).Backends) {
		namespaces = append(namespaces, explain.ParseObjectName(b.Pod).Namespace)
	}
	for _, namespace := range namespaces {
		if namespace != "" && c.inventory.Pods.IsForbidden(source.NetworkPolicyKind, namespace) {
			return namespace
		}
	}
	return ""
}

// Check lists the broken Services, Ingresses, Gateways, routes and calls in a namespace, or in all namespaces if it is
// "".
func (c *Cluster) Check(namespace string) check.Report {
	if namespace == "" {
		c.inventory.Pods.Preload()
	}
	r := check.Run(c.World, namespace)
	calls.AddToReport(c.World, namespace, nil, &r)
	r.DropDuplicateDNSFindings()
	c.reportUnreadResources(&r, namespace)
	return r
}

// reportUnreadResources adds to a report everything that could not be read while checking a namespace.
func (c *Cluster) reportUnreadResources(r *check.Report, namespace string) {
	// The account may be unable to list some resources cluster-wide. Mention only those that matter for this check.
	isRelevant := func(resource string) bool {
		if namespace == "" {
			return inventory.IsGatewayResource(resource) ||
				slices.Contains([]string{"services", "endpointslices", "ingresses"}, resource)
		}
		return inventory.IsGatewayResource(resource) && resource == "httproutes" && r.Routes == 0
	}

	r.NotChecked = append(r.NotChecked, c.describeForbidden(isRelevant)...)
	r.NotChecked = append(r.NotChecked, c.inventory.SkippedObjects...)
	if err := c.inventory.Pods.Err(); err != nil {
		r.Errors = append(r.Errors, err.Error())
	}
}

// describeForbidden returns one line that lists the resources that the account may not read, or nil. Resources that are
// forbidden cluster-wide are listed only if isRelevant accepts them.
func (c *Cluster) describeForbidden(isRelevant func(resource string) bool) []string {
	parts := slices.Clone(c.inventory.Pods.ForbiddenResources())
	clusterWide := slices.DeleteFunc(slices.Clone(c.inventory.ForbiddenResources), func(resource string) bool {
		return !isRelevant(resource)
	})
	// ConfigMaps are read only to get the Corefile, so name that instead.
	if i := slices.Index(clusterWide, "configmaps"); i >= 0 {
		clusterWide = slices.Delete(clusterWide, i, i+1)
		parts = append(parts, "the Corefile (ConfigMap kube-system/coredns)")
	}
	if len(clusterWide) > 0 {
		parts = append(parts, strings.Join(clusterWide, ", ")+" in the whole cluster")
	}

	if len(parts) == 0 {
		return nil
	}
	return []string{"what this account may not read: " + strings.Join(parts, "; ")}
}

// affectsResult reports whether objects of the given API resource could change result r.
func affectsResult(resource string, r explain.Result) bool {
	if inventory.IsGatewayResource(resource) {
		// Unread routes matter if a Gateway is involved, or if neither a Service nor an Ingress matches the destination.
		return strings.HasSuffix(resource, "routes") && (r.Gateway != nil || (r.HTTP == nil && r.Service == ""))
	}
	if inventory.IsMetalLBResource(resource) {
		return r.From.Kind == "lan" && r.FrontendKind != model.NodePort.String()
	}

	switch resource {
	case "configmaps":
		return r.Lookup != nil
	case "ingresses", "ingressclasses":
		return strings.Contains(r.To, "://")
	case "services", "servicecidrs":
		return r.Service == ""
	case "nodes":
		return r.FrontendKind != model.ClusterIP.String()
	}
	return false
}

// implementationNotes returns notes that say which component really handles the connection, and where it may behave
// differently from minato.
func (c *Cluster) implementationNotes(r explain.Result) (notes []string) {
	if !c.IsServiceProxy && !c.World.FromManifests && r.TrafficPolicy != "" {
		notes = append(notes,
			"the cluster's own proxy decides, not minato: kube-proxy follows the same rules, other proxies may not")
	}

	switch {
	case !c.IsServiceProxy && r.Addr.Addr().IsLoopback() && r.FrontendKind == model.NodePort.String():
		notes = append(notes, "kube-proxy serves NodePorts at 127.0.0.1 only in iptables mode, and at ::1 never")
	case r.HTTP != nil && r.HTTP.IsTraefik:
		notes = append(notes, "Traefik answers; minato has assumed the entry points and the defaults of its Helm chart")
	case r.Gateway != nil:
		if r.HTTP != nil && r.Gateway.Controller != model.GatewayController {
			notes = append(notes, "the Gateway's own controller answers; minato has applied the rules of the Gateway API")
		}
	case r.HTTP != nil && c.World.ProxyService.Name == "" && (r.Verdict == explain.Delivered || r.HTTP.Route == ""):
		notes = append(notes,
			"the cluster's own Ingress controller answers; minato has read only the annotations of ingress-nginx")
	}
	return notes
}

// environmentLANClient is an explain.LANClient that knows only the environment variables of this process.
type environmentLANClient struct{ explain.NopSource }

// UsesHTTPProxy reports whether this machine's environment sends a request to a proxy.
func (environmentLANClient) UsesHTTPProxy(to *url.URL) bool {
	proxy, _ := httpproxy.FromEnvironment().ProxyFunc()(to) // an invalid proxy URL counts as no proxy
	return proxy != nil
}
