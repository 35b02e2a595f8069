// Package printer prints the answers of `minato explain` for people.
package printer

import (
	"fmt"
	"io"
	"slices"
	"text/tabwriter"

	"minato/internal/inspect/explain"
	"minato/internal/inspect/explain/check"
	"minato/internal/model"
	"minato/internal/text/plural"
)

// Result prints an explanation: first the verdict, then one fact per line in the order of the
// connection's path, then suggestions.
func Result(w io.Writer, r explain.Result) error {
	tw := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	p := printer{tw}
	p.line("verdict", "%s", r.Headline())
	p.line("from", "%s", r.From)
	if r.Lookup != nil {
		p.lookup(r.Lookup)
	}
	if r.Addr.Port() != 0 {
		p.line("to", "%s/%s", r.Addr, r.Protocol)
	}
	if r.Service != "" {
		p.line("service", "%s", service(r))
	}
	p.routing(&r)
	if r.Policy != "" {
		p.line("policy", "%s (connection %s %s)", r.Policy,
			map[bool]string{true: "starts on", false: "enters at"}[r.Scope == model.Inside.String()], r.Node)
	}
	if g := r.Gateway; r.HTTP == nil && g != nil && g.Proxied {
		p.backends("proxies", r.Backends, r.LeftOut)
		p.gateway(g)
		p.rule(g)
	} else if r.HTTP == nil {
		p.gateway(r.Gateway)
		if g := r.Gateway; g != nil && g.Route != "" {
			p.line("route", "%s", g.Route)
		}
		p.rule(r.Gateway)
		p.backends("backends", r.Backends, r.LeftOut)
	} else {
		p.backends("proxies", r.Backends, r.LeftOut)
		p.gateway(r.Gateway)
		p.request(r.HTTP, r.Gateway)
	}
	p.lines("netpol", decisions(r.NetworkPolicies))
	if c := r.Counted; c != nil {
		p.line("counted", "by the kernel of %s, to this port so far: %d forwarded, %d refused, %d dropped%s", r.Node,
			c.Forwarded, c.Refused, c.Dropped, map[bool]string{true: ", before NetworkPolicies"}[r.NetworkPolicies != nil])
	}
	p.lines("kernel", r.Kernel)
	p.probe(r.Probe)
	p.lines("note", r.Notes)
	p.lines("try", r.Advice)
	if err := tw.Flush(); err != nil { // so that the long label below does not widen the lines above
		return err
	}
	p.lines("not checked", r.NotChecked.Texts())
	if n := r.NetworkPolicies; n != nil { // not indented, so that the policies can be copied
		fmt.Fprint(tw, model.Prefixed("\n", n.Allow))
	}
	return tw.Flush()
}

// Report prints the answer of `minato explain --all`.
func Report(w io.Writer, r check.Report) error {
	tw := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	p := printer{tw}
	others := " and " + plural.Of(r.Ingresses, "Ingress")
	if r.Gateways+r.Routes > 0 {
		others = fmt.Sprintf(", %s, %s and %s", plural.Of(r.Ingresses, "Ingress"), plural.Of(r.Gateways, "Gateway"),
			plural.Of(r.Routes, "route"))
	}
	p.line("checked", "%s%s: %d broken, %d doubtful", plural.Of(r.Services, "Service"), others, r.Count(check.Broken),
		r.Count(check.Doubtful))
	p.lines("error", r.Errors)
	for _, f := range slices.Concat(r.Findings, r.Notes) {
		at := ""
		if f.Position != "" {
			at = f.Position + ": "
		}
		p.line(string(f.Severity), "%s%s %s/%s: %s", at, f.Kind, f.Namespace, f.Name, f.Reason)
		p.lines("  try", f.Advice)
	}
	p.lines("not checked", r.NotChecked)
	return tw.Flush()
}

type printer struct{ w io.Writer }

func (p printer) line(label, format string, v ...any) {
	fmt.Fprintf(p.w, "%s\t%s\n", label, fmt.Sprintf(format, v...))
}

func (p printer) lines(label string, all []string) {
	for i, l := range all {
		p.line(first(i, label), "%s", l)
	}
}

func first(i int, label string) string {
	if i == 0 {
		return label
	}
	return ""
}
