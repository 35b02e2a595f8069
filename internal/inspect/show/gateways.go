package show

import (
	"cmp"
	"fmt"
	"io"
	"slices"
	"strings"
	"text/tabwriter"

	"minato/internal/model"
	"minato/internal/route"
)

// Gateway holds the listeners of one Gateway, including those of its ListenerSets.
type Gateway struct {
	Gateway   string     `json:"gateway"`
	Class     string     `json:"class"`
	Listeners []Listener `json:"listeners"`
	// Parameters are the effective parameters, as "key=value".
	Parameters []string `json:"parameters,omitempty"`
}

// Listener is a listener of a Gateway, with its rules in the order in which they are tried.
type Listener struct {
	Name        string        `json:"name"`
	ListenerSet string        `json:"listenerSet,omitempty"`
	Port        uint16        `json:"port"`
	Protocol    string        `json:"protocol"`
	Hostname    string        `json:"hostname,omitempty"`
	Problem     string        `json:"problem,omitempty"` // why the listener is invalid
	Filters     []string      `json:"filters,omitempty"` // applied before the rules
	Rules       []GatewayRule `json:"rules"`
}

// GatewayRule is one entry of a route rule's matches, for one hostname.
type GatewayRule struct {
	Host     string            `json:"host"`
	Match    string            `json:"match"`
	Kind     string            `json:"kind"`
	Route    string            `json:"route"`
	Rule     int               `json:"rule"` // the index in spec.rules
	Filters  []string          `json:"filters,omitempty"`
	Problem  string            `json:"problem,omitempty"`
	Backends []WeightedBackend `json:"backends"`

	targetText string // shown in the TO column of the text output
}

// WeightedBackend is a backend of a rule.
type WeightedBackend struct {
	Service string `json:"service"`
	Port    uint16 `json:"port"`
	Weight  int    `json:"weight"`
	Problem string `json:"problem,omitempty"`
}

// gatewayRows lists all Gateways. If only is set, it lists just the rules that use that Service.
func gatewayRows(p *route.Plan, only model.ServiceName) (out []Gateway) {
	showAll := only == model.ServiceName{}
	for g, listeners := range p.Gateways() {
		row := Gateway{
			Gateway:    g.Ref.ObjectName.String(),
			Class:      g.Class,
			Listeners:  []Listener{},
			Parameters: g.Parameters.ParameterKeys(),
		}
		for _, l := range listeners {
			listener := Listener{
				Name:     l.Ref.Name,
				Port:     l.Port,
				Protocol: string(l.Protocol),
				Hostname: l.Hostname,
				Filters:  route.DescribeListenerFilters(l.Listener),
				Rules:    []GatewayRule{},
			}
			if l.Ref.Owner != g.Ref {
				listener.ListenerSet = l.Ref.Owner.ObjectName.String()
			}
			if c, invalid := route.ListenerProblem(g, l.Listener); invalid {
				listener.Problem = c.Message
			}

			for i, r := range l.Rules {
				rule := newGatewayRule(r)
				if showAll || usesService(r.Spec, only) {
					// A TCP or UDP listener forwards all connections to its first route, which is the oldest.
					if i > 0 && !l.Protocol.IsProxied() {
						rule.Problem = "an older route has the listener"
						rule.targetText = "nothing"
					}
					listener.Rules = append(listener.Rules, rule)
				}
			}

			if showAll || len(listener.Rules) > 0 {
				row.Listeners = append(row.Listeners, listener)
			}
		}

		if showAll || len(row.Listeners) > 0 {
			out = append(out, row)
		}
	}
	return out
}

func newGatewayRule(r route.GatewayRule) GatewayRule {
	rule := GatewayRule{
		Host:       r.Host,
		Match:      r.DescribeMatch(),
		Kind:       r.Source.Kind,
		Route:      r.Source.ObjectName.String(),
		Rule:       r.Index,
		Filters:    route.DescribeFilters(r.Spec),
		Problem:    r.Spec.Problem,
		Backends:   []WeightedBackend{},
		targetText: route.DescribeTarget(r.Spec),
	}
	if r.Spec.HasProtectionFilter() {
		rule.targetText += " (protected by ConfigMap " + r.Spec.Policy.ProtectionConfigMap + ")"
	}
	for _, b := range r.Spec.Backends {
		rule.Backends = append(rule.Backends, WeightedBackend{
			Service: b.Service.String(),
			Port:    b.Port,
			Weight:  b.Weight,
			Problem: b.Problem.OrZero().Text,
		})
	}
	return rule
}

func usesService(r *model.RouteRule, s model.ServiceName) bool {
	return slices.ContainsFunc(r.Backends, func(b model.RouteBackend) bool { return selects(s, b.Service) }) ||
		slices.ContainsFunc(r.Mirrors, func(m model.RouteMirror) bool { return selects(s, m.Backend.Service) })
}

func writeGateways(rows []Gateway, w io.Writer) error {
	t := tabwriter.NewWriter(w, 0, 0, 3, ' ', 0)
	fmt.Fprintln(t, "GATEWAY\tLISTENER\tHOST\tMATCH\tTO\tROUTE")
	for _, g := range rows {
		for _, l := range g.Listeners {
			for _, r := range l.Rules {
				fmt.Fprintf(t, "%s\t%s\t%s\t%s\t%s\t%s %s\n", g.Gateway, l.Name, cmp.Or(r.Host, l.Hostname, "(any)"), r.Match,
					r.targetText, r.Kind, r.Route)
			}
		}
	}

	for _, g := range rows {
		if len(g.Parameters) > 0 {
			fmt.Fprintf(t, "parameters of %s: %s\n", g.Gateway, strings.Join(g.Parameters, "; "))
		}
		for _, l := range g.Listeners {
			for _, filter := range l.Filters {
				fmt.Fprintf(t, "filter of %s %s\n", g.Gateway, filter)
			}
		}
	}
	return t.Flush()
}
