package liveprobe

import (
	"cmp"
	"context"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"minato/internal/inspect/explain"
	"minato/internal/model"
	"minato/internal/text/plural"
)

// backend is a backend and the outcome of a direct connection to it. The outcome is empty if none was attempted.
type backend struct {
	explain.Backend
	Observation
	sockets    []netip.AddrPort // listening sockets; nil if they were not read
	socketsErr error            // why sockets could not be read
}

// evaluator compares a probe's observations with the calculated result, and corrects the result.
type evaluator struct {
	result   *explain.Result
	steps    Steps
	observed Observations
	backends []backend
	// number of backends that were not probed directly
	untried           int
	alternateNodePort Observation // connection to Target.AlternateNodePort; empty if not attempted
}

// finding is the probe's conclusion about a connection. Its verdict is empty if the observations are inconclusive.
type finding struct {
	verdict       explain.Verdict
	reason        string
	cause         string // defaults to reason
	fault         explain.Fault
	advice        []string
	certain       bool // the cause was observed, not guessed
	wrongBindAddr bool // the application listens on the right port but the wrong address
}

// code returns the diagnostic code for the finding.
func (f finding) code() model.Code {
	if f.certain && f.fault == "" && f.cause == "" {
		return model.PortClosed
	}
	return f.fault.Code()
}

func (j *evaluator) targetAddr() netip.AddrPort {
	return netip.AddrPortFrom(j.observed.Addr, j.steps.Port)
}

// resolvedElsewhere reports whether the name resolved to an address that the calculation did not expect.
func (j *evaluator) resolvedElsewhere() bool {
	a := j.observed.Addr
	if !a.IsValid() || a == j.steps.Addr {
		return false
	}
	if j.result.HTTP != nil && !j.steps.Addr.IsValid() { // no address was calculated for the proxy
		return false
	}
	return !slices.ContainsFunc(j.result.Backends, func(c explain.Backend) bool { return c.Addr.Addr() == a })
}

// resolvedWrongly reports whether the name should have resolved to a Service or a pod, but resolved to something else.
// External names do not count, because they often resolve differently for each client.
func (j *evaluator) resolvedWrongly() bool {
	isPod := func(c explain.Backend) bool { return c.Pod != "" }
	return j.resolvedElsewhere() && (j.result.Kind != "" || slices.ContainsFunc(j.result.Backends, isPod))
}

// firstFailedTry returns the first failed connection to the target address, and the number of failed connections.
func (j *evaluator) firstFailedTry() (first Observation, failed int) {
	for _, o := range j.observed.Tries {
		if o.Outcome.isFailure() {
			first = cmp.Or(first, o)
			failed++
		}
	}
	return first, failed
}

// isGatewayError reports whether the HTTP status means that a proxy got no response from its backend. Applications send
// 503 too, so it counts only behind a known proxy or sidecar.
func (j *evaluator) isGatewayError() bool {
	status := j.observed.Status
	return status == 502 || status == 504 || (status == 503 && (j.result.HTTP != nil || j.observed.Sidecar != ""))
}

// readBackendSockets reads the listening sockets of a few pods that refused the connection. Backends that were not
// probed directly are read too if the target address refused and the calculation does not explain why.
func (j *evaluator) readBackendSockets(ctx context.Context, p Prober) {
	first, _ := j.firstFailedTry()
	addrRefused := first.Outcome == Refused && j.result.HTTP == nil
	suspect := j.result.Verdict == explain.Delivered && (addrRefused || j.isGatewayError())

	inspected := 0
	for i := range j.backends {
		b := &j.backends[i]
		refused := (b.Outcome == Refused && !j.isKnownDropped(b)) || (b.Outcome == "" && suspect)
		if !refused || b.Pod == "" || inspected == maxInspectedPods || j.resolvedElsewhere() {
			continue
		}

		inspected++
		tables, err := p.Sockets(ctx, b.Pod, j.steps.Protocol)
		b.socketsErr = err
		if err != nil {
			return // the next pod would most likely take as long to fail
		}
		b.sockets = parseListeners(tables, j.steps.Protocol)
	}
}

// isKnownDropped reports whether the calculation already found that traffic to b is dropped. The application is not at
// fault then, so there is no need to add an ephemeral container to its pod.
func (j *evaluator) isKnownDropped(b *backend) bool { return b.Verdict == explain.Dropped }

