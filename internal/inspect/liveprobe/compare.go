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

// backend is a backend with the outcome of its own connection. The outcome is empty if it got none.
type backend struct {
	explain.Backend
	Observation
	sockets    []netip.AddrPort // nil if they were not read
	socketsErr error            // why they could not be read
}

// evaluator compares the observations with the calculated result.
type evaluator struct {
	result            *explain.Result
	steps             Steps
	observed          Observations
	backends          []backend
	untried           int
	alternateNodePort Observation // of Asked.AlternateNodePort; empty if it was not tried
}

// finding is a verdict of the probe. Its verdict is empty if the observations prove nothing.
type finding struct {
	verdict       explain.Verdict
	reason        string
	cause         string // empty: the reason is the cause
	fault         explain.Fault
	advice        []string
	certain       bool // the sockets of a pod show the cause
	wrongBindAddr bool // that is the address at which the program listens, not its port
}

// code is the kind of a failure.
func (f finding) code() model.Code {
	if f.certain && f.fault == "" && f.cause == "" {
		return model.PortClosed
	}
	return f.fault.Code()
}

func (j *evaluator) targetAddr() netip.AddrPort {
	return netip.AddrPortFrom(j.observed.Addr, j.steps.Port)
}

// resolvedElsewhere reports whether the name led to an address that the calculation has not followed.
func (j *evaluator) resolvedElsewhere() bool {
	a := j.observed.Addr
	return a.IsValid() && a != j.steps.Addr && (j.result.HTTP == nil || j.steps.Addr.IsValid()) &&
		!slices.ContainsFunc(j.result.Backends, func(c explain.Backend) bool { return c.Addr.Addr() == a })
}

// resolvedWrongly reports whether the name should have led to a Service or a pod, and did not. Names outside the cluster often
// have other addresses for each client.
func (j *evaluator) resolvedWrongly() bool {
	isPod := func(c explain.Backend) bool { return c.Pod != "" }
	return j.resolvedElsewhere() && (j.result.Kind != "" || slices.ContainsFunc(j.result.Backends, isPod))
}

// firstFailedTry returns the first failed connection to the address, and the number of failed ones.
func (j *evaluator) firstFailedTry() (first Observation, failed int) {
	for _, o := range j.observed.Tries {
		if o.Outcome.isFailure() {
			first = cmp.Or(first, o)
			failed = failed + 1
		}
	}
	return first, failed
}

// isGatewayError reports whether a proxy on the way says that it got no answer from a backend. Programs also send
// 503 themselves.
func (j *evaluator) isGatewayError() bool {
	status := j.observed.Status
	return status == 502 || status == 504 || (status == 503 && (j.result.HTTP != nil || j.observed.Sidecar != ""))
}

// readBackendSockets reads the sockets of a few pods that refused. If the backends got no connections of their own, a refusal at
// the address counts for them, unless the calculation explains it.
func (j *evaluator) readBackendSockets(ctx context.Context, p Prober) {
	first, _ := j.firstFailedTry()
	suspect := j.result.Verdict == explain.Delivered && ((first.Outcome == Refused && j.result.HTTP == nil) || j.isGatewayError())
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

// isKnownDropped reports whether the calculation has found another cause than the pod's program, so that no container is added
// to a pod only to confirm it.
func (j *evaluator) isKnownDropped(b *backend) bool { return b.Verdict == explain.Dropped }

// updateResult writes the steps and the verdict into the result.
func (j *evaluator) updateResult() {
	r, f := j.result, j.overallFinding()
	r.Probe = &explain.Probe{From: j.observed.From, Steps: j.buildProbeSteps(), UntriedBackends: j.untried}
	if doubt, advice := j.interpretHTTPStatus(); doubt != "" && r.Doubt == "" && r.Verdict == explain.Delivered &&
		f.fault == "" {
		r.AddDoubt(model.ProbeFailed.Finding(doubt, advice))
	}

	j.updateUnchecked(f)
	calculated, diagnosis := r.Verdict, model.Finding{Code: f.code(), Text: f.cause, Fix: cmp.Or(f.advice...)}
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
		r.Reason, r.Advice = f.reason+"; "+doubt, slices.Concat(r.Advice, f.advice)
		r.Fix = cmp.Or(r.Fix, diagnosis.Fix)
	case f.verdict == explain.Delivered:
		r.Reason = f.reason + ", although the calculation says " + string(calculated)
		r.Advice = f.advice
	case calculated == explain.Delivered || calculated == explain.NoSuchName || f.verdict == explain.NoSuchName ||
		f.certain || j.resolvedWrongly():
		// Sockets cannot show that the selector is meant for other pods.
		r.Reason = f.reason
		r.Advice = f.advice
		if !f.wrongBindAddr {
			r.Advice = slices.Concat(r.AdviceFromOtherPods, f.advice)
		}
		previous := r.Diagnosis()
		r.SetDiagnosis(diagnosis.Fixf("%s", cmp.Or(r.Advice...)))
		// A Gateway with a fault may have no address, and so no DNS record.
		if f.verdict == explain.NoSuchName && calculated == explain.Refused && r.Gateway != nil && previous.Text != "" {
			r.Cause = previous.Text + "; also, " + f.reason
			r.Fix = cmp.Or(previous.Fix, r.Fix)
		}
	default: // some networks reject what others drop, for the same reason
		r.Probe.CalculatedReason = ""
	}
}

