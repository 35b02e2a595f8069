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

// GatewayRule is one match of a route on a listener, with the context needed to show it to users.
type GatewayRule struct {
	*table.Rule
	Host string           // the hostname from the route's spec; empty for any host
	Spec *model.RouteRule // the route rule that it was compiled from
}

// ListenerRules is a listener with its rules, in the order in which they are tried.
type ListenerRules struct {
	*model.Listener
	Rules []GatewayRule
}

// Gateways iterates over the Gateways that minato serves, each with all its listeners.
func (p *Plan) Gateways() iter.Seq2[*model.Gateway, []ListenerRules] {
	return func(yield func(*model.Gateway, []ListenerRules) bool) {
		for gw := range p.snapshot.GatewayAPI.Gateways.Values() {
			var listeners []ListenerRules
			for _, listener := range gw.AllListeners() {
				listeners = append(listeners, ListenerRules{Listener: listener, Rules: p.listenerRules(gw, listener)})
			}
			if gw.Served && !yield(gw, listeners) {
				return
			}
		}
	}
}

// listenerRules returns the rules of a listener in the order in which they are tried. An invalid listener has none.
func (p *Plan) listenerRules(gw *model.Gateway, listener *model.Listener) []GatewayRule {
	if !listener.Valid {
		return nil
	}
	if !listener.Protocol.IsProxied() {
		return p.l4Rules(listener)
	}

	var rules []GatewayRule
	for _, host := range p.listenerHosts(gw, listener) {
		for _, rule := range slices.Concat(host.TLSStreamRules, host.Rules.All()) {
			route := p.snapshot.GatewayAPI.Route(rule.Source)
			rules = append(rules, GatewayRule{Rule: rule, Host: host.Name, Spec: &route.Rules[rule.Index]})
		}
	}
	return rules
}

// listenerHosts returns the compiled hosts of a listener, the most specific first.
func (p *Plan) listenerHosts(gw *model.Gateway, listener *model.Listener) []*table.Host {
	port := p.GatewayPort(gw.Ref.ObjectName, listener.Port)
	if port == nil {
		return nil
	}
	compiled := port.Listeners.Get(table.HostPattern{Name: listener.Hostname, MultiLabel: true})
	if compiled == nil {
		return nil
	}

	mostSpecificFirst := func(a, b *table.Host) int { return CompareHostnames(a.Name, b.Name) }
	return slices.SortedFunc(compiled.Hosts.All(), mostSpecificFirst)
}

// HiddenRouteRules iterates over the findings about protected rules on a Gateway that a regular expression hides. Each
// comes with the routes of both rules in turn.
func (p *Plan) HiddenRouteRules(gw *model.Gateway) iter.Seq2[model.ObjectRef, model.Finding] {
	return func(yield func(model.ObjectRef, model.Finding) bool) {
		for _, listener := range gw.AllListeners() {
			for _, host := range p.listenerHosts(gw, listener) {
				for _, hidden := range table.FindHidden(host.Rules.All()) {
					finding := hidden.Finding("host " + cmp.Or(host.Name, listener.Hostname, "*"))
					if !yield(hidden.Rule.Source, finding) || !yield(hidden.Winner.Source, finding) {
						return
					}
				}
			}
		}
	}
}

// l4Rules returns one rule for each route of a TCP or UDP listener, oldest first. These routes are not in the table.
// Only the first one receives connections.
func (p *Plan) l4Rules(listener *model.Listener) []GatewayRule {
	var routes []*model.Route
	for route := range p.snapshot.GatewayAPI.Routes.Values() {
		if len(route.Rules) > 0 && IsAttached(route, listener.Ref) {
			routes = append(routes, route)
		}
	}
	slices.SortFunc(routes, func(a, b *model.Route) int { return a.CompareAge(&b.ObjectMeta) })

	var rules []GatewayRule
	isValid := func(rule model.RouteRule) bool { return rule.Problem == "" }
	for _, route := range routes {
		// Merge the rules of the route into one, which is invalid only if all of them are.
		spec := &model.RouteRule{Policy: route.Rules[0].Policy}
		for _, rule := range route.Rules { // older versions of the API allow several rules
			spec.Backends = append(spec.Backends, rule.Backends...)
		}
		if !slices.ContainsFunc(route.Rules, isValid) {
			spec.Problem = route.Rules[0].Problem
		}
		rules = append(rules, GatewayRule{Rule: &table.Rule{Source: route.Ref, Passthrough: true}, Spec: spec})
	}
	return rules
}

