package route

import (
	"cmp"
	"fmt"
	"iter"
	"slices"
	"strings"

	"minato/internal/model"
	"minato/internal/route/table"
	"minato/internal/text/redact"
)

// GatewayRule is one match of a route at a listener, for people.
type GatewayRule struct {
	*table.Rule
	Host string           // the hostname of the route under which it is tried; empty: any
	Spec *model.RouteRule // that it was compiled from
}

// ListenerRules is a listener with its rules, in the order in which they are tried.
type ListenerRules struct {
	*model.Listener
	Rules []GatewayRule
}

// Gateways iterates over the Gateways that are served, each with all its listeners.
func (p *Plan) Gateways() iter.Seq2[*model.Gateway, []ListenerRules] {
	return func(yield func(*model.Gateway, []ListenerRules) bool) {
		for g := range p.snapshot.GatewayAPI.Gateways.Values() {
			var all []ListenerRules
			for _, l := range g.AllListeners() {
				all = append(all, ListenerRules{l, p.listenerRules(g, l)})
			}
			if g.Served && !yield(g, all) {
				return
			}
		}
	}
}

func (p *Plan) listenerRules(g *model.Gateway, l *model.Listener) (all []GatewayRule) {
	if !l.Valid {
		return nil
	}
	if !l.Protocol.IsProxied() {
		return p.l4Rules(l)
	}

	port := p.GatewayPort(g.Ref.ObjectName, l.Port)
	if port == nil {
		return nil
	}

	compiled := port.Listeners.Get(table.HostPattern{Name: l.Hostname, MultiLabel: true})
	if compiled == nil {
		return nil
	}

	mostSpecific := func(a, b *table.Host) int { return CompareHostnames(a.Name, b.Name) }
	for _, h := range slices.SortedFunc(compiled.Hosts.All(), mostSpecific) {
		for _, r := range slices.Concat(h.Streams, h.Rules.All()) {
			all = append(all, GatewayRule{r, h.Name, &p.snapshot.GatewayAPI.Route(r.Source).Rules[r.Index]})
		}
	}
	return all
}

// l4Rules returns a rule for each route of a TCP or UDP listener, which the table does not have. Only the first
// one gets connections.
func (p *Plan) l4Rules(l *model.Listener) (all []GatewayRule) {
	var routes []*model.Route
	for r := range p.snapshot.GatewayAPI.Routes.Values() {
		if len(r.Rules) > 0 && IsAttached(r, l.Ref) {
			routes = append(routes, r)
		}
	}

	slices.SortFunc(routes, func(a, b *model.Route) int { return a.CompareAge(&b.ObjectMeta) })
	for _, r := range routes {
		spec := &model.RouteRule{Policy: r.Rules[0].Policy}
		for _, rule := range r.Rules { // older versions of the API allow several
			spec.Backends = append(spec.Backends, rule.Backends...)
		}
		if !slices.ContainsFunc(r.Rules, func(rule model.RouteRule) bool { return rule.Problem == "" }) {
			spec.Problem = r.Rules[0].Problem
		}
		all = append(all, GatewayRule{Rule: &table.Rule{Source: r.Ref, Passthrough: true}, Spec: spec})
	}
	return all
}

// IsAttached reports whether a listener has taken a route.
func IsAttached(r *model.Route, l model.ListenerRef) bool {
	return slices.ContainsFunc(r.Parents, func(p model.RouteParent) bool {
		return slices.ContainsFunc(p.Attachments, func(a model.Attachment) bool { return a.Listener == l })
	})
}

// CompareHostnames puts the more specific hostname of the Gateway API first.
func CompareHostnames(a, b string) int {
	wide := func(name string) bool { return name == "" || name[0] == '*' }
	if !wide(a) && !wide(b) {
		return strings.Compare(a, b)
	}
	return cmp.Or(model.CompareBool(wide(a), wide(b)), cmp.Compare(len(b), len(a)), strings.Compare(a, b))
}

