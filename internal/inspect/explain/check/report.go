package check

import (
	"cmp"
	"slices"
	"strings"

	"minato/internal/gather/facts"
	"minato/internal/inspect/explain"
	"minato/internal/model"
)

// Severity says how sure a Finding is.
type Severity string

// The severities, the worst first.
const (
	Invalid  Severity = "error"    // a manifest cannot be applied
	Broken   Severity = "broken"   // connections fail
	Doubtful Severity = "doubtful" // it looks like a mistake, but may work
	Note     Severity = "note"     // a part of an object has no effect; it leaves the exit code alone
)

func severityOf(certain bool) Severity {
	if certain {
		return Broken
	}
	return Doubtful
}

// Entry is one thing that is wrong with a Service, an Ingress, or an object of the Gateway API.
type Entry struct {
	Severity  Severity   `json:"severity"`
	Code      model.Code `json:"code"`
	Kind      string     `json:"kind"`
	Namespace string     `json:"namespace"`
	Name      string     `json:"name"`
	Field     string     `json:"field,omitempty"`    // such as spec.ports[1].targetPort
	Position  string     `json:"position,omitempty"` // FILE:LINE, for manifests
	File      string     `json:"file,omitempty"`     // of Position, with slashes; empty for stdin
	Line      int        `json:"line,omitempty"`
	Roots     []string   `json:"roots,omitempty"` // the kustomizations, or the roots of Flux or Argo CD, that have it
	// Setting is the variable, the file or the command that has an address. Only the findings about calls have one.
	Setting string   `json:"setting,omitempty"`
	Reason  string   `json:"reason"`
	Advice  []string `json:"advice,omitempty"`

	Cause model.ObjectRef `json:"-"` // such as the missing Service; may be zero
	Call  *Call           `json:"-"` // that has the Setting
}

// Call is an address that a workload is configured to call, with the verdict for a connection to it.
type Call struct {
	Kind      string          `json:"kind"` // of the workload
	Namespace string          `json:"namespace"`
	Name      string          `json:"name"`
	To        string          `json:"to"` // the scheme, the host and the port, as far as they are known
	Setting   string          `json:"setting"`
	ConfigMap string          `json:"configMap,omitempty"` // that has the setting
	Position  string          `json:"position,omitempty"`
	Service   string          `json:"service,omitempty"` // as "namespace/name"
	Verdict   explain.Verdict `json:"verdict"`
	Certain   bool            `json:"certain"`
	Code      model.Code      `json:"code,omitempty"`
	Cause     string          `json:"cause,omitempty"` // of the failure, or else the doubt

	Pod        model.ObjectName `json:"-"` // that stands for the workload
	SettingRef facts.Setting    `json:"-"`
	Address    string           `json:"-"` // To, as explain.Query has it
	Port       uint16           `json:"-"` // of To; 0 if it is not known
}

// Workload returns the object that makes the call.
func (c *Call) Workload() model.ObjectRef {
	return model.ObjectRef{Kind: c.Kind, ObjectName: model.ObjectName{Namespace: c.Namespace, Name: c.Name}}
}

// Object returns the object that the finding is about.
func (f Entry) Object() model.ObjectRef {
	return model.ObjectRef{Kind: f.Kind, ObjectName: model.ObjectName{Namespace: f.Namespace, Name: f.Name}}
}

func (f Entry) String() string {
	object := strings.TrimSpace(f.Kind + " " + strings.TrimPrefix(f.Namespace+"/"+f.Name, "/"))
	return strings.Join(slices.DeleteFunc([]string{f.Position, object, f.Reason}, func(s string) bool { return s == "" }),
		": ")
}

// Report is the answer of `minato explain --all`.
type Report struct {
	Namespace  string   `json:"namespace,omitempty"` // empty: all were checked
	Services   int      `json:"services"`            // how many were checked
	Ingresses  int      `json:"ingresses"`
	Gateways   int      `json:"gateways,omitempty"`
	Routes     int      `json:"routes,omitempty"`
	Findings   []Entry  `json:"findings"` // the worst first
	Notes      []Entry  `json:"notes,omitempty"`
	NotChecked []string `json:"notChecked,omitempty"`
	Errors     []string `json:"errors,omitempty"`  // about objects that could not be read
	Invalid    []Entry  `json:"invalid,omitempty"` // those of the Errors that are about manifests

	Calls []*Call `json:"calls,omitempty"`

	Ignored          []Entry  `json:"ignored,omitempty"` // they leave the exit code alone
	UnusedExceptions []string `json:"unusedIgnores,omitempty"`

	// The rest is only for manifests.
	Roots []string `json:"roots,omitempty"`
	// how many objects depend on something that is not in the files
	PartlyChecked int `json:"checkedInPart,omitempty"`
	// how many charts, remote bases and other sources were left out
	NotRendered int `json:"notRendered,omitempty"`
}

