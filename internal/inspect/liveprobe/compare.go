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
	sockets []netip.AddrPort // nil if they were not read
	unread  error            // why they could not be read
}

// judge compares the observations with the calculated result.
type judge struct {
	r        *explain.Result
	steps    Steps
	seen     Observations
	backends []backend
	untried  int
	shortcut Observation // of Asked.AlternateNodePort; empty if it was not tried
}

// finding is a verdict of the probe. Its verdict is empty if the observations prove nothing.
type finding struct {
	verdict explain.Verdict
	reason  string
	cause   string // empty: the reason is the cause
	fault   explain.Fault
	advice  []string
	certain bool // the sockets of a pod show the cause
	local   bool // that is the address at which the program listens, not its port
}

// code is the kind of a failure.
func (f finding) code() model.Code {
	if f.certain && f.fault == "" && f.cause == "" {
		return model.PortClosed
	}
	return f.fault.Code()
}

func (j *judge) addr() netip.AddrPort { return netip.AddrPortFrom(j.seen.Addr, j.steps.Port) }

// elsewhere reports whether the name led to an address that the calculation has not followed.
func (j *judge) elsewhere() bool {
	a := j.seen.Addr
	return a.IsValid() && a != j.steps.Addr && (j.r.HTTP == nil || j.steps.Addr.IsValid()) &&
		!slices.ContainsFunc(j.r.Backends, func(c explain.Backend) bool { return c.Addr.Addr() == a })
}

// misled reports whether the name should have led to a Service or a pod, and did not. Names outside the cluster often
// have other addresses for each client.
func (j *judge) misled() bool {
	ofPod := func(c explain.Backend) bool { return c.Pod != "" }
	return j.elsewhere() && (j.r.Kind != "" || slices.ContainsFunc(j.r.Backends, ofPod))
}

// failedTry returns the first failed connection to the address, and the number of failed ones.
func (j *judge) failedTry() (first Observation, failed int) {
	for _, o := range j.seen.Tries {
		if o.Outcome.fails() {
			first = cmp.Or(first, o)
			failed = failed + 1
		}
	}
	return first, failed
}

// gatewayError reports whether a proxy on the way says that it got no answer from a backend. Programs also send
// 503 themselves.
func (j *judge) gatewayError() bool {
	status := j.seen.Status
	return status == 502 || status == 504 || (status == 503 && (j.r.HTTP != nil || j.seen.Sidecar != ""))
}

// inspect reads the sockets of a few pods that refused. If the backends got no connections of their own, a refusal at
// the address counts for them, unless the calculation explains it.
func (j *judge) inspect(ctx context.Context, p Prober) {
	first, _ := j.failedTry()
	suspect := j.r.Verdict == explain.Delivered && ((first.Outcome == Refused && j.r.HTTP == nil) || j.gatewayError())
	inspected := 0
	for i := range j.backends {
		b := &j.backends[i]
		refused := (b.Outcome == Refused && !j.blocked(b)) || (b.Outcome == "" && suspect)
		if !refused || b.Pod == "" || inspected == maxInspected || j.elsewhere() {
			continue
		}
		inspected++
		tables, err := p.Sockets(ctx, b.Pod, j.steps.Protocol)
		b.unread = err
		if err != nil {
			return // the next pod would most likely take as long to fail
		}
		b.sockets = listening(tables, j.steps.Protocol)
	}
}

// blocked reports whether the calculation has found another cause than the pod's program, so that no container is added
// to a pod only to confirm it.
func (j *judge) blocked(b *backend) bool { return b.Verdict == explain.Dropped }