// updateResult writes the probe's steps and verdict into the calculated result.
func (j *evaluator) updateResult() {
	r := j.result
	f := j.overallFinding()
	r.Probe = &explain.Probe{From: j.observed.From, Steps: j.buildProbeSteps(), UntriedBackends: j.untried}

	statusDoubt, advice := j.interpretHTTPStatus()
	if statusDoubt != "" && r.Doubt == "" && r.Verdict == explain.Delivered && f.fault == "" {
		r.AddDoubt(model.ProbeFailed.Finding(statusDoubt, advice))
	}

	j.updateUnchecked(f)

	calculated := r.Verdict
	diagnosis := model.Finding{Code: f.code(), Text: f.cause, Fix: cmp.Or(f.advice...)}
	switch {
	case f.verdict == "":
		return
	case f.verdict == calculated && calculated != explain.Delivered && !j.resolvedWrongly() && !j.disprovesDNSOutage():
		return // the calculation knows more about the cause
	case f.verdict != calculated && r.DependsOnEntryNode(): // both may be right
		r.Notes = append(r.Notes, fmt.Sprintf("the router may have chosen another node than %s, at which the "+
			"connection is %s", r.Node, strings.TrimSuffix(string(calculated)+": "+r.Reason, ": ")))
		r.Verdict = f.verdict
		r.Reason = f.reason
		r.Doubt = ""
		r.Advice = append(r.Advice, f.advice...)
		r.SetDiagnosis(diagnosis)
		return
	case f.verdict != calculated:
		r.Probe.CalculatedVerdict = calculated
		r.Probe.CalculatedReason = r.Reason
	}

	doubt := r.Doubt
	r.Verdict = f.verdict
	r.Doubt = ""
	r.Fault = f.fault
	switch {
	case f.verdict == explain.Delivered && calculated == explain.Delivered:
		unproven := func(b backend) bool { return !b.Outcome.isSuccess() }
		r.Reason = f.reason
		if j.observed.Status >= 400 || j.untried > 0 || slices.ContainsFunc(j.backends, unproven) {
			r.Doubt = doubt
		} else if doubt != "" {
			r.Advice = nil
		}
	case doubt != "" && !f.certain && !slices.Equal(r.Advice, f.advice): // the doubt may be the cause
		r.Reason = f.reason + "; " + doubt
		r.Advice = slices.Concat(r.Advice, f.advice)
		r.Fix = cmp.Or(r.Fix, diagnosis.Fix)
	case f.verdict == explain.Delivered:
		r.Reason = f.reason + ", although the calculation says " + string(calculated)
		r.Advice = f.advice
	case calculated == explain.Delivered || calculated == explain.NoSuchName || f.verdict == explain.NoSuchName ||
		f.certain || j.resolvedWrongly():
		r.Reason = f.reason
		r.Advice = f.advice
		if !f.wrongBindAddr { // the selector may be meant for other pods, which the sockets cannot show
			r.Advice = slices.Concat(r.AdviceFromOtherPods, f.advice)
		}
		previous := r.Diagnosis()
		r.SetDiagnosis(diagnosis.Fixf("%s", cmp.Or(r.Advice...)))
		// A broken Gateway may have no address, and therefore no DNS record.
		if f.verdict == explain.NoSuchName && calculated == explain.Refused && r.Gateway != nil && previous.Text != "" {
			r.Cause = previous.Text + "; also, " + f.reason
			r.Fix = cmp.Or(previous.Fix, r.Fix)
		}
	default: // the cause is the same; some networks reject packets where others drop them
		r.Probe.CalculatedReason = ""
	}
}

// disprovesDNSOutage reports whether DNS answered although the calculation says that it is down.
func (j *evaluator) disprovesDNSOutage() bool {
	return j.observed.Name == Observation{Outcome: NotFound} && j.result.Lookup != nil && j.result.Lookup.DNSDown
}

