package explain

import (
	"fmt"
	"io"
	"net/netip"
	"slices"
	"strings"
	"text/tabwriter"

	"minato/internal/model"
)

// WriteText prints the explanation for people: first the verdict, then one fact per line in the order of the
// connection's path, then suggestions.
func (r Result) WriteText(w io.Writer) error {
	tw := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	p := printer{tw}
	p.line("verdict", "%s", r.verdict())
	p.line("from", "%s", r.From)
	if r.Lookup != nil {
		p.lookup(r.Lookup)
	}
	if r.Addr.Port() != 0 {
		p.line("to", "%s/%s", r.Addr, r.Protocol)
	}
	if r.Service != "" {
		p.line("service", "%s", r.service())
	}
	p.routing(&r)
	if r.Policy != "" {
		p.line("policy", "%s (connection %s %s)", r.Policy,
			map[bool]string{true: "starts on", false: "enters at"}[r.Scope == model.Inside.String()], r.Node)
	}
	if g := r.Gateway; r.HTTP == nil && g != nil && g.proxied {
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
	p.lines("netpol", r.NetworkPolicies.lines())
	if c := r.Counted; c != nil {
		p.line("counted", "by the kernel of %s, to this port so far: %d forwarded, %d refused, %d dropped", r.Node,
			c.Forwarded, c.Refused, c.Dropped)
	}
	p.lines("kernel", r.Kernel)
	p.probe(r.Probe)
	p.lines("note", r.Notes)
	p.lines("try", r.Advice)
	if err := tw.Flush(); err != nil { // so that the long label below does not widen the lines above
		return err
	}
	p.lines("not checked", r.NotChecked.Texts())
	fmt.Fprint(tw, r.NetworkPolicies.yaml())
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

// lookup prints the steps of the search path if more than one was needed.
func (p printer) lookup(l *Lookup) {
	if len(l.Steps) == 0 {
		p.line("name", "%s", l.Name)
		return
	}
	if last := len(l.Steps) - 1; len(l.Addrs) > 0 && last == 0 {
		p.line("name", "%s", l)
		return
	}
	p.line("name", "%s, %s", l.Name, l.Resolver)
	for i, s := range l.Steps {
		p.line(first(i, "asked"), "%s: %s", s.Name, s.Answer)
	}
}

func (p printer) backends(label string, all []Choice, left []LeftOut) {
	source, slice := oneSource(all), oneSlice(all, left)
	if len(all)+len(left) > maxEndpoints {
		p.lines(label, byNode(all))
	} else {
		for i, c := range all {
			line := c.String()
			if slice == "" && c.Slice != "" {
				line += ", of EndpointSlice " + c.Slice
			}
			if !source && c.Verdict == Delivered {
				line += fmt.Sprintf(", sees %s: source IP %s", c.Source, c.SourceWhy)
			}
			p.line(first(i, label), "%s", line)
		}
	}
	if slice != "" {
		p.line("listed", "in EndpointSlice %s", slice)
	}
	if source {
		p.line("client", "source IP %s: the backend sees %s", all[0].SourceWhy, all[0].Source)
	}
	if len(all)+len(left) > maxEndpoints {
		p.lines("left out", leftOutByNode(left))
		return
	}
	for i, l := range left {
		p.line(first(i, "left out"), "%s", l.text(slice == ""))
	}
}

func (p printer) request(q *Request, g *GatewayWay) {
	if q.Certificate != "" {
		p.line("tls", "%s", q.Certificate)
	}
	if q.Route != "" {
		p.line("route", "%s", q.Route)
	}
	p.rule(g)
	others := q.Others
	if more := len(others) - maxLines; g != nil && more > 0 { // thousands of routes may share a host
		others = append(others[:maxLines:maxLines], fmt.Sprintf("and %d more (-o json lists all)", more))
	}
	p.lines("not used", others)
	p.backends("backends", q.Backends, q.LeftOut)
}

func first(i int, label string) string {
	if i == 0 {
		return label
	}
	return ""
}

// oneSource reports whether all backends answer and see the same client address, for the same reason.
func oneSource(all []Choice) bool {
	other := func(c Choice) bool {
		return c.Verdict != Delivered || c.Source != all[0].Source || c.SourceWhy != all[0].SourceWhy
	}
	return len(all) > 0 && !slices.ContainsFunc(all, other)
}

// oneSlice returns the EndpointSlice that contains all endpoints, empty if there are several.
func oneSlice(all []Choice, left []LeftOut) (name string) {
	for i, c := range all {
		if i > 0 && c.Slice != name {
			return ""
		}
		name = c.Slice
	}
	for i, l := range left {
		if i+len(all) > 0 && l.Slice != name {
			return ""
		}
		name = l.Slice
	}
	return name
}

func (r Result) service() string {
	if r.Kind == "" {
		return r.Service
	}
	if r.Port == "" {
		return fmt.Sprintf("%s, its %s", r.Service, r.Kind)
	}
	return fmt.Sprintf("%s, its %s, port %s", r.Service, r.Kind, r.Port)
}

func (r Result) verdict() string {
	if doubt := r.Doubt; doubt != "" {
		r.Doubt = ""
		return r.verdict() + "; but " + doubt
	}
	if r.DependsOnEntry() && !r.BGP.OnLAN && r.Probe == nil {
		r.BGP = nil
		return r.verdict() + ", if the router chooses " + r.Node
	}
	switch {
	case r.Reason != "":
		return string(r.Verdict) + ": " + r.Reason
	case r.Pinned != nil:
		return fmt.Sprintf("%s: to %s, which the client keeps by session affinity", r.Verdict, r.Pinned.Backend)
	}
	return fmt.Sprintf("%s: %s", r.Verdict, r.arrival())
}

// arrival says where a delivered connection arrives.
func (r Result) arrival() string {
	if len(r.Backends) == 1 {
		return "to " + r.Backends[0].Addr.String()
	}
	silent := 0
	for _, c := range r.Backends {
		if c.Verdict != Delivered {
			silent++
		}
	}
	if silent > 0 {
		return fmt.Sprintf("to one of %d backends, of which %d will not answer", len(r.Backends), silent)
	}
	return fmt.Sprintf("to one of %d backends", len(r.Backends))
}

func (l *Lookup) String() string {
	var b strings.Builder
	b.WriteString(l.Name)
	if found := l.Steps[len(l.Steps)-1].Name; found != l.Name {
		b.WriteString(" is " + found)
	}
	if l.CNAME != "" {
		fmt.Fprintf(&b, ", an alias of %s", l.CNAME)
	}
	b.WriteString(": " + few(l.Addrs))
	if l.By != "" {
		b.WriteString(", by " + l.By)
	}
	return b.String()
}

func (c Choice) String() string {
	s := fmt.Sprintf("%5.1f%%  %s%s", 100*c.Probability, written(c.Addr), place(c.Pod, c.Node))
	switch {
	case c.Verdict != Delivered:
		s += fmt.Sprintf(" (%s: %s)", c.Verdict, c.Beyond)
	case c.Beyond != "":
		s += " (" + c.Beyond + ")"
	}
	return s
}

func (l LeftOut) text(slice bool) string {
	s := written(l.Addr) + place(l.Pod, l.Node)
	if slice && l.Slice != "" {
		s += ", of EndpointSlice " + l.Slice
	}
	return s + ": " + l.Reason
}

// written formats an address without its port if the port is 0, as for a headless Service without ports.
func written(a netip.AddrPort) string {
	if a.Port() == 0 {
		return a.Addr().String()
	}
	return a.String()
}

func place(pod, node string) string {
	var s string
	if pod != "" {
		s = " pod " + pod
	}
	if node != "" {
		s += " on " + node
	}
	return s
}
