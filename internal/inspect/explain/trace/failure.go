package trace

import (
	"slices"
	"time"

	"minato/internal/inspect/explain"
	"minato/internal/model"
	"minato/internal/route/ingress"
)

// maxFailureAge is a little longer than client-go holds back an Event that keeps coming.
const maxFailureAge = 6 * time.Minute

// checkReportedFailures doubts a delivery if a proxy has lately got no response from one of its backends.
func (t *trace) checkReportedFailures() {
	r := t.result
	source := model.ObjectRef{}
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

	for _, f := range t.Workloads.Failures(source) {
		same := func(c explain.Backend) bool { return c.Addr == f.Backend }
		if age := t.Now.Sub(f.At); age < maxFailureAge &&
			(!f.Backend.IsValid() || len(backends) == 0 || slices.ContainsFunc(backends, same)) {
			if r.Doubt != "" { // a report comes before a guess
				r.Notef("%s", r.Doubt)
				r.Doubt = ""
			}
			r.AddDoubt(model.BackendFailing.Findingf("a proxy reported %s ago that %s", max(age, 0).Round(time.Second), f.Text).
				Fixf("%s", "correct the backend or its settings in "+source.String()+"; --probe shows whether it still fails"))
			return
		}
	}
}
