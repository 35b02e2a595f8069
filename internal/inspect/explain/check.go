package explain

import (
	"cmp"
	"fmt"
	"io"
	"slices"
	"text/tabwriter"

	"minato/internal/model"
	"minato/internal/text/plural"
)

// Severity says how sure a Finding is.
type Severity string

// The severities, the worst first.
const (
	Broken   Severity = "broken"   // connections fail
	Doubtful Severity = "doubtful" // it looks like a mistake, but may work
	Note     Severity = "note"     // a part of an object has no effect; it leaves the exit code alone
)

// Finding is one thing that is wrong with a Service, an Ingress, or an object of the Gateway API.
type Finding struct {
	Severity  Severity   `json:"severity"`
	Code      model.Code `json:"code"`
	Kind      string     `json:"kind"`
	Namespace string     `json:"namespace"`
	Name      string     `json:"name"`
	Field     string     `json:"field,omitempty"`    // such as spec.ports[1].targetPort
	Position  string     `json:"position,omitempty"` // FILE:LINE, for manifests
	Reason    string     `json:"reason"`
	Advice    []string   `json:"advice,omitempty"`

	Cause model.ObjectRef `json:"-"` // such as the missing Service; may be zero
}

// Report is the answer of `minato explain --all`.
type Report struct {
	Services   int       `json:"services"` // how many were checked
	Ingresses  int       `json:"ingresses"`
	Gateways   int       `json:"gateways,omitempty"`
	Routes     int       `json:"routes,omitempty"`
	Findings   []Finding `json:"findings"` // the worst first
	Notes      []Finding `json:"notes,omitempty"`
	NotChecked []string  `json:"notChecked,omitempty"`
	Errors     []string  `json:"errors,omitempty"` // about objects that could not be read
}

// Check looks at every Service, Ingress, Gateway and route of a namespace; "" stands for all. Unlike Explain, it has no
// client in mind, and the work for each object does not grow with the number of the others.
func Check(w World, namespace string) Report {
	w.Zone.Domain = cmp.Or(w.Zone.Domain, defaultDomain)
	w.Symptoms = nil // it would be a request for each broken Service
	c := newChecker(&w)
	services := w.Snapshot.Services()
	if namespace != "" {
		services = w.Snapshot.ServicesIn(namespace)
	}
	for s := range services {
		c.report.Services++
		c.service(s)
	}
	for i := range w.Snapshot.Ingresses() {
		if namespace == "" || i.Name.Namespace == namespace {
			c.report.Ingresses++
			c.ingress(i)
		}
	}
	c.gatewayAPI(namespace)
	if w.Sockets == nil && c.report.Services > 0 {
		c.report.NotChecked = append(c.report.NotChecked, "whether programs listen at the ports that pods declare")
	}
	if !w.Planned && namespace != "" && !w.Snapshot.HasNamespace(namespace) && w.Only == nil {
		c.report.Errors = append(c.report.Errors, fmt.Sprintf("there is no namespace %q", namespace))
	}
	slices.SortStableFunc(c.report.Findings, func(a, b Finding) int { return cmp.Compare(w.rank(a), w.rank(b)) })
	return c.report
}

// rank orders findings by severity, and then by the number of clients that they are likely to affect.
func (w *World) rank(f Finding) (rank int) {
	switch s := w.Snapshot.Service(model.ServiceName{Namespace: f.Namespace, Name: f.Name}); {
	case f.Kind != "Service" || s == nil:
		rank = 2
	case s.Name == w.DNS:
	case s.Type == model.TypeLoadBalancer || s.Type == model.TypeNodePort:
		rank = 1
	default:
		rank = 3
	}
	if f.Severity != Broken {
		rank += 4
	}
	return rank
}

// ExitCode returns the exit code of `minato explain --all`.
func (r Report) ExitCode() int {
	switch {
	case len(r.Errors) > 0:
		return 1
	case r.count(Broken) > 0:
		return 3
	case len(r.Findings) > 0:
		return 6
	}
	return 0
}

// count returns the number of objects whose worst finding has a severity.
func (r Report) count(severity Severity) (n int) {
	seen := map[[3]string]bool{}
	for _, f := range r.Findings {
		if key := [3]string{f.Kind, f.Namespace, f.Name}; !seen[key] {
			if seen[key] = true; f.Severity == severity {
				n++
			}
		}
	}
	return n
}

// WriteText prints the report for people.
func (r Report) WriteText(w io.Writer) error {
	tw := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	p := printer{tw}
	others := " and " + plural.Of(r.Ingresses, "Ingress")
	if r.Gateways+r.Routes > 0 {
		others = fmt.Sprintf(", %s, %s and %s", plural.Of(r.Ingresses, "Ingress"), plural.Of(r.Gateways, "Gateway"),
			plural.Of(r.Routes, "route"))
	}
	p.line("checked", "%s%s: %d broken, %d doubtful", plural.Of(r.Services, "Service"), others, r.count(Broken),
		r.count(Doubtful))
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