// ListenerProblem says why a listener serves nothing; empty if it is valid.
func ListenerProblem(g *model.Gateway, l *model.Listener) (c model.Condition, invalid bool) {
	for _, all := range []model.Conditions{l.Conditions, g.Conditions} {
		for _, kind := range []string{model.Accepted, model.ResolvedRefs, model.Programmed} {
			if c, ok := all.Get(kind); ok && !c.True && !l.Valid {
				return c, true
			}
		}
	}
	return c, !l.Valid
}

// DescribeMatch says what the rule matches, such as "prefix /cart with method=POST".
func (r GatewayRule) DescribeMatch() string {
	if r.Passthrough {
		return "connections"
	}
	text := r.Type.String() + " " + cmp.Or(r.Path, "/")
	for _, c := range r.Conditions {
		text += " with " + c.Redacted()
	}
	return text
}

// Name says where the rule is written, such as "HTTPRoute default/shop, rules[1]".
func (r GatewayRule) Name() string {
	return fmt.Sprintf("%s, rules[%d]", r.Source, r.Index)
}

// String returns what the rule matches, and where it leads.
func (r GatewayRule) String() string {
	return fmt.Sprintf("%s -> %s (%s)", r.DescribeMatch(), DescribeTarget(r.Spec), r.Name())
}

// DescribeTarget says where a rule leads, such as "90% default/web:80, 10% default/next:80".
func DescribeTarget(r *model.RouteRule) string {
	switch {
	case r.Problem != "":
		return "error 500"
	case r.Policy.Redirect != nil:
		return fmt.Sprintf("redirect %d", r.Policy.Redirect.Status)
	}

	var all []string
	for _, b := range r.Backends {
		switch share := BackendFraction(r, b); share {
		case 0:
		case 1:
			all = append(all, BackendName(b))
		default:
			all = append(all, FormatPercent(share)+" "+BackendName(b))
		}
	}
	return cmp.Or(strings.Join(all, ", "), "no backend")
}

// BackendFraction returns the part of a rule's requests that one of its backends gets.
func BackendFraction(r *model.RouteRule, b model.RouteBackend) float64 {
	total := 0
	for _, other := range r.Backends {
		total += other.Weight
	}
	return float64(b.Weight) / float64(max(total, 1))
}

// FormatPercent formats a fraction.
func FormatPercent(fraction float64) string { return fmt.Sprintf("%.3g%%", 100*fraction) }

// BackendName returns a text such as "default/web:80". Other kinds than Service are named.
func BackendName(b model.RouteBackend) string {
	if b.Kind != "Service" {
		return b.Kind + " " + b.Service.String()
	}
	return table.PoolName{Service: b.Service, Port: b.Port}.String()
}

// DescribeFilters lists what happens to the requests of a rule, besides the choice of a backend.
func DescribeFilters(r *model.RouteRule) []string {
	var all []string
	if r.Auth != nil {
		all = append(all, "let in only the requests that "+BackendName(*r.Auth)+" allows")
	}

	all = append(all, describePolicyFilters(r.Policy)...)
	for _, m := range r.Mirrors {
		text := "mirror to " + BackendName(m.Backend)
		if m.Weight < m.Total {
			text = fmt.Sprintf("mirror %s to %s", FormatPercent(float64(m.Weight)/float64(m.Total)), BackendName(m.Backend))
		}
		if m.Backend.Problem != nil {
			text += ", which gets nothing: " + m.Backend.Problem.Text
		}
		all = append(all, text)
	}

	for _, b := range r.Backends {
		own := describePolicyFilters(b.Policy)
		if b.Upstream.Protocol.UsesTLS() {
			own = append(own, "use TLS, with the server name "+b.Upstream.ServerName)
		}
		for _, text := range own {
			all = append(all, fmt.Sprintf("for %s: %s", BackendName(b), text))
		}
	}
	return redact.Texts(all)
}