// disprovesDNSOutage reports whether DNS has answered, although the calculation says that it is down.
func (j *evaluator) disprovesDNSOutage() bool {
	return j.observed.Name == Observation{Outcome: NotFound} && j.result.Lookup != nil && j.result.Lookup.DNSDown
}

// overallFinding returns the verdict of the observations alone.
func (j *evaluator) overallFinding() finding {
	name, f := j.observed.Name, j.connectionFinding()
	switch {
	case j.steps.Name == "" || name.Outcome == Unknown:
	case !name.Outcome.isSuccess():
		return j.diagnoseDNSFailure(f)
	case j.steps.Port == 0:
		return finding{verdict: explain.Delivered, reason: "the name resolves to " + joinTruncated(j.observed.Addrs)}
	case j.resolvedWrongly() && f.verdict != "":
		f.reason = fmt.Sprintf("%s resolves to %s, not to the calculated address; %s", j.steps.Name, j.observed.Addr, f.reason)
		if j.result.HTTP == nil || f.verdict == explain.Delivered {
			f.advice = []string{"check the client's /etc/hosts and search path, the Corefile, and DNS caches on the node"}
		}
	case j.result.Verdict == explain.NoSuchName && f.verdict == "":
		return finding{verdict: explain.Delivered, reason: "the name resolves to " + joinTruncated(j.observed.Addrs)}
	}
	return f
}

// connectionFinding returns the verdict of the steps after the name.
func (j *evaluator) connectionFinding() finding {
	first, failed := j.firstFailedTry()
	works := func(o Observation) bool { return o.Outcome.isSuccess() }
	someWork := slices.ContainsFunc(j.observed.Tries, works)
	broken, tried := j.brokenBackends()
	switch mismatch := j.diagnoseProtocolMismatch(); {
	case mismatch.verdict != "" && failed == 0:
		return mismatch
	case failed > 0 && j.result.HTTP != nil:
		return j.diagnoseAddressFailure(first, failed)
	case j.isGatewayError():
		return j.diagnoseGatewayError(broken)
	case j.result.HTTP != nil: // the proxy has its own way to the backends, so only its answer counts
		return j.successFinding(someWork)
	case len(broken) > 0 && !(len(broken) == tried && someWork && failed == 0):
		return j.diagnoseBackendFailure(broken)
	case failed > 0:
		return j.diagnoseAddressFailure(first, failed)
	}
	return j.successFinding(someWork || (len(j.observed.Tries) == 0 && slices.ContainsFunc(j.observed.Backends, works)))
}

// brokenBackends returns the backends that failed, or whose sockets show that they would, and the number of tried ones.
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

// lacksCertificate reports whether the request got no answer from a listener that demands a client certificate.
func (j *evaluator) lacksCertificate() bool {
	return j.result.Gateway != nil && j.result.Gateway.ClientCertificate && j.observed.HTTP.Outcome == NoAnswer
}

// successFinding returns the verdict if no step has failed.
func (j *evaluator) successFinding(connected bool) finding {
	status := j.observed.Status
	f := finding{verdict: explain.Delivered}
	switch {
	case status >= 400 && j.result.HTTP != nil && j.result.Verdict == explain.Refused:
		return finding{verdict: explain.Refused} // the error of the Ingress proxy that was calculated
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
	case !connected, j.observed.Sidecar != "", j.result.HTTP != nil && j.observed.HTTP.Outcome == Unknown, j.lacksCertificate():
		return finding{}
	case j.result.HTTP != nil && j.observed.HTTP == Observation{Outcome: NoAnswer} && len(j.backends) > 0:
		return j.diagnoseSlowBackend()
	case j.steps.URL != nil && j.observed.HTTP.Outcome != Unknown && j.observed.HTTP.Outcome != Answered && len(j.observed.Tries) > 0:
		f = finding{
			verdict: explain.Dropped,
			reason:  fmt.Sprintf("%s accepts the connection, but gives no HTTP answer", j.targetAddr()),
			advice:  []string{"check that the port speaks " + j.steps.URL.Scheme + ", and read the log of the program"},
		}
		if detail := j.observed.HTTP.Detail; detail != "" { // the client gets an error at once
			f.verdict = explain.Refused
			f.reason = f.reason + ": " + detail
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

// buildProbeSteps returns the steps for the output.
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
		add("name", j.steps.Name, o, (o.Outcome != Unknown && o.Outcome.isSuccess() == (r.Verdict == explain.NoSuchName)) ||
			j.resolvedWrongly())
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
		add("http", "GET "+explain.ShortenURL(j.steps.URL.RequestURI()), observed.HTTP,
			r.Verdict == explain.Delivered && j.isGatewayError()).Status = observed.Status
	}
	return steps
}

func differsFromVerdict(o Observation, calculated explain.Verdict) bool {
	return o.Outcome.verdict() != "" && calculated != explain.NoSuchName && o.Outcome.verdict() != calculated
}

// joinTruncated lists the first items, and counts the others.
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
