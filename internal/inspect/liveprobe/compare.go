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
	result               *explain.Result
	steps                Steps
	observed             Observations
	backends             []backend
	untriedBackends      int
	alternateNodePortTry Observation // empty unless Target.AlternateNodePort was tried
}

// finding is the probe's conclusion about a connection. Its verdict is empty if the observations are inconclusive.
type finding struct {
	verdict       explain.Verdict
	reason        string
	cause         string // defaults to reason
	fault         explain.Fault
	advice        []string
	causeObserved bool // false if the cause is only a guess
	portClosed    bool // the sockets show that nothing listens at the address and port of the backend
	wrongBindAddr bool // the application listens on the right port but the wrong address
}

// code returns the diagnostic code for the finding.
func (f finding) code() model.Code {
	if f.portClosed {
		return model.PortClosed
	}
	return f.fault.Code()
}

func (e *evaluator) targetAddr() netip.AddrPort {
	return netip.AddrPortFrom(e.observed.Addr, e.steps.Port)
}

// resolvedToUnexpectedAddr reports whether the name resolved to an address that the calculation did not expect.
func (e *evaluator) resolvedToUnexpectedAddr() bool {
	a := e.observed.Addr
	if !a.IsValid() || a == e.steps.Addr {
		return false
	}
	if e.result.HTTP != nil && !e.steps.Addr.IsValid() { // the proxy's address is unknown, so any address may be right
		return false
	}
	return !slices.ContainsFunc(e.result.Backends, func(c explain.Backend) bool { return c.Addr.Addr() == a })
}

// clusterNameResolvedWrongly reports whether the name should have resolved to a Service or a pod, but resolved to
// something else. External names do not count, because they often resolve differently for each client.
func (e *evaluator) clusterNameResolvedWrongly() bool {
	isPod := func(c explain.Backend) bool { return c.Pod != "" }
	return e.resolvedToUnexpectedAddr() && (e.result.FrontendKind != "" || slices.ContainsFunc(e.result.Backends, isPod))
}

// firstFailedTry returns the first failed connection to the target address, and the number of failed connections.
func (e *evaluator) firstFailedTry() (first Observation, failed int) {
	for _, o := range e.observed.Tries {
		if o.Outcome.isFailure() {
			first = cmp.Or(first, o)
			failed++
		}
	}
	return first, failed
}

// isBadGatewayStatus reports whether the HTTP status means that a proxy got no response from its backend. Applications
// send 503 too, so it counts only behind a known proxy or sidecar.
func (e *evaluator) isBadGatewayStatus() bool {
	status := e.observed.HTTPStatus
	return status == 502 || status == 504 || (status == 503 && (e.result.HTTP != nil || e.observed.Sidecar != ""))
}

// readBackendSockets finds out on which ports a few of the refusing backend pods really listen. If the Service's
// address refused unexpectedly, it also inspects backends that were not probed directly.
func (e *evaluator) readBackendSockets(ctx context.Context, p Prober) {
	first, _ := e.firstFailedTry()
	addrRefused := first.Outcome == Refused && e.result.HTTP == nil
	unexplainedFailure := e.result.Verdict == explain.Delivered && (addrRefused || e.isBadGatewayStatus())

	inspected := 0
	for i := range e.backends {
		b := &e.backends[i]
		refused := (b.Outcome == Refused && !e.isKnownDropped(b)) || (b.Outcome == "" && unexplainedFailure)
		if !refused || b.Pod == "" || inspected == maxInspectedPods || e.resolvedToUnexpectedAddr() {
			continue
		}

		inspected++
		tables, err := p.Sockets(ctx, b.Pod, e.steps.Protocol)
		b.socketsErr = err
		if err != nil {
			return // the other pods would probably fail too, each after a long wait
		}
		b.sockets = parseListeners(tables, e.steps.Protocol)
	}
}

// isKnownDropped reports whether the calculation already found that traffic to b is dropped. The application is not at
// fault then, so there is no need to add an ephemeral container to its pod.
func (e *evaluator) isKnownDropped(b *backend) bool { return b.Verdict == explain.Dropped }