// AllErrors returns the Errors as findings. One that is not about a manifest has only a Reason.
func (r Report) AllErrors() []Entry {
	entries := slices.Clone(r.Invalid)
	listed := map[string]bool{}
	for _, f := range entries {
		listed[f.String()] = true
	}
	for _, text := range r.Errors {
		if !listed[text] {
			entries = append(entries, Entry{Severity: Invalid, Reason: text})
		}
	}
	return entries
}

// Merge adds the report of a root, whose name may be empty. The same finding at the same line of another root only
// gets this root too.
func (r *Report) Merge(other Report, root string) {
	var roots []string
	if root != "" {
		roots = []string{root}
	}

	merge := func(all *[]Entry, more []Entry) {
		earlier := len(*all)
		for _, f := range more {
			i := slices.IndexFunc((*all)[:earlier], func(e Entry) bool {
				return e.Position == f.Position && e.Code == f.Code && e.Field == f.Field && e.Severity == f.Severity &&
					(f.Field != "" || e.Reason == f.Reason) && (f.Call == nil || (e.Call != nil && e.Call.To == f.Call.To))
			})
			f.Roots = roots
			if i >= 0 {
				(*all)[i].Roots = slices.Compact(slices.Concat((*all)[i].Roots, roots))
			} else {
				*all = append(*all, f)
				if all == &r.Invalid {
					r.Errors = append(r.Errors, f.String())
				}
			}
		}
	}

	merge(&r.Invalid, other.Invalid)
	merge(&r.Findings, other.Findings)
	merge(&r.Notes, other.Notes)
	merge(&r.Ignored, other.Ignored)
	slices.SortStableFunc(r.Findings, func(a, b Entry) int { return cmp.Compare(a.Severity, b.Severity) })
	r.Errors = append(r.Errors, other.Errors...)
	listed := map[Call]bool{}
	for _, c := range r.Calls {
		listed[*c] = true
	}

	r.Calls = append(r.Calls, slices.DeleteFunc(other.Calls, func(c *Call) bool { return listed[*c] })...)
	earlier := len(r.NotChecked)
	for _, text := range other.NotChecked {
		if !slices.Contains(r.NotChecked[:earlier], text) {
			r.NotChecked = append(r.NotChecked, text)
		}
	}

	r.Services = r.Services + other.Services
	r.Ingresses = r.Ingresses + other.Ingresses
	r.Gateways = r.Gateways + other.Gateways
	r.Routes = r.Routes + other.Routes
	r.PartlyChecked = r.PartlyChecked + other.PartlyChecked
	r.NotRendered = r.NotRendered + other.NotRendered
}

// ExitCode returns the exit code of `minato explain --all`. A setting may be unused, so the findings about calls count
// only if strict is set.
func (r Report) ExitCode(strict bool) int {
	switch {
	case len(r.Errors) > 0:
		return 1
	case r.Count(Broken) > 0:
		return 3
	case slices.ContainsFunc(r.Findings, func(f Entry) bool { return strict || f.Setting == "" }):
		return explain.ExitUncertain
	}
	return 0
}

// Count returns the number of objects whose worst finding has a severity.
func (r Report) Count(severity Severity) (n int) {
	seen := map[[4]string]bool{}
	for _, f := range r.Findings {
		if key := [4]string{f.Kind, f.Namespace, f.Name, strings.Join(f.Roots[:min(1, len(f.Roots))], "")}; !seen[key] {
			seen[key] = true
			if f.Severity == severity {
				n++
			}
		}
	}
	return n
}

// DropRepeatedCalls removes the findings about calls that only repeat that a workload cannot reach DNS.
func (r *Report) DropRepeatedCalls() {
	blocked := map[string]bool{} // by namespace
	for _, f := range slices.Concat(r.Findings, r.Ignored) {
		if f.Code == model.PolicyBlocksDNS && f.Call == nil {
			blocked[f.Cause.Namespace] = true
		}
	}
	repeats := func(f Entry) bool { return f.Code == model.PolicyBlocksDNS && f.Call != nil && blocked[f.Namespace] }
	r.Findings, r.Notes = slices.DeleteFunc(r.Findings, repeats), slices.DeleteFunc(r.Notes, repeats)
}
