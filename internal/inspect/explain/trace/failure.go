package trace

import (
	"slices"
	"time"

	"minato/internal/inspect/explain"
	"minato/internal/model"
	"minato/internal/route/ingress"
)

// maxFailureAge is how long an Event about a backend failure counts as current. client-go throttles repeated Events, so
// the age must be slightly longer than the gap between two of them.
const maxFailureAge = 6 * time.Minute

// checkReportedBackendFailures adds a doubt to a delivered request if a proxy recently reported that one of its
// backends did not respond.
func (t *trace) checkReportedBackendFailures() {
	r := t.result
	var source model.ObjectRef
	backends := t.result.Backends
	if r.HTTP != nil {
		source = ingress.Ref(r.HTTP.Ingress)
		backends = r.HTTP.Backends
	}
	if r.Gateway != nil {
		source = r.Gateway.Source
	}
	if source.Name == "" || r.Verdict != explain.Delivered || t.redirectLocation != "" {
		return
	}

	for _, failure := range t.Workloads.BackendFailures(source) {
		age := t.Now.Sub(failure.At)
		isFailedBackend := func(c explain.Backend) bool { return c.Addr == failure.Backend }
		relevant := !failure.Backend.IsValid() || len(backends) == 0 || slices.ContainsFunc(backends, isFailedBackend)
		if age >= maxFailureAge || !relevant {
			continue
		}

		if r.Doubt != "" { // demote the earlier doubt to a note: an observed failure matters more
			r.Notef("%s", r.Doubt)
			r.Doubt = ""
		}
		finding := model.BackendFailing.Findingf("a proxy reported %s ago that %s",
			max(age, 0).Round(time.Second), failure.Text)
		fix := "correct the backend or its settings in " + source.String() + "; --probe shows whether it still fails"
		r.AddDoubt(finding.Fixf("%s", fix))
		return
	}
}
