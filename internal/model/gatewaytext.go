package model

import (
	"fmt"
	"strings"
)

// writeText prints the Gateway API objects for Snapshot.WriteText. It omits condition messages and the reported status.
func (g *GatewayAPI) writeText(b *strings.Builder) {
	for class := range g.Classes.Values() {
		fmt.Fprintf(b, "%s controller=%s used=%t%s\n", class.Ref, class.Controller, class.InUse,
			class.Conditions.formatSummary())
	}
	for gateway := range g.Gateways.Values() {
		g.writeGateway(b, gateway)
	}
	for route := range g.Routes.Values() {
		route.writeText(b)
	}
	for policy := range g.BackendTLSPolicies.Values() {
		fmt.Fprintf(b, "%s ancestors=%v%s\n", policy.Ref, policy.Ancestors, policy.Conditions.formatSummary())
	}
}

func (g *GatewayAPI) writeGateway(b *strings.Builder, gateway *Gateway) {
	fmt.Fprintf(b, "%s class=%s served=%t%s%s\n", gateway.Ref, gateway.Class, gateway.Served,
		gateway.Conditions.formatSummary(), gateway.Parameters.ParameterSummary())

	for _, port := range gateway.Ports {
		if !port.Proxied {
			fmt.Fprintf(b, "  port %s shares=%v\n", port.Name(), port.Shares)
			continue
		}
		for _, p := range port.WithHTTP3Port() {
			fmt.Fprintf(b, "  port %s target=%d\n", p.Name(), p.TargetPort)
		}
	}

	g.writeListeners(b, gateway.Listeners)
	for _, set := range gateway.ListenerSets {
		fmt.Fprintf(b, "%s%s\n", set.Ref, set.Conditions.formatSummary())
		g.writeListeners(b, set.Listeners)
	}
}

func (g *GatewayAPI) writeListeners(b *strings.Builder, listeners []*Listener) {
	for _, l := range listeners {
		routes, _ := g.AttachedRoutes.Get(l.Ref)
		fmt.Fprintf(b, "  listener %s kinds=%v routes=%d%s\n", l.Ref.Name, l.RouteKinds, routes, l.Conditions.formatSummary())
		for _, auth := range l.Auth {
			server := auth.Server
			fmt.Fprintf(b, "    auth %s:%d protocol=%s", server.Service, server.Port, server.Upstream.Protocol)
			if server.Problem != nil {
				fmt.Fprintf(b, " invalid: %s", server.Problem.Text)
			}
			b.WriteByte('\n')
		}
	}
}

func (r *Route) writeText(b *strings.Builder) {
	fmt.Fprintf(b, "%s\n", r.Ref)

	for _, p := range r.Parents {
		if !p.Served {
			fmt.Fprintf(b, "  unserved: %s\n", p.UnservedReason)
			continue
		}
		var listeners []string
		for _, a := range p.Attachments {
			listeners = append(listeners, a.Listener.Name)
		}
		fmt.Fprintf(b, "  parent %s listeners=%v%s\n", p.Ref.Name, listeners, p.Conditions.formatSummary())
	}

	for i, rule := range r.Rules {
		if rule.Problem != "" {
			fmt.Fprintf(b, "  rule %d fails: %s\n", i, rule.Problem)
			continue
		}
		if name := rule.Policy.ProtectionConfigMap; name != "" {
			fmt.Fprintf(b, "  rule %d protected by %s: %s\n", i, name, strings.Join(rule.Policy.Attributes(), " "))
		}
		for _, backend := range rule.Backends {
			problem := PrefixIfNotEmpty("invalid: ", backend.Problem.OrZero().Text)
			line := fmt.Sprintf("  rule %d -> %s:%d %s%s", i, backend.Service, backend.Port, backend.Upstream, problem)
			fmt.Fprintln(b, strings.TrimRight(line, " "))
		}
	}
}

// formatSummary formats the conditions on one line, as in " Accepted=True(ListenersNotValid)". It omits reasons that
// add no information.
func (cs Conditions) formatSummary() string {
	var b strings.Builder
	for _, c := range cs {
		switch {
		case c.Reason == "NoConflicts":
			// This is the normal state, so the whole condition is omitted.
		case c.True && c.Reason == c.Type:
			b.WriteString(" " + c.Type)
		default:
			fmt.Fprintf(&b, " %s=%s(%s)", c.Type, c.statusText(), c.Reason)
		}
	}
	return b.String()
}
