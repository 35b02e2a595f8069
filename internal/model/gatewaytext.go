package model

import (
	"fmt"
	"strings"
)

// writeText prints what the objects come to. It leaves out the messages of conditions, and the reported status.
func (g *GatewayAPI) writeText(b *strings.Builder) {
	for c := range g.Classes.Values() {
		fmt.Fprintf(b, "%s controller=%s used=%t%s\n", c.Ref, c.Controller, c.InUse, c.Conditions.formatSummary())
	}

	for gateway := range g.Gateways.Values() {
		fmt.Fprintf(b, "%s class=%s served=%t%s%s\n", gateway.Ref, gateway.Class, gateway.Served,
			gateway.Conditions.formatSummary(), gateway.Parameters.ParameterSummary())
		for _, p := range gateway.Ports {
			if p.Proxied {
				for _, p := range p.WithHTTP3Port() {
					fmt.Fprintf(b, "  port %s target=%d\n", p.Name(), p.TargetPort)
				}
			} else {
				fmt.Fprintf(b, "  port %s shares=%v\n", p.Name(), p.Shares)
			}
		}

		g.writeListeners(b, gateway.Listeners)
		for _, s := range gateway.ListenerSets {
			fmt.Fprintf(b, "%s%s\n", s.Ref, s.Conditions.formatSummary())
			g.writeListeners(b, s.Listeners)
		}
	}

	for r := range g.Routes.Values() {
		r.writeText(b)
	}

	for p := range g.BackendTLSPolicies.Values() {
		fmt.Fprintf(b, "%s ancestors=%v%s\n", p.Ref, p.Ancestors, p.Conditions.formatSummary())
	}
}

func (g *GatewayAPI) writeListeners(b *strings.Builder, listeners []*Listener) {
	for _, l := range listeners {
		routes, _ := g.AttachedRoutes.Get(l.Ref)
		fmt.Fprintf(b, "  listener %s kinds=%v routes=%d%s\n", l.Ref.Name, l.RouteKinds, routes, l.Conditions.formatSummary())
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
		for _, to := range rule.Backends {
			fmt.Fprintln(b, strings.TrimRight(fmt.Sprintf("  rule %d -> %s:%d %s%s", i, to.Service, to.Port, to.Upstream,
				PrefixIfNotEmpty("invalid: ", to.Problem.OrZero().Text)), " "))
		}
	}
}

// formatSummary lists the conditions, as in " Accepted=True(ListenersNotValid)". It leaves out reasons that say nothing.
func (cs Conditions) formatSummary() string {
	var b strings.Builder
	for _, c := range cs {
		switch {
		case c.Reason == "NoConflicts":
		case c.True && c.Reason == c.Type:
			b.WriteString(" " + c.Type)
		default:
			fmt.Fprintf(&b, " %s=%s(%s)", c.Type, c.statusText(), c.Reason)
		}
	}
	return b.String()
}
