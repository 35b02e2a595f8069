package check

import "minato/internal/model"

// Severity says how sure a Finding is.
type Severity string

// The severities, the worst first.
const (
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

// ExitCode returns the exit code of `minato explain --all`.
func (r Report) ExitCode() int {
	switch {
	case len(r.Errors) > 0:
		return 1
	case r.Count(Broken) > 0:
		return 3
	case len(r.Findings) > 0:
		return 6
	}
	return 0
}

// Count returns the number of objects whose worst finding has a severity.
func (r Report) Count(severity Severity) (n int) {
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