// overallFinding combines the DNS lookup and the connection attempts into one finding.
func (j *evaluator) overallFinding() finding {
	name := j.observed.Name
	f := j.connectionFinding()
	switch {
	case j.steps.Name == "" || name.Outcome == Unknown:
	case !name.Outcome.isSuccess():
		return j.diagnoseDNSFailure(f)
	case j.steps.Port == 0:
		return finding{verdict: explain.Delivered, reason: "the name resolves to " + joinTruncated(j.observed.Addrs)}
	case j.resolvedWrongly() && f.verdict != "":
		f.reason = fmt.Sprintf("%s resolves to %s, not to the calculated address; %s", j.steps.Name,
			j.observed.Addr, f.reason)
		if j.result.HTTP == nil || f.verdict == explain.Delivered {
			f.advice = []string{"check the client's /etc/hosts and search path, the Corefile, and DNS caches on the node"}
		}
	case j.result.Verdict == explain.NoSuchName && f.verdict == "":
		return finding{verdict: explain.Delivered, reason: "the name resolves to " + joinTruncated(j.observed.Addrs)}
	}
	return f
}

// connectionFinding evaluates the TCP, UDP and HTTP steps, ignoring the DNS lookup.
func (j *evaluator) connectionFinding() finding {
	first, failed := j.firstFailedTry()
	works := func(o Observation) bool { return o.Outcome.isSuccess() }
	someWork := slices.ContainsFunc(j.observed.Tries, works)
	broken, tried := j.brokenBackends()
	mismatch := j.diagnoseProtocolMismatch()
	// If the address always works, the backends are fine even though the client cannot reach any of them directly.
	onlyDirectFails := len(broken) == tried && someWork && failed == 0

	switch {
	case mismatch.verdict != "" && failed == 0:
		return mismatch
	case failed > 0 && j.result.HTTP != nil:
		return j.diagnoseAddressFailure(first, failed)
	case j.isGatewayError():
		return j.diagnoseGatewayError(broken)
	case j.result.HTTP != nil: // the proxy has its own path to the backends, so only its response counts
		return j.successFinding(someWork)
	case len(broken) > 0 && !onlyDirectFails:
		return j.diagnoseBackendFailure(broken)
	case failed > 0:
		return j.diagnoseAddressFailure(first, failed)
	}
	return j.successFinding(someWork || (len(j.observed.Tries) == 0 && slices.ContainsFunc(j.observed.Backends, works)))
}

// brokenBackends returns the backends that failed or that are not listening on the port. tried is the number of
// backends that were probed directly.
func (j *evaluator) brokenBackends() (broken []backend, tried int) {
	if j.resolvedElsewhere() {
		return nil, 0
	}

	for _, b := range j.backends {
		if b.Outcome != "" {
			tried++
		} else if b.sockets != nil && !b.isListening() {
			b.Outcome = Refused
		}
		if b.Outcome.isFailure() {
			broken = append(broken, b)
		}
	}
	return broken, tried
}

// lacksCertificate reports whether the request got no response from a listener that requires a client certificate.
func (j *evaluator) lacksCertificate() bool {
	return j.result.Gateway != nil && j.result.Gateway.ClientCertificate && j.observed.HTTP.Outcome == NoAnswer
}

// successFinding returns the finding for a probe in which no connection failed. The HTTP response may still turn it
// into a failure.
func (j *evaluator) successFinding(connected bool) finding {
	status := j.observed.Status
	f := finding{verdict: explain.Delivered}
	switch {
	case status >= 400 && j.result.HTTP != nil && j.result.Verdict == explain.Refused:
		return finding{verdict: explain.Refused} // the Ingress proxy returned the calculated error
	case j.result.Gateway != nil && j.result.Verdict != explain.Delivered && status >= 400:
		return finding{verdict: explain.Refused}
	case j.result.Gateway != nil && j.result.Verdict != explain.Delivered && j.steps.URL == nil:
		return finding{} // a proxy accepts a connection before it closes it
	case status == 403 && j.result.Target.Forbidden.Text != "":
		d := j.result.Target.Forbidden
		return finding{
			verdict: explain.Refused,
			reason:  explain.ForbiddenReason(d),
			cause:   d.Text,
			advice:  []string{d.Fix},
			certain: true,
		}
	case status != 0:
		f.reason = fmt.Sprintf("the probe got HTTP status %d from %s", status, j.targetAddr())
	case !connected, j.observed.Sidecar != "", j.result.HTTP != nil && j.observed.HTTP.Outcome == Unknown,
		j.lacksCertificate():
		return finding{}
	case j.result.HTTP != nil && j.observed.HTTP == Observation{Outcome: NoAnswer} && len(j.backends) > 0:
		return j.diagnoseSlowBackend()
	case j.steps.URL != nil && j.observed.HTTP.Outcome != Unknown && j.observed.HTTP.Outcome != Answered &&
		len(j.observed.Tries) > 0:
		f = finding{
			verdict: explain.Dropped,
			reason:  fmt.Sprintf("%s accepts the connection, but gives no HTTP answer", j.targetAddr()),
			advice:  []string{"check that the port speaks " + j.steps.URL.Scheme + ", and read the log of the program"},
		}
		if detail := j.observed.HTTP.Detail; detail != "" { // the client gets an error at once
			f.verdict = explain.Refused
			f.reason += ": " + detail
		}
		return f
	case len(j.observed.Tries) == 0:
		f.reason = "the probe reached the backends"
	default:
		f.reason = "the probe reached " + j.targetAddr().String()
	}

	reached := 0
	for _, b := range j.backends {
		if b.Outcome.isSuccess() && (b.Addr != j.targetAddr() || len(j.backends) > 1) {
			reached++
		}
	}

	if reached > 0 && len(j.observed.Tries) > 0 && !j.resolvedElsewhere() {
		f.reason += fmt.Sprintf("; %d of %s also answered directly", reached,
			plural.Count(len(j.backends)+j.untried, "backend"))
	}
	return f
}

