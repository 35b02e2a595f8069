package check

import (
	"cmp"
	"slices"
	"strings"

	"minato/internal/gather/facts"
	"minato/internal/inspect/explain"
	"minato/internal/model"
)

// Severity says how serious and how certain an Entry is.
type Severity string

// The severities, the worst first.
const (
	Invalid  Severity = "error"    // a manifest cannot be applied
	Broken   Severity = "broken"   // connections fail
	Doubtful Severity = "doubtful" // it looks like a mistake, but may work
	Note     Severity = "note"     // a part of an object has no effect; does not affect the exit code
)

func brokenOrDoubtful(certain bool) Severity {
	if certain {
		return Broken
	}
	return Doubtful
}

// Entry is one finding about a Service, an Ingress, or a Gateway API object.
type Entry struct {
	Severity  Severity   `json:"severity"`
	Code      model.Code `json:"code"`
	Kind      string     `json:"kind"`
	Namespace string     `json:"namespace"`
	Name      string     `json:"name"`
	Field     string     `json:"field,omitempty"`    // such as spec.ports[1].targetPort
	Position  string     `json:"position,omitempty"` // FILE:LINE, for manifests
	File      string     `json:"file,omitempty"`     // the file of Position, with forward slashes; empty for stdin
	Line      int        `json:"line,omitempty"`
	Roots     []string   `json:"roots,omitempty"` // the top-level kustomizations, or Flux or Argo CD objects, it is in
	// Setting is set only for a finding about a Call. It names the environment variable, file or command that contains the
	// called address.
	Setting string   `json:"setting,omitempty"`
	Reason  string   `json:"reason"`
	Advice  []string `json:"advice,omitempty"`
	// IsAdvisory is true if the finding changes the exit code only with --strict. New checks set it, so that an upgrade
	// does not fail a pipeline that has passed.
	IsAdvisory bool `json:"advisory,omitempty"`

	Cause model.ObjectRef `json:"-"` // the object at fault, such as a missing Service; may be zero
	Call  *Call           `json:"-"` // set only for a finding about a Call
	// LacksEvidence is true if nothing else points to a mistake. For manifests, such a finding is only a note.
	LacksEvidence bool `json:"-"`
	// RootCause is set if Reason is only a symptom. Advice contains the same text, with the cause and its fix joined.
	RootCause model.Finding `json:"-"`
}

// Call is an address that a workload is configured to call, with the verdict for a connection to it.
type Call struct {
	Kind      string          `json:"kind"` // the workload's kind
	Namespace string          `json:"namespace"`
	Name      string          `json:"name"`
	To        string          `json:"to"` // the scheme, the host and the port, as far as they are known
	Setting   string          `json:"setting"`
	ConfigMap string          `json:"configMap,omitempty"` // the ConfigMap that holds the setting
	Position  string          `json:"position,omitempty"`
	Service   string          `json:"service,omitempty"` // as "namespace/name"
	Verdict   explain.Verdict `json:"verdict"`
	Certain   bool            `json:"certain"`
	Code      model.Code      `json:"code,omitempty"`
	Cause     string          `json:"cause,omitempty"` // why the call fails, or may fail

	Pod        model.ObjectName `json:"-"` // a representative pod of the workload
	SettingRef facts.Setting    `json:"-"`
	Address    string           `json:"-"` // the To field, rewritten as a destination for explain.Query
	Port       uint16           `json:"-"` // the port of To; 0 if unknown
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
	parts := slices.DeleteFunc([]string{f.Position, object, f.Reason}, func(s string) bool { return s == "" })
	return strings.Join(parts, ": ")
}

// Report is the result of `minato explain --all`.
type Report struct {
	Namespace  string   `json:"namespace,omitempty"` // empty if all namespaces were checked
	Services   int      `json:"services"`            // the number of Services that were checked
	Ingresses  int      `json:"ingresses"`
	Gateways   int      `json:"gateways,omitempty"`
	Routes     int      `json:"routes,omitempty"`
	Findings   []Entry  `json:"findings"` // the worst first
	Notes      []Entry  `json:"notes,omitempty"`
	NotChecked []string `json:"notChecked,omitempty"`
	Errors     []string `json:"errors,omitempty"`  // messages about objects that could not be read
	Invalid    []Entry  `json:"invalid,omitempty"` // structured form of those Errors that are about manifests

	Calls []*Call `json:"calls,omitempty"`

	Ignored           []Entry  `json:"ignored,omitempty"` // these do not affect the exit code
	UnusedIgnoreRules []string `json:"unusedIgnores,omitempty"`

	// The remaining fields are set only for manifests.
	Roots []string `json:"roots,omitempty"`
	// NumPartlyChecked counts the objects that depend on something missing from the files.
	NumPartlyChecked int `json:"checkedInPart,omitempty"`
	// NumNotRendered counts the charts, remote bases and other sources that were skipped.
	NumNotRendered int `json:"notRendered,omitempty"`
	// MonitorHasTargets says for each monitor of one root whether it selects a Service or a pod. Merge ignores it.
	MonitorHasTargets map[model.ObjectRef]bool `json:"-"`
	// Base is set if the report lists only what has changed since an older checkout.
	Base *Comparison `json:"base,omitempty"`
}