func describePolicyFilters(p *model.RoutePolicy) (all []string) {
	if p == nil {
		return nil
	}

	add := func(format string, v ...any) { all = append(all, fmt.Sprintf(format, v...)) }
	if r := p.Redirect; r != nil {
		add("redirect (%d), changing %s", r.Status, describeRedirect(r))
	}
	if p.PathModifier != nil {
		add("rewrite %s", describePathChange(p.PathModifier))
	}
	if len(p.Host) > 0 {
		add("rewrite the host to %s", p.Host)
	}

	for i, headers := range [][]model.Header{p.RequestHeaders, p.ResponseHeaders} {
		for _, h := range headers { // their values may be credentials
			verb := "set"
			if h.Add {
				verb = "add"
			} else if len(h.Value) == 0 {
				verb = "remove"
			}
			add("%s the %s header %s", verb, [...]string{"request", "response"}[i], h.Name)
		}
	}

	if p.CORS != nil {
		add("allow CORS for %s", cmp.Or(strings.Join(p.CORS.Origins, ", "), "no origin"))
	}
	if p.Timeout > 0 {
		add("time out after %s", p.Timeout)
	}
	if p.AttemptTimeout > 0 {
		add("time out each attempt after %s", p.AttemptTimeout)
	}
	if r := p.Retry; r != nil {
		add("retry, attempts=%d codes=%v", r.Attempts, r.Codes)
	}
	return all
}

func describeRedirect(r *model.Redirect) string {
	var all []string
	if r.Scheme != "" {
		all = append(all, "the scheme to "+r.Scheme)
	}
	if r.Host != "" {
		all = append(all, "the host to "+r.Host)
	}
	if r.Port != 0 {
		all = append(all, fmt.Sprint("the port to ", r.Port))
	}
	if r.Path != nil {
		all = append(all, describePathChange(r.Path))
	}
	return cmp.Or(strings.Join(all, ", "), "nothing")
}

func describePathChange(c *model.PathModifier) string {
	if c.Prefix {
		return "the prefix to " + cmp.Or(c.Value, "/")
	}
	return "the path to " + c.Value
}

// writeGateways prints each Gateway with its listeners and their rules.
func (p *Plan) writeGateways(b *strings.Builder) {
	for g, listeners := range p.Gateways() {
		fmt.Fprintf(b, "gateway %s class=%s%s\n", g.Ref.ObjectName, g.Class, g.Parameters.ParameterSummary())
		for _, l := range listeners {
			fmt.Fprintf(b, "  listener %s", DescribeListener(l.Listener))
			if c, invalid := ListenerProblem(g, l.Listener); invalid {
				fmt.Fprintf(b, " is invalid: %s", c.Message)
			}

			b.WriteByte('\n')
			for i, r := range l.Rules {
				if l.Protocol.IsProxied() && (i == 0 || r.Host != l.Rules[i-1].Host) {
					fmt.Fprintf(b, "    host %s\n", cmp.Or(r.Host, "(any)"))
				}
				if !l.Protocol.IsProxied() && i > 0 {
					fmt.Fprintf(b, "      nothing for %s: an older route has the listener\n", r.Source)
					continue
				}
				fmt.Fprintf(b, "      %s\n", strings.Join(append([]string{r.String()}, DescribeFilters(r.Spec)...), "; "))
			}
		}
	}
}

// DescribeListener returns a text such as "web (HTTPS, port 443, *.example.com)".
func DescribeListener(l *model.Listener) string {
	facts := []string{string(l.Protocol), fmt.Sprint("port ", l.Port)}
	if l.Passthrough {
		facts[0] += " passthrough"
	}
	if l.Hostname != "" {
		facts = append(facts, l.Hostname)
	}
	if l.Ref.Owner.Kind == model.KindListenerSet {
		facts = append(facts, "of "+l.Ref.Owner.String())
	}
	return fmt.Sprintf("%s (%s)", l.Ref.Name, strings.Join(facts, ", "))
}

// RouteProblems lists why a route is not attached to the parents that are served, or cannot be applied there.
func RouteProblems(r *model.Route) (all []string) {
	for _, parent := range r.Parents {
		for _, c := range parent.Conditions {
			if c.True == (c.Type == "PartiallyInvalid") {
				all = append(all, fmt.Sprintf("at %s: %s", parent.Ref, c))
			}
		}
	}
	return all
}
