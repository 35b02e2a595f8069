package check

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"minato/internal/gather/facts"
	"minato/internal/inspect/explain/policy"
	"minato/internal/model"
)

// reportPolicyOutage adds a finding for an outage caused by NetworkPolicies, unless o is zero. The finding is Broken
// only with `minato up`, because other clusters may not enforce policies.
func (c *checker) reportPolicyOutage(object model.ObjectRef, field string, o policy.Outage) {
	if o.Code == "" {
		return
	}

	// A third-party policy that minato cannot evaluate may allow the connection, so list the outage as "not checked".
	other, hasUnevaluated := c.policies.FindUnevaluatedPolicy(object.Namespace)
	if hasUnevaluated && o.Code.Doc().DependsOnUnread&model.UnreadPolicies != 0 {
		c.addUnchecked(fmt.Sprintf("%s: %s: %s may allow it", object, o.Text, other))
		return
	}

	if !c.PoliciesEnforced {
		o.Text += " (in a cluster that enforces NetworkPolicies; this one does not)"
	}

	certain := o.Certain && c.PoliciesEnforced && c.PolicyEngine != nil
	entry := c.addFinding(o.Code, brokenOrDoubtful(certain), object.Kind, object.ObjectName, field, o.Text, o.Fix)
	entry.Cause = cmp.Or(o.Cause, object)
	entry.IsAdvisory = o.IsAdvisory
}

// checkPortPolicies reports a Service port that NetworkPolicies block for its intended clients.
func (c *checker) checkPortPolicies(s *model.Service, index int) {
	if c.policies == nil {
		return
	}

	p := c.policies.ServicePort(s, s.Ports[index])
	outage := cmp.Or(p.DeniesAPIServer(), p.DeniesAll(), p.DeniesExternalClients(false), p.DeniesExistingPods())
	outage.IsAdvisory = outage.IsAdvisory || p.IsStandIn()
	c.reportPolicyOutage(model.ObjectRef{Kind: "Service", ObjectName: s.Name},
		fmt.Sprintf("spec.ports[%d]", index), outage)
}

// checkStandInPolicies is checkPortPolicies for all ports of a Service whose pods are not in the files.
func (c *checker) checkStandInPolicies(s *model.Service) {
	if c.policies == nil || c.policies.StandIn(s) == nil {
		return
	}
	for i := range s.Ports {
		c.checkPortPolicies(s, i)
	}
}

// checkBackendPolicies reports a backend of an Ingress or a route that NetworkPolicies block. managed says whether
// minato serves that object.
func (c *checker) checkBackendPolicies(
	object model.ObjectRef, field string, name model.ServiceName, port *model.Port, managed bool,
) {
	if c.policies == nil || port == nil || (c.PolicyEngine != nil && !managed) {
		return
	}

	p := c.policies.ServicePort(c.Snapshot.Service(name), *port)
	var outage policy.Outage
	switch {
	case managed && (object.Kind == model.KindTCPRoute || object.Kind == model.KindUDPRoute):
		outage = p.DeniesExternalClients(true)
	case c.PoliciesEnforced:
		outage = p.DeniesProxy(func() bool { return c.controllerMayRunIn(object, name.Namespace) })
	}

	outage.IsAdvisory = p.IsStandIn()
	c.reportPolicyOutage(object, field, outage)
}

// controllerMayRunIn reports whether the controller of an Ingress or a route may run in a namespace.
func (c *checker) controllerMayRunIn(object model.ObjectRef, namespace string) bool {
	mayRunThere := func(p model.RouteParent) bool {
		g := c.Snapshot.GatewayAPI.Gateway(p.Gateway)
		return g == nil || (p.Gateway.Namespace == namespace && !c.Gateways().IsManaged(g))
	}
	if r, ok := c.Snapshot.GatewayAPI.Routes.Get(object); ok && slices.ContainsFunc(r.Parents, mayRunThere) {
		return true
	}

	if _, known := c.namespacesWithController[namespace]; !known {
		traefik := func(p model.Pod) bool { return strings.Contains(p.Name, "traefik") || p.Matches(facts.TraefikSelector) }
		c.namespacesWithController[namespace] = slices.ContainsFunc(c.Pods.PodsInNamespace(namespace), traefik) ||
			strings.Contains(namespace, "traefik") ||
			slices.ContainsFunc(slices.Collect(c.Snapshot.ServicesInNamespace(namespace)), c.Ingresses().IsProxyService)
	}
	return c.namespacesWithController[namespace]
}

// checkNetworkPolicies checks the NetworkPolicies in a namespace, or in all namespaces if it is "".
func (c *checker) checkNetworkPolicies(namespace string) {
	namespaces := []string{namespace}
	if namespace == "" && c.VisibleNamespaces != nil {
		namespaces = c.VisibleNamespaces
	} else if namespace == "" {
		used := map[string]bool{}
		for _, p := range c.Pods.NetworkPolicies("") {
			used[p.Namespace] = true
		}
		for namespace := range c.ThirdParty.Policies {
			used[namespace] = true
		}
		delete(used, "")
		namespaces = slices.Sorted(maps.Keys(used))
	}

	for _, namespace := range namespaces {
		for _, m := range c.policies.Misconfigurations(namespace) {
			// An entry without a code only says what could not be checked. It does not become a finding.
			if m.Code == "" {
				c.addUnchecked(m.Text)
			}
			c.reportPolicyOutage(m.Policy, m.Field, m.Outage)
		}
	}
}