// IsAttached reports whether a route is attached to a listener.
func IsAttached(route *model.Route, listener model.ListenerRef) bool {
	for _, parent := range route.Parents {
		for _, attachment := range parent.Attachments {
			if attachment.Listener == listener {
				return true
			}
		}
	}
	return false
}

// CompareHostnames orders Gateway API hostnames from most to least specific: exact names, then wildcards from longest
// to shortest, then the empty hostname.
func CompareHostnames(a, b string) int {
	isWildcard := func(name string) bool { return name == "" || name[0] == '*' }
	if !isWildcard(a) && !isWildcard(b) {
		return strings.Compare(a, b)
	}
	return cmp.Or(model.CompareBool(isWildcard(a), isWildcard(b)), cmp.Compare(len(b), len(a)), strings.Compare(a, b))
}

// ListenerProblem reports whether a listener is invalid. cause is the first false status condition of the listener or
// its Gateway, and is zero if there is none.
func ListenerProblem(gw *model.Gateway, listener *model.Listener) (cause model.Condition, invalid bool) {
	if listener.Valid {
		return model.Condition{}, false
	}

	for _, conditions := range []model.Conditions{listener.Conditions, gw.Conditions} {
		for _, conditionType := range []string{model.Accepted, model.ResolvedRefs, model.Programmed} {
			if condition, ok := conditions.Get(conditionType); ok && !condition.True {
				return condition, true
			}
		}
	}
	return model.Condition{}, true
}

// DescribeMatch describes what the rule matches, such as "prefix /cart with method=POST".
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

// Name identifies the rule in its route, such as "HTTPRoute default/shop, rules[1]".
func (r GatewayRule) Name() string {
	return fmt.Sprintf("%s, rules[%d]", r.Source, r.Index)
}

// String describes what the rule matches and where it sends traffic.
func (r GatewayRule) String() string {
	return fmt.Sprintf("%s -> %s (%s)", r.DescribeMatch(), DescribeTarget(r.Spec), r.Name())
}

// DescribeTarget describes where a rule sends traffic, such as "90% default/web:80, 10% default/next:80".
func DescribeTarget(rule *model.RouteRule) string {
	switch {
	case rule.Problem != "":
		return "error 500"
	case rule.Policy.Redirect != nil:
		return fmt.Sprintf("redirect %d", rule.Policy.Redirect.Status)
	}

	var targets []string
	for _, backend := range rule.Backends {
		fraction := BackendFraction(rule, backend)
		if fraction == 1 {
			targets = append(targets, BackendName(backend))
		} else if fraction != 0 {
			targets = append(targets, FormatPercent(fraction)+" "+BackendName(backend))
		}
	}
	return cmp.Or(strings.Join(targets, ", "), "no backend")
}

// BackendFraction returns the fraction of a rule's requests that one of its backends receives.
func BackendFraction(rule *model.RouteRule, backend model.RouteBackend) float64 {
	var total int
	for _, b := range rule.Backends {
		total += b.Weight
	}
	return float64(backend.Weight) / float64(max(total, 1))
}

// FormatPercent formats a fraction as a percentage with up to three significant digits.
func FormatPercent(fraction float64) string { return fmt.Sprintf("%.3g%%", 100*fraction) }

// BackendName returns a name such as "default/web:80". If the backend is not a Service, the name starts with its kind.
func BackendName(backend model.RouteBackend) string {
	if backend.Kind != "Service" {
		return backend.Kind + " " + backend.Service.String()
	}
	return table.PoolName{Service: backend.Service, Port: backend.Port}.String()
}

