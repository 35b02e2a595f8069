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

// updateUnchecked lists what is still open after the probe. A real verdict settles the doubts of the calculation, since
// the packets have passed everything that it could not see. Only a mesh can accept a connection in place of a backend,
// and the probe uses no HTTP proxy.
func (j *judge) updateUnchecked(f finding) {
	r := j.r
	seen := j.seen
	silent := func(o Observation) bool { return o.Outcome == NoAnswer }
	unanswered := slices.ContainsFunc(seen.Backends, silent) || slices.ContainsFunc(seen.Tries, silent)
	failed := f.verdict != "" && f.verdict != explain.Delivered
	if failed || (f.verdict != "" && !unanswered) {
		r.ClearUnknown()
		r.NotChecked = slices.DeleteFunc(r.NotChecked, func(f model.Finding) bool {
			return f.Code != model.UncheckedDetour && (f.Code != model.UncheckedPath || seen.Status != http.StatusNotFound)
		})
	}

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

	if seen.Name.Outcome == Unknown {
		open = append(open, "the name: "+seen.Name.Detail)
	}

	if seen.HTTP.Outcome == Unknown {
		open = append(open, "the HTTP status: "+seen.HTTP.Detail)
	} else if j.lacksCertificate() {
		open = append(open, "the HTTP status: the listener demands a client certificate, and the probe has none; "+
			"try `curl --cert FILE --key FILE`")
	} else if seen.Status != 0 && j.steps.UsesTLS() {
		open = append(open, map[bool]string{
			false: "the certificate, which this probe cannot read",
			true:  "whether the client trusts the issuer of the certificate",
		}[seen.Certificate != nil])
	}

	if seen.Sidecar != "" && seen.Status == 0 && !failed {
		open = append(open, "the way behind the client's sidecar "+seen.Sidecar+", which accepts connections itself; "+
			"probe a URL to get an answer from a backend")
	}

	if r.HTTP != nil && len(j.backends) > 1 && seen.Status != 0 && !failed {
		open = append(open, "the way from "+r.ProxyName()+" to each backend: the request has reached only one")
	} else if j.untried > 0 && !j.elsewhere() && (j.untried > 1 || len(j.backends) > 1) {
		open = append(open, plural.Count(j.untried, "backend")+" to which the probe has not connected directly")
	}

	for _, b := range j.backends {
		if b.unread != nil {
			open = append(open, fmt.Sprintf("where pod %s listens: %v", b.Pod, b.unread))
		}
	}
	r.NotChecked.Add(model.Unchecked.Findings(open...)...)
}
