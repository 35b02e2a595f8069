package liveprobe

import (
	"fmt"
	"net/http"
	"slices"
	"strings"

	"minato/internal/inspect/explain"
	"minato/internal/model"
	"minato/internal/text/plural"
)

// updateUnchecked revises the result's list of things that were not checked. If the probe reached a verdict, its
// packets passed everything that the calculation could not see, so most entries are removed. It then adds what the
// probe itself could not find out.
func (e *evaluator) updateUnchecked(f finding) {
	r := e.result
	observed := e.observed
	noAnswer := func(o Observation) bool { return o.Outcome == NoAnswer }
	unanswered := slices.ContainsFunc(observed.Backends, noAnswer) || slices.ContainsFunc(observed.Tries, noAnswer)
	failed := f.verdict != "" && f.verdict != explain.Delivered
	if failed || (f.verdict != "" && !unanswered) {
		r.ClearMissingFact()
		// Keep the entries about a service mesh or the client's HTTP proxy, which the probe has not tested. After a 404, also
		// keep the question of whether the backend knows the path.
		r.NotChecked = slices.DeleteFunc(r.NotChecked, func(f model.Finding) bool {
			return f.Code != model.UncheckedDetour && (f.Code != model.UncheckedPath ||
				observed.HTTPStatus != http.StatusNotFound)
		})
	}

	// The probe has run, so remove the hints to use --probe.
	for i, open := range r.NotChecked {
		r.NotChecked[i].Text = strings.TrimSuffix(open.Text, explain.ProbeHint)
	}

	var open []string
	if unanswered {
		if r.Verdict == explain.Delivered && f.verdict == "" {
			r.AddDoubtWithoutAdvice(model.ProbeFailed.Finding("the probe got no answer",
				"try the program's own client: few programs answer the probe's datagram"))
		}
		open = append(open, "whether the datagrams arrived: UDP without an answer proves nothing")
	}

	if observed.Lookup.Outcome == Unknown {
		open = append(open, "the name: "+observed.Lookup.Detail)
	}

	if observed.HTTP.Outcome == Unknown {
		open = append(open, "the HTTP status: "+observed.HTTP.Detail)
	} else if e.lacksClientCertificate() {
		open = append(open, "the HTTP status: the listener demands a client certificate, and the probe has none; "+
			"try `curl --cert FILE --key FILE`")
	} else if observed.HTTPStatus != 0 && e.steps.UsesTLS() {
		if observed.Certificate == nil {
			open = append(open, "the certificate, which this probe cannot read")
		} else {
			open = append(open, "whether the client trusts the issuer of the certificate")
		}
	}

	if observed.Sidecar != "" && observed.HTTPStatus == 0 && !failed {
		open = append(open, "the way behind the client's sidecar "+observed.Sidecar+", which accepts connections itself; "+
			"probe a URL to get an answer from a backend")
	}

	if r.HTTP != nil && len(e.backends) > 1 && observed.HTTPStatus != 0 && !failed {
		open = append(open, "the way from "+r.ProxyName()+" to each backend: the request has reached only one")
	} else if e.untriedBackends > 0 && !e.resolvedToUnexpectedAddr() && (e.untriedBackends > 1 || len(e.backends) > 1) {
		open = append(open, plural.Count(e.untriedBackends, "backend")+" to which the probe has not connected directly")
	}

	for _, b := range e.backends {
		if b.socketsErr != nil {
			open = append(open, fmt.Sprintf("where pod %s listens: %v", b.Pod, b.socketsErr))
		}
	}
	r.NotChecked.Add(model.Unchecked.Findings(open...)...)
}