// buildProbeSteps converts the observations into the steps shown to the user, and marks each step that differs from the
// calculation.
func (j *evaluator) buildProbeSteps() (steps []explain.ProbeStep) {
	r := j.result
	observed := j.observed
	add := func(step, target string, o Observation, differs bool) *explain.ProbeStep {
		steps = append(steps, explain.ProbeStep{
			Step:    step,
			Target:  target,
			Outcome: string(o.Outcome),
			Detail:  o.Detail,
			Differs: differs,
		})
		return &steps[len(steps)-1]
	}

	o := observed.Name
	if j.steps.Name != "" {
		o.Detail = strings.TrimSpace(joinTruncated(observed.Addrs) + " " + o.Detail)
		contradicts := o.Outcome != Unknown && o.Outcome.isSuccess() == (r.Verdict == explain.NoSuchName)
		add("name", j.steps.Name, o, contradicts || j.resolvedWrongly())
	}

	isBackend := func(b backend) bool { return b.Addr == j.targetAddr() && b.Outcome != "" }
	if len(observed.Tries) > 0 && !slices.ContainsFunc(j.backends, isBackend) {
		first, failed := j.firstFailedTry()
		o := cmp.Or(first, observed.Tries[0])
		expected := r.Verdict
		if r.HTTP != nil {
			expected = explain.Delivered
		}
		if failed > 0 && failed < len(observed.Tries) {
			o.Detail = strings.TrimSpace(fmt.Sprintf("%d of %d times %s", failed, len(observed.Tries), o.Detail))
		}
		add("address", j.targetAddr().String(), o, differsFromVerdict(o, expected) && !r.DependsOnEntryNode())
	}

	for _, b := range j.backends {
		if b.Outcome == "" && b.sockets == nil {
			continue
		}
		o := Observation{Outcome: cmp.Or(b.Outcome, "not tried"), Detail: b.Detail}
		if b.sockets != nil {
			o.Detail = "listens at " + cmp.Or(joinTruncated(b.sockets), "no "+j.steps.Protocol+" port")
		}
		s := add("backend", b.Addr.String(), o, differsFromVerdict(o, b.Verdict))
		s.Pod = b.Pod
		s.Node = b.Node
		s.Listening = b.sockets
	}

	if observed.HTTP.Outcome != "" {
		target := "GET " + explain.ShortenURL(j.steps.URL.RequestURI())
		step := add("http", target, observed.HTTP, r.Verdict == explain.Delivered && j.isGatewayError())
		step.Status = observed.Status
	}
	return steps
}

// differsFromVerdict reports whether a conclusive observation contradicts the calculated verdict.
func differsFromVerdict(o Observation, calculated explain.Verdict) bool {
	return o.Outcome.verdict() != "" && calculated != explain.NoSuchName && o.Outcome.verdict() != calculated
}

// joinTruncated joins the first few items into a sentence, and counts the rest.
func joinTruncated[T fmt.Stringer](items []T) string {
	const limit = 8
	var texts []string
	for _, v := range items[:min(len(items), limit)] {
		texts = append(texts, v.String())
	}
	if len(items) > limit {
		texts = append(texts, fmt.Sprintf("%d more", len(items)-limit))
	}
	return joinWithAnd(texts)
}