// conclude writes the steps and the verdict into the result.
func (j *judge) conclude() {
	r, f := j.r, j.find()
	r.Probe = &explain.Probe{From: j.seen.From, Steps: j.record(), UntriedBackends: j.untried}
	if doubt, advice := j.statusDoubt(); doubt != "" && r.Doubt == "" && r.Verdict == explain.Delivered &&
		f.fault == "" {
		r.AddDoubt(model.ProbeFailed.Finding(doubt, advice))
	}

	j.updateUnchecked(f)
	calculated, found := r.Verdict, model.Finding{Code: f.code(), Text: f.cause, Fix: cmp.Or(f.advice...)}
	switch {
	case f.verdict == "":
		return
	case f.verdict == calculated && calculated != explain.Delivered && !j.misled() && !j.refutesOutage():
		return // the calculation knows more about the cause
	case f.verdict != calculated && r.DependsOnEntryNode(): // both may be right
		r.Notes = append(r.Notes, fmt.Sprintf("the router may have chosen another node than %s, at which the "+
			"connection is %s", r.Node, strings.TrimSuffix(string(calculated)+": "+r.Reason, ": ")))
		r.Verdict = f.verdict
		r.Reason = f.reason
		r.Doubt = ""
		r.Advice = append(r.Advice, f.advice...)
		r.SetDiagnosis(found)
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
		unproven := func(b backend) bool { return !b.Outcome.works() }
		r.Reason = f.reason
		if j.seen.Status >= 400 || j.untried > 0 || slices.ContainsFunc(j.backends, unproven) {
			r.Doubt = doubt
		} else if doubt != "" {
			r.Advice = nil
		}
	case doubt != "" && !f.certain && !slices.Equal(r.Advice, f.advice): // the doubt may be the cause
		r.Reason, r.Advice = f.reason+"; "+doubt, slices.Concat(r.Advice, f.advice)
		r.Fix = cmp.Or(r.Fix, found.Fix)
	case f.verdict == explain.Delivered:
		r.Reason = f.reason + ", although the calculation says " + string(calculated)
		r.Advice = f.advice
	case calculated == explain.Delivered || calculated == explain.NoSuchName || f.verdict == explain.NoSuchName ||
		f.certain || j.misled():
		// Sockets cannot show that the selector is meant for other pods.
		r.Reason = f.reason
		r.Advice = f.advice
		if !f.local {
			r.Advice = slices.Concat(r.AdviceFromOtherPods, f.advice)
		}
		behind := r.Diagnosis()
		r.SetDiagnosis(found.Fixf("%s", cmp.Or(r.Advice...)))
		// A Gateway with a fault may have no address, and so no DNS record.
		if f.verdict == explain.NoSuchName && calculated == explain.Refused && r.Gateway != nil && behind.Text != "" {
			r.Cause = behind.Text + "; also, " + f.reason
			r.Fix = cmp.Or(behind.Fix, r.Fix)
		}
	default: // some networks reject what others drop, for the same reason
		r.Probe.CalculatedReason = ""
	}
}

// refutesOutage reports whether DNS has answered, although the calculation says that it is down.
func (j *judge) refutesOutage() bool {
	return j.seen.Name == Observation{Outcome: NotFound} && j.r.Lookup != nil && j.r.Lookup.DNSDown
}

// find returns the verdict of the observations alone.
func (j *judge) find() finding {
	name, f := j.seen.Name, j.connection()
	switch {
	case j.steps.Name == "" || name.Outcome == Unknown:
	case !name.Outcome.works():
		return j.nameFailure(f)
	case j.steps.Port == 0:
		return finding{verdict: explain.Delivered, reason: "the name resolves to " + few(j.seen.Addrs)}
	case j.misled() && f.verdict != "":
		f.reason = fmt.Sprintf("%s resolves to %s, not to the calculated address; %s", j.steps.Name, j.seen.Addr, f.reason)
		if j.r.HTTP == nil || f.verdict == explain.Delivered {
			f.advice = []string{"check the client's /etc/hosts and search path, the Corefile, and DNS caches on the node"}
		}
	case j.r.Verdict == explain.NoSuchName && f.verdict == "":
		return finding{verdict: explain.Delivered, reason: "the name resolves to " + few(j.seen.Addrs)}
	}
	return f
}

// connection returns the verdict of the steps after the name.
func (j *judge) connection() finding {
	first, failed := j.failedTry()
	works := func(o Observation) bool { return o.Outcome.works() }
	someWork := slices.ContainsFunc(j.seen.Tries, works)
	broken, tried := j.broken()
	switch mismatch := j.mismatch(); {
	case mismatch.verdict != "" && failed == 0:
		return mismatch
	case failed > 0 && j.r.HTTP != nil:
		return j.addressFailure(first, failed)
	case j.gatewayError():
		return j.gatewayFailure(broken)
	case j.r.HTTP != nil: // the proxy has its own way to the backends, so only its answer counts
		return j.success(someWork)
	case len(broken) > 0 && !(len(broken) == tried && someWork && failed == 0):
		return j.backendFailure(broken)
	case failed > 0:
		return j.addressFailure(first, failed)
	}
	return j.success(someWork || (len(j.seen.Tries) == 0 && slices.ContainsFunc(j.seen.Backends, works)))
}

// broken returns the backends that failed, or whose sockets show that they would, and the number of tried ones.
func (j *judge) broken() (broken []backend, tried int) {
	if j.elsewhere() {
		return nil, 0
	}

	for _, b := range j.backends {
		if b.Outcome != "" {
			tried++
		} else if b.sockets != nil && !b.listens() {
			b.Outcome = Refused
		}
		if b.Outcome.fails() {
			broken = append(broken, b)
		}
	}
	return broken, tried
}

// lacksCertificate reports whether the request got no answer from a listener that demands a client certificate.
func (j *judge) lacksCertificate() bool {
	return j.r.Gateway != nil && j.r.Gateway.ClientCertificate && j.seen.HTTP.Outcome == NoAnswer
}

