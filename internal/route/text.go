package route

import (
	"cmp"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"minato/internal/model"
	"minato/internal/route/table"
	"minato/internal/text/redact"
)

// WriteText prints the plan for users and golden files. It lists every host with its certificate and its rules in the
// order in which they are tried. Streams, Gateways, pools and problems follow.
func (p *Plan) WriteText(w io.Writer) error {
	var b strings.Builder
	p.writeHosts(&b, "")
	for _, class := range p.DedicatedClasses() {
		fmt.Fprintf(&b, "class %s at Service %s\n", class, model.ClassService(class))
		p.ClassView(class).writeHosts(&b, "  ")
	}

	p.writeStreams(&b)
	p.writeGateways(&b)
	for _, pool := range p.Pools() {
		pool.writeText(&b)
	}

	for _, problem := range p.AllProblems() {
		fmt.Fprintf(&b, "problem %s\n", problem)
	}

	_, err := io.WriteString(w, b.String())
	return err
}

// AllProblems lists the problems of all IngressClasses, Ingresses and routes. Each one names its object.
func (p *Plan) AllProblems() []string {
	problems := slices.Clone(p.AllClassProblems())
	for ing := range p.snapshot.Ingresses() {
		for _, problem := range p.Findings(ing.Name) {
			problems = append(problems, fmt.Sprintf("%s: %s", ing.Name, problem))
		}
	}
	for route := range p.snapshot.GatewayAPI.Routes.Values() {
		for _, problem := range RouteProblems(route) {
			problems = append(problems, fmt.Sprintf("%s %s", route.Ref, problem))
		}
	}
	return problems
}

func (p *Plan) writeHosts(b *strings.Builder, indent string) {
	for _, host := range p.Hosts() {
		fmt.Fprintf(b, "%shost %s%s\n", indent, cmp.Or(host.Name, "(any)"), describeTLS(host))

		rules := host.AllRules()
		if server := host.ServerBlock; server != nil && len(rules) == 0 {
			snippet := redact.Text(server.Policy.Snippet.String())
			fmt.Fprintf(b, "%s  serverSnippet={%s} (%s)\n", indent, snippet, server.Source)
		}

		for _, rule := range rules {
			effective := p.EffectiveRule(rule)
			parts := append([]string{effective.String()}, RuleAttributes(host, effective)...)
			fmt.Fprintf(b, "%s  %s\n", indent, strings.Join(parts, " "))
		}
	}
}

// describeTLS returns the certificate attributes of a host with a leading space, or "" if it has no TLS.
func describeTLS(host *table.Host) string {
	switch {
	case host.Passthrough != nil:
		return " tls=passthrough"
	case host.TLS == nil:
		return ""
	case host.TLS.Certificate == nil:
		return " tls=default"
	}

	cert := host.TLS.Certificate
	return fmt.Sprintf(" tls=%s names=%s until=%s",
		host.TLS.Secret, strings.Join(cert.Names, ","), cert.NotAfter.UTC().Format(time.DateOnly))
}

// RuleAttributes describes everything that a rule of host does to its requests apart from choosing the main backend.
// Credentials are redacted.
func RuleAttributes(host *table.Host, rule *table.Rule) []string {
	if rule.FailsClosed() {
		return []string{"closed"} // requests are rejected before any redirect
	}

	// Rules without a host have separate TLS settings for each namespace.
	security := host.TLSSettings
	for _, partition := range host.NamespacePartitions {
		if partition.OwnerNamespace == rule.Source.Namespace {
			security = partition.TLSSettings
		}
	}

	var attrs []string
	if attr := plainHTTPAttribute(host, rule, security); attr != "" {
		attrs = append(attrs, attr)
	}
	attrs = append(attrs, security.Attributes()...)
	attrs = append(attrs, rule.ProxyConfig.ParameterKeys()...)

	// Redact the Host value separately. "user:password@host" has no scheme, so redact.Texts would miss the password.
	policy := *rule.Policy
	if len(policy.Host) > 0 {
		policy.Host = model.Template{{Literal: redact.URL(policy.Host.String())}}
	}
	attrs = append(attrs, policy.Attributes()...)
	attrs = append(attrs, snippetAttributes(rule)...)

	for _, b := range secondaryBackends(rule) {
		attrs = append(attrs, fmt.Sprintf("%d of %d to %s (%s)", b.Weight, rule.TotalWeight(), b, b.Source))
	}
	return redact.Texts(attrs)
}

// plainHTTPAttribute returns "http=308" (or another status) if a rule redirects plain HTTP to HTTPS, and "http=served"
// if the redirect is turned off, or "http=403" if the host then needs a client certificate. Otherwise it returns "".
func plainHTTPAttribute(host *table.Host, rule *table.Rule, security *model.HostTLS) string {
	if rule.Policy.StaticResponse != nil || rule.Passthrough {
		return "" // the rule treats HTTP and HTTPS alike, or serves no HTTP
	}

	mode := rule.Policy.HTTPSRedirect
	hasTLS := host.TLS.ForNamespace(rule.Source.Namespace) != nil
	switch {
	case mode == model.RedirectAlways || (mode == model.RedirectTLSHosts && hasTLS):
		return fmt.Sprint("http=", rule.ProxyConfig.RedirectCode())
	case security != nil && security.ClientAuth.RequiresCertificate() && !rule.ServesACMEChallenges():
		return "http=403"
	case mode == model.RedirectNever:
		return "http=served"
	}
	return ""
}

// secondaryBackends returns the backends that get a share of a rule's requests besides the main backend, such as a
// canary.
func secondaryBackends(rule *table.Rule) []table.Backend {
	var backends []table.Backend
	total := rule.TotalWeight()
	for i, b := range rule.Backends {
		if i > 0 && b.Weight > 0 && b.Weight < total {
			backends = append(backends, b)
		}
	}
	return backends
}

func (p *Pool) writeText(b *strings.Builder) {
	fmt.Fprintf(b, "pool %s %s", p.Name, p.Verdict)
	if upstream := p.Name.Upstream.String(); upstream != "" {
		b.WriteString(" " + upstream)
	}
	b.WriteByte('\n')
	p.writeBackends(b)
}

func (p *Pool) writeBackends(b *strings.Builder) {
	if p.Name.Host != "" {
		fmt.Fprintf(b, "  backend %s (proxy_pass)\n", p.External)
	} else if p.External != (ExternalAddr{}) {
		fmt.Fprintf(b, "  backend %s (ExternalName)\n", p.External)
	}

	for _, backend := range p.Backends {
		fmt.Fprintf(b, "  backend %s%s\n", backend.Addr, describePod(backend))
	}
	for _, excluded := range p.Excluded {
		fmt.Fprintf(b, "  left out %s%s: %s\n", excluded.Backend.Addr, describePod(excluded.Backend), excluded.Reason)
	}
}

// describePod returns the pod and the node of a backend with a leading space, as far as they are known.
func describePod(backend *model.Backend) string {
	var text string
	if backend.Pod != "" {
		text += " " + backend.Pod
	}
	if backend.NodeName != "" {
		text += " on " + backend.NodeName
	}
	return text
}
