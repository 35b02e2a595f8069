package route

import (
	"cmp"
	"fmt"
	"io"
	"strings"
	"time"

	"minato/internal/model"
	"minato/internal/route/table"
	"minato/internal/text/redact"
)

// WriteText prints the plan for people and golden files: every host with its certificate and its rules in the order
// in which they are tried, then the same for every Gateway, then every pool with its backends, then what is wrong.
func (p *Plan) WriteText(w io.Writer) error {
	var b strings.Builder
	p.writeHosts(&b, "")
	for _, class := range p.Classes() {
		fmt.Fprintf(&b, "class %s at Service %s\n", class, model.ClassService(class))
		p.ClassView(class).writeHosts(&b, "  ")
	}

	p.writeStreams(&b)
	p.writeGateways(&b)
	for _, pool := range p.Pools() {
		pool.writeText(&b)
	}

	for _, problem := range p.AllClassProblems() {
		fmt.Fprintf(&b, "problem %s\n", problem)
	}

	for i := range p.snapshot.Ingresses() {
		for _, problem := range p.Findings(i.Name) {
			fmt.Fprintf(&b, "problem %s: %s\n", i.Name, problem)
		}
	}

	for r := range p.snapshot.GatewayAPI.Routes.Values() {
		for _, problem := range RouteProblems(r) {
			fmt.Fprintf(&b, "problem %s %s\n", r.Ref, problem)
		}
	}

	_, err := io.WriteString(w, b.String())
	return err
}

func (p *Plan) writeHosts(b *strings.Builder, indent string) {
	for _, h := range p.Hosts() {
		fmt.Fprintf(b, "%shost %s%s\n", indent, cmp.Or(h.Name, "(any)"), describeTLS(h))
		if s := h.ServerBlock; s != nil && len(h.AllRules()) == 0 {
			fmt.Fprintf(b, "%s  serverSnippet={%s} (%s)\n", indent, redact.Text(s.Policy.Snippet.String()), s.Source)
		}
		for _, r := range h.AllRules() {
			r = p.EffectiveRule(r)
			fmt.Fprintf(b, "%s  %s\n", indent, strings.Join(append([]string{r.String()}, RuleAttributes(h, r)...), " "))
		}
	}
}

func describeTLS(h *table.Host) string {
	switch {
	case h.Passthrough != nil:
		return " tls=passthrough"
	case h.TLS == nil:
		return ""
	case h.TLS.Certificate == nil:
		return " tls=default"
	}
	c := h.TLS.Certificate
	return fmt.Sprintf(" tls=%s names=%s until=%s", h.TLS.Secret, strings.Join(c.Names, ","),
		c.NotAfter.UTC().Format(time.DateOnly))
}

// RuleAttributes lists what happens to the requests of a rule of a host, besides the choice of a backend.
func RuleAttributes(host *table.Host, r *table.Rule) []string {
	if r.FailsClosed() {
		return []string{"closed"} // before any redirect
	}

	var all []string
	switch {
	case r.Policy.StaticResponse != nil, r.Passthrough: // whatever the protocol
	case r.Policy.HTTPSRedirect == model.RedirectAlways, r.Policy.HTTPSRedirect == model.RedirectTLSHosts &&
		host.TLS.ForNamespace(r.Source.Namespace) != nil:
		all = append(all, fmt.Sprint("http=", r.Controller.RedirectCode()))
	case r.Policy.HTTPSRedirect == model.RedirectNever:
		all = append(all, "http=served")
	}

	for _, part := range host.Partitions {
		if part.OwnerNamespace == r.Source.Namespace {
			host = part
		}
	}

	all = append(append(all, host.Security.Attributes()...), r.Controller.ParameterKeys()...)
	policy := *r.Policy
	if len(policy.Host) > 0 { // a login before the host has no scheme, so redact.Texts would miss it
		policy.Host = model.Template{{Literal: redact.URL(policy.Host.String())}}
	}

	all = append(append(all, policy.Attributes()...), snippetAttributes(r)...)
	for _, b := range secondaryBackends(r) {
		all = append(all, fmt.Sprintf("%d of %d to %s (%s)", b.Weight, r.TotalWeight(), b, b.Source))
	}
	return redact.Texts(all)
}

// secondaryBackends returns the backends that get some requests of a rule, beside the one that Rule.String names.
func secondaryBackends(r *table.Rule) (all []table.Backend) {
	total := r.TotalWeight()
	for i, b := range r.Backends {
		if i > 0 && b.Weight > 0 && b.Weight < total {
			all = append(all, b)
		}
	}
	return all
}

func (p *Pool) writeText(b *strings.Builder) {
	fmt.Fprintf(b, "pool %s %s", p.Name, p.Verdict)
	if u := p.Name.Upstream.String(); u != "" {
		b.WriteString(" " + u)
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
	for _, be := range p.Backends {
		fmt.Fprintf(b, "  backend %s%s\n", be.Addr, describePod(be))
	}
	for _, l := range p.Excluded {
		fmt.Fprintf(b, "  left out %s%s: %s\n", l.Backend.Addr, describePod(l.Backend), l.Reason)
	}
}

func describePod(b *model.Backend) string {
	var s string
	if b.Pod != "" {
		s += " " + b.Pod
	}
	if b.NodeName != "" {
		s += " on " + b.NodeName
	}
	return s
}