// DescribeFilters describes everything that a rule does to its requests apart from choosing a backend. Credentials are
// redacted.
func DescribeFilters(rule *model.RouteRule) []string {
	var filters []string
	if rule.HasProtectionFilter() {
		filters = append(filters, describeProtection(rule.Policy))
	}
	if rule.Auth != nil {
		filters = append(filters, "let in only the requests that "+BackendName(*rule.Auth)+" allows")
	}
	filters = append(filters, describePolicyFilters(rule.Policy)...)
	for _, mirror := range rule.Mirrors {
		filters = append(filters, describeMirror(mirror))
	}

	for _, backend := range rule.Backends {
		backendFilters := describePolicyFilters(backend.Policy)
		if backend.Upstream.Protocol.UsesTLS() {
			backendFilters = append(backendFilters, "use TLS, with the server name "+backend.Upstream.ServerName)
		}
		for _, text := range backendFilters {
			filters = append(filters, fmt.Sprintf("for %s: %s", BackendName(backend), text))
		}
	}
	return redact.Texts(filters)
}

// describeProtection describes the settings that a rule gets from its ConfigMap. A closed rule has none.
func describeProtection(policy *model.RoutePolicy) string {
	protection := model.RoutePolicy{Limits: policy.Limits, MaxBody: policy.MaxBody}
	if policy.Access != nil {
		protection.Access = new(*policy.Access)
		protection.Access.External = nil // it comes from the ExternalAuth filter
	}
	settings := strings.Join(protection.Attributes(), " ")
	return "protect with ConfigMap " + policy.ProtectionConfigMap + model.PrefixIfNotEmpty(": ", settings)
}

// DescribeListenerFilters describes what a listener does to its requests before it chooses a rule.
func DescribeListenerFilters(listener *model.Listener) []string {
	var filters []string
	for _, auth := range listener.Auth {
		text := fmt.Sprintf("on listener %s: let in only the requests that %s allows", listener.Ref.Name,
			BackendName(auth.Server))
		if auth.IdentityHeader != "" {
			text += " with the header " + auth.IdentityHeader
		}
		if auth.Server.Problem != nil {
			text += ", but it cannot be asked: " + auth.Server.Problem.Text
		}
		filters = append(filters, text)
	}
	return filters
}

func describeMirror(mirror model.RouteMirror) string {
	text := "mirror to " + BackendName(mirror.Backend)
	if mirror.Weight < mirror.WeightTotal {
		fraction := float64(mirror.Weight) / float64(mirror.WeightTotal)
		text = fmt.Sprintf("mirror %s to %s", FormatPercent(fraction), BackendName(mirror.Backend))
	}
	if mirror.Backend.Problem != nil {
		text += ", which gets nothing: " + mirror.Backend.Problem.Text
	}
	return text
}

// describePolicyFilters describes the filters, timeouts and retries of a policy, which may be nil.
func describePolicyFilters(policy *model.RoutePolicy) []string {
	if policy == nil {
		return nil
	}

	var filters []string
	addf := func(format string, args ...any) { filters = append(filters, fmt.Sprintf(format, args...)) }
	if policy.Redirect != nil {
		addf("redirect (%d), changing %s", policy.Redirect.Status, describeRedirect(policy.Redirect))
	}
	if policy.PathModifier != nil {
		addf("rewrite %s", describePathChange(policy.PathModifier))
	}
	if len(policy.Host) > 0 {
		addf("rewrite the host to %s", policy.Host)
	}

	for _, header := range policy.RequestHeaders {
		filters = append(filters, describeHeaderChange("request", header))
	}
	for _, header := range policy.ResponseHeaders {
		filters = append(filters, describeHeaderChange("response", header))
	}

	if policy.CORS != nil {
		addf("allow CORS for %s", cmp.Or(strings.Join(policy.CORS.Origins, ", "), "no origin"))
	}
	if policy.Timeout > 0 {
		addf("time out after %s", policy.Timeout)
	}
	if policy.AttemptTimeout > 0 {
		addf("time out each attempt after %s", policy.AttemptTimeout)
	}
	if policy.Retry != nil {
		addf("retry, attempts=%d codes=%v", policy.Retry.Attempts, policy.Retry.Codes)
	}
	return filters
}