// updateResult writes the probe's steps and verdict into the calculated result.
func (e *evaluator) updateResult() {
	r := e.result
	f := e.overallFinding()
	r.Probe = &explain.Probe{From: e.observed.From, Steps: e.buildProbeSteps(), UntriedBackends: e.untriedBackends}

	statusDoubt, advice := e.interpretHTTPStatus()
	if statusDoubt != "" && r.Doubt == "" && r.Verdict == explain.Delivered && f.fault == "" {
		r.AddDoubt(model.ProbeFailed.Finding(statusDoubt, advice))
	}

	e.updateUnchecked(f)

	calculated := r.Verdict
	diagnosis := model.Finding{Code: f.code(), Text: f.cause, Fix: cmp.Or(f.advice...)}
	switch {
	// The probe is inconclusive.
	case f.verdict == "":
		return
	case f.verdict == calculated && calculated != explain.Delivered && !e.clusterNameResolvedWrongly() &&
		!e.disprovesDNSOutage():
		return // both agree on the failure; keep the calculation's more detailed cause
	case f.verdict != calculated && r.DependsOnEntryNode(): // the probe may have entered at another node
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

	// The probe's verdict stands. What remains is to choose the reason and the advice.
	doubt := r.Doubt
	r.Verdict = f.verdict
	r.Doubt = ""
	r.Fault = f.fault
	switch {
	case f.verdict == explain.Delivered && calculated == explain.Delivered:
		// Probe and calculation agree that the connection works. Drop an earlier doubt only if the probe reached every
		// backend and saw no HTTP error.
		unproven := func(b backend) bool { return !b.Outcome.isSuccess() }
		r.Reason = f.reason
		if e.observed.HTTPStatus >= 400 || e.untriedBackends > 0 || slices.ContainsFunc(e.backends, unproven) {
			r.Doubt = doubt
		} else if doubt != "" {
			r.Advice = nil
		}
	// The calculation had a suspicion, which may be the cause of what the probe saw.
	case doubt != "" && !f.causeObserved && !slices.Equal(r.Advice, f.advice):
		r.Reason = f.reason + "; " + doubt
		r.Advice = slices.Concat(r.Advice, f.advice)
		r.Fix = cmp.Or(r.Fix, diagnosis.Fix)
	case f.verdict == explain.Delivered:
		r.Reason = f.reason + ", although the calculation says " + string(calculated)
		r.Advice = f.advice
	case calculated == explain.Delivered || calculated == explain.NoSuchName || f.verdict == explain.NoSuchName ||
		f.causeObserved || e.clusterNameResolvedWrongly():
		// The probe found a failure that the calculation did not foresee, or it knows the cause better.
		r.Reason = f.reason
		r.Advice = f.advice
		// The Service may select the wrong pods, which the probe cannot see, so keep the calculated advice about that. It
		// does not apply if the application merely binds to the wrong address.
		if !f.wrongBindAddr {
			r.Advice = slices.Concat(r.AdviceFromOtherPods, f.advice)
		}
		previous := r.Diagnosis()
		r.SetDiagnosis(diagnosis.Fixf("%s", cmp.Or(r.Advice...)))
		// The missing DNS record may be only a symptom: a broken Gateway gets no address. Keep the calculated cause.
		if f.verdict == explain.NoSuchName && calculated == explain.Refused && r.Gateway != nil && previous.Text != "" {
			r.Cause = previous.Text + "; also, " + f.reason
			r.Fix = cmp.Or(previous.Fix, r.Fix)
		}
	default: // refused instead of dropped, or the reverse: same cause, but networks differ in how they block
		r.Probe.CalculatedReason = ""
	}
}

// disprovesDNSOutage reports whether DNS answered although the calculation says that it is down.
func (e *evaluator) disprovesDNSOutage() bool {
	return e.observed.Lookup == Observation{Outcome: NotFound} && e.result.Lookup != nil && e.result.Lookup.DNSDown
}

// overallFinding combines the DNS lookup and the connection attempts into one finding.
func (e *evaluator) overallFinding() finding {
	name := e.observed.Lookup
	f := e.connectionFinding()
	switch {
	// There is no DNS result to add.
	case e.steps.Name == "" || name.Outcome == Unknown:
	case !name.Outcome.isSuccess():
		return e.diagnoseDNSFailure(f)
	case e.steps.Port == 0:
		return finding{verdict: explain.Delivered, reason: "the name resolves to " + joinTruncated(e.observed.ResolvedAddrs)}
	case e.clusterNameResolvedWrongly() && f.verdict != "":
		f.reason = fmt.Sprintf("%s resolves to %s, not to the calculated address; %s", e.steps.Name,
			e.observed.Addr, f.reason)
		if e.result.HTTP == nil || f.verdict == explain.Delivered {
			f.advice = []string{"check the client's /etc/hosts and search path, the Corefile, and DNS caches on the node"}
		}
	// The name resolved although the calculation said that it would not, and the connections were inconclusive.
	case e.result.Verdict == explain.NoSuchName && f.verdict == "":
		return finding{verdict: explain.Delivered, reason: "the name resolves to " + joinTruncated(e.observed.ResolvedAddrs)}
	}
	return f
}

// connectionFinding evaluates the TCP, UDP and HTTP steps, ignoring the DNS lookup.
func (e *evaluator) connectionFinding() finding {
	first, failed := e.firstFailedTry()
	works := func(o Observation) bool { return o.Outcome.isSuccess() }
	someWork := slices.ContainsFunc(e.observed.Tries, works)
	broken, tried := e.brokenBackends()
	mismatch := e.diagnoseProtocolMismatch()
	// Ignore failed direct connections if all of them failed while the Service's address always worked. The client then
	// simply has no direct path to the backends.
	onlyDirectFails := len(broken) == tried && someWork && failed == 0

	switch {
	case mismatch.verdict != "" && failed == 0:
		return mismatch
	case failed > 0 && e.result.HTTP != nil:
		return e.diagnoseAddressFailure(first, failed)
	case e.isBadGatewayStatus():
		return e.diagnoseBadGatewayStatus(broken)
	case e.result.HTTP != nil: // the proxy has its own path to the backends, so only its response counts
		return e.findingWithoutConnectFailure(someWork)
	case len(broken) > 0 && !onlyDirectFails:
		return e.diagnoseBackendFailure(broken)
	case failed > 0:
		return e.diagnoseAddressFailure(first, failed)
	}
	return e.findingWithoutConnectFailure(someWork ||
		(len(e.observed.Tries) == 0 && slices.ContainsFunc(e.observed.Backends, works)))
}

// brokenBackends returns the backends that failed or that are not listening on the port. tried is the number of
// backends that were probed directly.
func (e *evaluator) brokenBackends() (broken []backend, tried int) {
	if e.resolvedToUnexpectedAddr() {
		return nil, 0
	}

	for _, b := range e.backends {
		if b.Outcome != "" {
			tried++
		} else if b.sockets != nil && !b.isListening() {
			// The backend was not probed directly, but its sockets show that it would refuse.
			b.Outcome = Refused
		}
		if b.Outcome.isFailure() {
			broken = append(broken, b)
		}
	}
	return broken, tried
}

// lacksClientCertificate reports whether the request got no response from a listener that requires a client
// certificate.
func (e *evaluator) lacksClientCertificate() bool {
	return e.result.Gateway != nil && e.result.Gateway.RequiresClientCertificate && e.observed.HTTP.Outcome == NoAnswer
}

// findingWithoutConnectFailure returns the finding for a probe in which no connection attempt failed. The HTTP response
// may still be a failure. connected is true if at least one connection succeeded.
func (e *evaluator) findingWithoutConnectFailure(connected bool) finding {
	status := e.observed.HTTPStatus
	f := finding{verdict: explain.Delivered}
	switch {
	case status >= 400 && e.result.HTTP != nil && e.result.Verdict == explain.Refused:
		return finding{verdict: explain.Refused} // the Ingress proxy returned the calculated error
	case e.result.Gateway != nil && e.result.Verdict != explain.Delivered && status >= 400:
		return finding{verdict: explain.Refused}
	case e.result.Gateway != nil && e.result.Verdict != explain.Delivered && e.steps.URL == nil:
		return finding{} // inconclusive: a proxy accepts even a connection that it then closes
	case status == 403 && e.result.Target.SourceRangeDenial.Text != "":
		d := e.result.Target.SourceRangeDenial
		return finding{
			verdict:       explain.Refused,
			reason:        e.result.ForbiddenReason(d),
			cause:         d.Text,
			advice:        []string{d.Fix},
			causeObserved: true,
		}
	case status != 0:
		f.reason = fmt.Sprintf("the probe got HTTP status %d from %s", status, e.targetAddr())
	// Inconclusive: nothing answered, a sidecar may have accepted the connection, or the request was not possible.
	case !connected, e.observed.Sidecar != "", e.result.HTTP != nil && e.observed.HTTP.Outcome == Unknown,
		e.lacksClientCertificate():
		return finding{}
	case e.result.HTTP != nil && e.observed.HTTP == Observation{Outcome: NoAnswer} && len(e.backends) > 0:
		return e.diagnoseSlowBackend()
	case e.steps.URL != nil && e.observed.HTTP.Outcome != Unknown && e.observed.HTTP.Outcome != Answered &&
		len(e.observed.Tries) > 0:
		f = finding{
			verdict: explain.Dropped,
			reason:  fmt.Sprintf("%s accepts the connection, but gives no HTTP answer", e.targetAddr()),
			advice:  []string{"check that the port speaks " + e.steps.URL.Scheme + ", and read the log of the program"},
		}
		if detail := e.observed.HTTP.Detail; detail != "" { // a specific error, unlike a timeout, reaches the client at once
			f.verdict = explain.Refused
			f.reason += ": " + detail
		}
		return f
	case len(e.observed.Tries) == 0:
		f.reason = "the probe reached the backends"
	default:
		f.reason = "the probe reached " + e.targetAddr().String()
	}

	// Count the backends that answered directly, unless the only backend is the target itself.
	reached := 0
	for _, b := range e.backends {
		if b.Outcome.isSuccess() && (b.Addr != e.targetAddr() || len(e.backends) > 1) {
			reached++
		}
	}

	if reached > 0 && len(e.observed.Tries) > 0 && !e.resolvedToUnexpectedAddr() {
		f.reason += fmt.Sprintf("; %d of %s also answered directly", reached,
			plural.Count(len(e.backends)+e.untriedBackends, "backend"))
	}
	return f
}

// buildProbeSteps converts the observations into the steps shown to the user, and marks each step that differs from the
// calculation.
func (e *evaluator) buildProbeSteps() (steps []explain.ProbeStep) {
	r := e.result
	observed := e.observed
	add := func(step, target string, o Observation, differs bool) *explain.ProbeStep {
		steps = append(steps, explain.ProbeStep{
			Step:                  step,
			Target:                target,
			Outcome:               string(o.Outcome),
			Detail:                o.Detail,
			ContradictsPrediction: differs,
		})
		return &steps[len(steps)-1]
	}

	o := observed.Lookup
	if e.steps.Name != "" {
		o.Detail = strings.TrimSpace(joinTruncated(observed.ResolvedAddrs) + " " + o.Detail)
		contradicts := o.Outcome != Unknown && o.Outcome.isSuccess() == (r.Verdict == explain.NoSuchName)
		add("name", e.steps.Name, o, contradicts || e.clusterNameResolvedWrongly())
	}

	// Show all connections to the target address as one step. If the target is itself a backend, its step comes below.
	isBackend := func(b backend) bool { return b.Addr == e.targetAddr() && b.Outcome != "" }
	if len(observed.Tries) > 0 && !slices.ContainsFunc(e.backends, isBackend) {
		first, failed := e.firstFailedTry()
		o := cmp.Or(first, observed.Tries[0])
		expected := r.Verdict
		// A proxy accepts the connection even if it then rejects the request.
		if r.HTTP != nil {
			expected = explain.Delivered
		}
		if failed > 0 && failed < len(observed.Tries) {
			o.Detail = strings.TrimSpace(fmt.Sprintf("%d of %d times %s", failed, len(observed.Tries), o.Detail))
		}
		add("address", e.targetAddr().String(), o, differsFromVerdict(o, expected) && !r.DependsOnEntryNode())
	}

	for _, b := range e.backends {
		if b.Outcome == "" && b.sockets == nil {
			continue
		}
		o := Observation{Outcome: cmp.Or(b.Outcome, "not tried"), Detail: b.Detail}
		if b.sockets != nil {
			o.Detail = "listens at " + cmp.Or(joinTruncated(b.sockets), "no "+e.steps.Protocol+" port")
		}
		s := add("backend", b.Addr.String(), o, differsFromVerdict(o, b.Verdict))
		s.Pod = b.Pod
		s.Node = b.Node
		s.Listening = b.sockets
	}

	if observed.HTTP.Outcome != "" {
		target := "GET " + explain.ShortenURL(e.steps.URL.RequestURI())
		step := add("http", target, observed.HTTP, r.Verdict == explain.Delivered && e.isBadGatewayStatus())
		step.Status = observed.HTTPStatus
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