// NumChecked returns the number of Services, Ingresses, Gateways and routes that were checked.
func (r Report) NumChecked() int { return r.Services + r.Ingresses + r.Gateways + r.Routes }

// AllErrors returns r.Errors as entries. An error that is not about a manifest becomes an entry with only a Reason.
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

// Merge adds the report for another root (a top-level kustomization, or Flux or Argo CD object) to r. root may be "".
// If r already has the same finding at the same position, Merge only adds root to that finding's Roots.
func (r *Report) Merge(other Report, root string) {
	var roots []string
	if root != "" {
		roots = []string{root}
	}

	numInvalid := len(r.Invalid)
	r.Invalid = mergeEntries(r.Invalid, other.Invalid, roots)
	for _, f := range r.Invalid[numInvalid:] {
		r.Errors = append(r.Errors, f.String())
	}
	r.Errors = append(r.Errors, other.Errors...)

	r.Findings = mergeEntries(r.Findings, other.Findings, roots)
	r.Notes = mergeEntries(r.Notes, other.Notes, roots)
	r.Ignored = mergeEntries(r.Ignored, other.Ignored, roots)
	// Put the worst first. Alphabetical order does that, because "broken" sorts before "doubtful".
	slices.SortStableFunc(r.Findings, func(a, b Entry) int { return cmp.Compare(a.Severity, b.Severity) })

	listed := map[Call]bool{}
	for _, c := range r.Calls {
		listed[*c] = true
	}
	r.Calls = append(r.Calls, slices.DeleteFunc(other.Calls, func(c *Call) bool { return listed[*c] })...)

	numNotChecked := len(r.NotChecked)
	for _, text := range other.NotChecked {
		if !slices.Contains(r.NotChecked[:numNotChecked], text) {
			r.NotChecked = append(r.NotChecked, text)
		}
	}

	r.Services += other.Services
	r.Ingresses += other.Ingresses
	r.Gateways += other.Gateways
	r.Routes += other.Routes
	r.NumPartlyChecked += other.NumPartlyChecked
	r.NumNotRendered += other.NumNotRendered
}

// mergeEntries appends added to entries, and sets the Roots of each new entry to roots. For a finding that entries
// already has, it only extends the Roots.
func mergeEntries(entries, added []Entry, roots []string) []Entry {
	numEarlier := len(entries)
	for _, f := range added {
		if i := slices.IndexFunc(entries[:numEarlier], f.isDuplicateOf); i >= 0 {
			entries[i].Roots = slices.Compact(slices.Concat(entries[i].Roots, roots))
			continue
		}
		f.Roots = roots
		entries = append(entries, f)
	}
	return entries
}

// isDuplicateOf reports whether f and earlier describe the same mistake at the same place.
func (f Entry) isDuplicateOf(earlier Entry) bool {
	samePlace := earlier.Position == f.Position && earlier.Field == f.Field
	sameKind := earlier.Code == f.Code && earlier.Severity == f.Severity
	sameCall := f.Call == nil || (earlier.Call != nil && earlier.Call.To == f.Call.To)
	return samePlace && sameKind && sameCall && (f.Field != "" || earlier.Reason == f.Reason)
}

// ExitCode returns the exit code of `minato explain --all`. Advisory findings count only if strict is set. So do those
// about a Call, because the workload may never use the address that it is configured with. In a comparison, all
// findings count.
func (r Report) ExitCode(strict bool) int {
	counted := slices.DeleteFunc(slices.Clone(r.Findings), func(f Entry) bool {
		return !strict && r.Base == nil && (f.IsAdvisory || f.Setting != "")
	})

	switch {
	case len(r.Errors) > 0:
		return 1
	case slices.ContainsFunc(counted, func(f Entry) bool { return f.Severity == Broken }):
		return 3
	case len(counted) > 0:
		return explain.ExitUncertain
	}
	return 0
}

// Count returns the number of objects whose worst finding has the given severity. r.Findings must be sorted worst
// first. Objects with the same name in different Roots count separately.
func (r Report) Count(severity Severity) (n int) {
	type objectKey struct{ kind, namespace, name, root string }
	seen := map[objectKey]bool{}
	for _, f := range r.Findings {
		key := objectKey{kind: f.Kind, namespace: f.Namespace, name: f.Name}
		if len(f.Roots) > 0 {
			key.root = f.Roots[0]
		}
		if !seen[key] && f.Severity == severity {
			n++
		}
		seen[key] = true
	}
	return n
}

// DropDuplicateDNSFindings removes the findings that a Call fails because NetworkPolicies block DNS, if another finding
// already says that DNS is blocked in that namespace.
func (r *Report) DropDuplicateDNSFindings() {
	blocked := map[string]bool{} // by namespace
	for _, f := range slices.Concat(r.Findings, r.Ignored) {
		if f.Code == model.PolicyBlocksDNS && f.Call == nil {
			blocked[f.Cause.Namespace] = true
		}
	}

	repeats := func(f Entry) bool { return f.Code == model.PolicyBlocksDNS && f.Call != nil && blocked[f.Namespace] }
	r.Findings = slices.DeleteFunc(r.Findings, repeats)
	r.Notes = slices.DeleteFunc(r.Notes, repeats)
}