// success returns the verdict if no step has failed.
func (j *judge) success(connected bool) finding {
	status := j.seen.Status
	f := finding{verdict: explain.Delivered}
	switch {
	case status >= 400 && j.r.HTTP != nil && j.r.Verdict == explain.Refused:
		return finding{verdict: explain.Refused} // the error of the Ingress proxy that was calculated
	case j.r.Gateway != nil && j.r.Verdict != explain.Delivered && status >= 400:
		return finding{verdict: explain.Refused}
	case j.r.Gateway != nil && j.r.Verdict != explain.Delivered && j.steps.URL == nil:
		return finding{} // a proxy accepts a connection before it closes it
	case status == 403 && j.r.Target.Forbidden.Text != "":
		d := j.r.Target.Forbidden
		return finding{
			verdict: explain.Refused,
			reason:  explain.ForbiddenReason(d),
			cause:   d.Text,
			advice:  []string{d.Fix},
			certain: true,
		}
	case status != 0:
		f.reason = fmt.Sprintf("the probe got HTTP status %d from %s", status, j.addr())
	case !connected, j.seen.Sidecar != "", j.r.HTTP != nil && j.seen.HTTP.Outcome == Unknown, j.lacksCertificate():
		return finding{}
	case j.r.HTTP != nil && j.seen.HTTP == Observation{Outcome: NoAnswer} && len(j.backends) > 0:
		return j.lateBackend()
	case j.steps.URL != nil && j.seen.HTTP.Outcome != Unknown && j.seen.HTTP.Outcome != Answered && len(j.seen.Tries) > 0:
		f = finding{
			verdict: explain.Dropped,
			reason:  fmt.Sprintf("%s accepts the connection, but gives no HTTP answer", j.addr()),
			advice:  []string{"check that the port speaks " + j.steps.URL.Scheme + ", and read the log of the program"},
		}
		if detail := j.seen.HTTP.Detail; detail != "" { // the client gets an error at once
			f.verdict = explain.Refused
			f.reason = f.reason + ": " + detail
		}
		return f
	case len(j.seen.Tries) == 0:
		f.reason = "the probe reached the backends"
	default:
		f.reason = "the probe reached " + j.addr().String()
	}

	reached := 0
	for _, b := range j.backends {
		if b.Outcome.works() && (b.Addr != j.addr() || len(j.backends) > 1) {
			reached++
		}
	}

	if reached > 0 && len(j.seen.Tries) > 0 && !j.elsewhere() {
		f.reason += fmt.Sprintf("; %d of %s also answered directly", reached,
			plural.Count(len(j.backends)+j.untried, "backend"))
	}
	return f
}

// record returns the steps for the output.
func (j *judge) record() (steps []explain.ProbeStep) {
	r := j.r
	seen := j.seen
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

	o := seen.Name
	if j.steps.Name != "" {
		o.Detail = strings.TrimSpace(few(seen.Addrs) + " " + o.Detail)
		add("name", j.steps.Name, o, (o.Outcome != Unknown && o.Outcome.works() == (r.Verdict == explain.NoSuchName)) ||
			j.misled())
	}

	isBackend := func(b backend) bool { return b.Addr == j.addr() && b.Outcome != "" }
	if len(seen.Tries) > 0 && !slices.ContainsFunc(j.backends, isBackend) {
		first, failed := j.failedTry()
		o := cmp.Or(first, seen.Tries[0])
		expected := r.Verdict
		if r.HTTP != nil {
			expected = explain.Delivered
		}
		if failed > 0 && failed < len(seen.Tries) {
			o.Detail = strings.TrimSpace(fmt.Sprintf("%d of %d times %s", failed, len(seen.Tries), o.Detail))
		}
		add("address", j.addr().String(), o, differs(o, expected) && !r.DependsOnEntryNode())
	}

	for _, b := range j.backends {
		if b.Outcome == "" && b.sockets == nil {
			continue
		}
		o := Observation{Outcome: cmp.Or(b.Outcome, "not tried"), Detail: b.Detail}
		if b.sockets != nil {
			o.Detail = "listens at " + cmp.Or(few(b.sockets), "no "+j.steps.Protocol+" port")
		}
		s := add("backend", b.Addr.String(), o, differs(o, b.Verdict))
		s.Pod = b.Pod
		s.Node = b.Node
		s.Listening = b.sockets
	}

	if seen.HTTP.Outcome != "" {
		add("http", "GET "+explain.ShortenURL(j.steps.URL.RequestURI()), seen.HTTP,
			r.Verdict == explain.Delivered && j.gatewayError()).Status = seen.Status
	}
	return steps
}

func differs(o Observation, calculated explain.Verdict) bool {
	return o.Outcome.verdict() != "" && calculated != explain.NoSuchName && o.Outcome.verdict() != calculated
}

// few lists the first items, and counts the others.
func few[T fmt.Stringer](all []T) string {
	const limit = 8
	var texts []string
	for _, v := range all[:min(len(all), limit)] {
		texts = append(texts, v.String())
	}
	if len(all) > limit {
		texts = append(texts, fmt.Sprintf("%d more", len(all)-limit))
	}
	return list(texts)
}