// describeHeaderChange describes a header modifier. It omits the value, which may be a credential.
func describeHeaderChange(direction string, header model.Header) string {
	verb := "set"
	if header.Add {
		verb = "add"
	} else if len(header.Value) == 0 {
		verb = "remove"
	}
	return fmt.Sprintf("%s the %s header %s", verb, direction, header.Name)
}

// describeRedirect lists the parts of the URL that a redirect changes.
func describeRedirect(redirect *model.Redirect) string {
	var changes []string
	if redirect.Scheme != "" {
		changes = append(changes, "the scheme to "+redirect.Scheme)
	}
	if redirect.Host != "" {
		changes = append(changes, "the host to "+redirect.Host)
	}
	if redirect.Port != 0 {
		changes = append(changes, fmt.Sprint("the port to ", redirect.Port))
	}
	if redirect.Path != nil {
		changes = append(changes, describePathChange(redirect.Path))
	}
	return cmp.Or(strings.Join(changes, ", "), "nothing")
}

func describePathChange(change *model.PathModifier) string {
	if change.ReplacePrefixOnly {
		return "the prefix to " + cmp.Or(change.Value, "/")
	}
	return "the path to " + change.Value
}

func (p *Plan) writeGateways(b *strings.Builder) {
	for gw, listeners := range p.Gateways() {
		fmt.Fprintf(b, "gateway %s class=%s%s\n", gw.Ref.ObjectName, gw.Class, gw.Parameters.ParameterSummary())
		for _, listener := range listeners {
			writeListener(b, gw, listener)
		}
	}
}

func writeListener(b *strings.Builder, gw *model.Gateway, listener ListenerRules) {
	fmt.Fprintf(b, "  listener %s", DescribeListener(listener.Listener))
	if cause, invalid := ListenerProblem(gw, listener.Listener); invalid {
		fmt.Fprintf(b, " is invalid: %s", cause.Message)
	}
	b.WriteByte('\n')
	for _, filter := range DescribeListenerFilters(listener.Listener) {
		fmt.Fprintf(b, "    %s\n", filter)
	}

	proxied := listener.Protocol.IsProxied()
	for i, rule := range listener.Rules {
		// A TCP or UDP listener sends all connections to its first route.
		if !proxied && i > 0 {
			fmt.Fprintf(b, "      nothing for %s: an older route has the listener\n", rule.Source)
			continue
		}

		startsHost := i == 0 || rule.Host != listener.Rules[i-1].Host
		if proxied && startsHost {
			fmt.Fprintf(b, "    host %s\n", cmp.Or(rule.Host, "(any)"))
		}
		parts := append([]string{rule.String()}, DescribeFilters(rule.Spec)...)
		fmt.Fprintf(b, "      %s\n", strings.Join(parts, "; "))
	}
}

// DescribeListener returns a description such as "web (HTTPS, port 443, *.example.com)".
func DescribeListener(listener *model.Listener) string {
	protocol := string(listener.Protocol)
	if listener.Passthrough {
		protocol += " passthrough"
	}

	details := []string{protocol, fmt.Sprint("port ", listener.Port)}
	if listener.Hostname != "" {
		details = append(details, listener.Hostname)
	}
	if listener.Ref.Owner.Kind == model.KindListenerSet {
		details = append(details, "of "+listener.Ref.Owner.String())
	}
	return fmt.Sprintf("%s (%s)", listener.Ref.Name, strings.Join(details, ", "))
}

// RouteProblems lists the status conditions that explain why a route is not attached to a served parent, or cannot be
// fully applied there.
func RouteProblems(route *model.Route) []string {
	var problems []string
	for _, parent := range route.Parents {
		for _, condition := range parent.Conditions {
			isProblem := !condition.True
			if condition.Type == "PartiallyInvalid" { // unlike the other conditions, True is the bad state
				isProblem = condition.True
			}
			if isProblem {
				problems = append(problems, fmt.Sprintf("at %s: %s", parent.Ref, condition))
			}
		}
	}
	return problems
}
