package verify

import (
	"context"
	"slices"
	"strings"
	"sync"
	"time"

	"minato/internal/inspect/verify/probe"
	"minato/internal/sys/wake"
	"minato/internal/text/plural"
)

// check is one probe, its expected result, and the result of its latest attempt.
type check struct {
	Result        // Verdict and Reason are set only if the probe cannot run
	pod    string // the pod that runs the probe; empty for a client outside the cluster
	probe  probe.Probe
	expectation
	outcomeDetail string // the error or the wrong answer of the latest attempt
}

// expectation describes the result that kube-proxy or CoreDNS would produce for a probe.
type expectation struct {
	answers            []string  // the exact set of answers expected
	wantsSingleAnswer  bool      // expect the same one of answers for every connection
	acceptedFailures   []Outcome // if set, expect one of these failures instead of an answer
	source             sourceRule
	inconclusiveReason string // if set, any result is acceptable, for this reason
	// baseline probes the same endpoint directly, without a Service. A failure or a changed source IP that also occurs in
	// the baseline is not the Service proxy's fault.
	baseline *check
	// mayLackRoute is true if a node probes a made-up address. The probe is then inconclusive if the address is
	// unreachable, because the node may have no default route.
	mayLackRoute bool
	// isDSR marks the direct server return probe. It is skipped rather than failed, because a healthy cluster need not
	// support DSR.
	isDSR bool
}

// sourceRule says which source address the backend is expected to see.
type sourceRule int

const (
	sourceRuleAny sourceRule = iota
	sourceRulePreserved
	sourceRuleMasqueraded
	// sourceRuleVariable means that the source IP can differ from one connection to the next. The report leaves
	// Result.Source empty, so that two runs can be compared.
	sourceRuleVariable
)

// isRunnable reports whether the probe should run, which it does unless planning has already set a verdict.
func (c *check) isRunnable() bool { return c.Verdict == "" }

// recordObservation stores the result of one attempt, replacing the previous one.
func (c *check) recordObservation(o probe.Observation, l *layout) {
	c.Attempts++
	c.Outcome = Answered
	c.Source = ""
	c.SourceAddress = ""
	c.outcomeDetail = ""

	correct := slices.Equal(o.Answers, c.answers)
	if c.wantsSingleAnswer {
		correct = len(o.Answers) == 1 && slices.Contains(c.answers, o.Answers[0])
	}

	switch {
	case o.Failure != "":
		c.Outcome = Outcome(o.Failure)
		if c.Outcome == Errored {
			c.outcomeDetail = o.Error
		}
	case !correct:
		c.Outcome = WrongAnswer
		c.outcomeDetail = "got " + strings.Join(o.Answers, " and ")
	case o.Source.IsValid() && c.source == sourceRuleVariable:
		c.SourceAddress = o.Source.String()
	case o.Source.IsValid():
		c.Source = l.classifySource(o)
		c.SourceAddress = o.Source.String()
	}
}

// buildResult returns the probe's Result, with a verdict on its latest attempt.
func (c *check) buildResult() Result {
	r := c.Result
	if c.isRunnable() {
		r.Verdict, r.Reason = c.evaluate()
	}
	if c.isDSR && r.Verdict == Failed {
		r.Reason = dsrFailureReason(r)
		r.Verdict = Skipped
	}
	return r
}

// evaluate compares the latest attempt with the expectation, and returns a verdict and its reason.
func (c *check) evaluate() (Verdict, string) {
	lost := c.Outcome == TimedOut || c.Outcome == Refused || c.Outcome == Unreachable
	// The direct connection to the endpoint failed too, possibly because of a firewall.
	baselineBlocked := c.baseline != nil && c.baseline.inconclusiveReason != "" && c.baseline.Outcome != Answered

	switch {
	case c.Outcome == Errored && c.inconclusiveReason == "":
		return Failed, c.outcomeDetail
	case c.inconclusiveReason != "":
		return Inconclusive, c.inconclusiveReason
	case slices.Contains(c.acceptedFailures, c.Outcome):
		return Passed, ""
	case c.mayLackRoute && c.Outcome == Unreachable:
		return Inconclusive, "the node has no route to the address"
	case len(c.acceptedFailures) > 0:
		return Failed, "expected: " + string(c.acceptedFailures[0])
	case lost && baselineBlocked && c.source == sourceRuleAny:
		return Inconclusive, "the endpoint cannot be reached without a Service either; is there a firewall?"
	case lost:
		return Failed, "expected an answer"
	case c.Outcome == WrongAnswer && c.wantsSingleAnswer:
		return Failed, c.outcomeDetail + "; expected always the same of " + strings.Join(c.answers, " and ")
	case c.Outcome == WrongAnswer:
		return Failed, c.outcomeDetail + "; expected " + strings.Join(c.answers, " and ")
	}
	return c.evaluateSource()
}

func (c *check) evaluateSource() (Verdict, string) {
	sawClient := c.Source == SourceClient
	if c.source == sourceRuleMasqueraded && sawClient {
		return Failed, "the backend saw the client's address; expected that of a node"
	}
	if c.source != sourceRulePreserved || sawClient {
		return Passed, ""
	}

	// The source IP has changed. If a direct connection shows the same IP, the Service proxy did not change it.
	if c.baseline != nil && c.baseline.SourceAddress == c.SourceAddress {
		return Passed, ""
	}

	// For a client outside the cluster, only a working direct connection can rule out NAT by a router.
	baselineAnswered := c.baseline != nil && c.baseline.Outcome == Answered
	if c.pod == "" && c.Source == SourceOther && !baselineAnswered {
		return Inconclusive, "the backend saw " + c.SourceAddress + ", which may be a router's address or a node's"
	}
	return Failed, "the backend saw " + c.SourceAddress + "; expected the client's address"
}

// splitByPhase separates the checks that must run first: the baselines, and those that expect a backend to answer. Once
// these pass, the proxies are known to have programmed all Services and endpoints.
func splitByPhase(checks []*check) (first, later []*check) {
	for _, c := range checks {
		needsAnswer := c.probe.Kind == probe.KindBackend && len(c.acceptedFailures) == 0 && c.inconclusiveReason == ""
		if c.Kind == kindBaseline || needsAnswer {
			first = append(first, c)
		} else {
			later = append(later, c)
		}
	}
	return first, later
}

// probeTimeout allows for one SYN retransmission. If the client's own node rejects a connection, the client notices
// only when it retransmits.
const probeTimeout = 2500 * time.Millisecond

// runner repeats probes until they give the expected result.
type runner struct {
	runProbes     func(ctx context.Context, pod string, q probe.Request) ([]probe.Observation, error)
	layout        *layout
	settleTimeout time.Duration
	logf          func(format string, args ...any)
	retryDeadline time.Time // failed probes are retried until then
	hasFailed     bool      // a probe failed in an earlier runUntilSettled
}

// runUntilSettled runs the checks, and retries the failing ones until they pass or the settle timeout expires.
func (r *runner) runUntilSettled(ctx context.Context, checks []*check) {
	if !r.hasFailed { // after a failure, keep the old deadline, so that the timeouts do not add up
		r.retryDeadline = time.Now().Add(r.settleTimeout)
	}
	defer func() {
		r.hasFailed = r.hasFailed ||
			slices.ContainsFunc(checks, func(c *check) bool { return c.buildResult().Verdict == Failed })
	}()

	pending := slices.DeleteFunc(slices.Clone(checks), func(c *check) bool { return !c.isRunnable() })
	logged := false
	for len(pending) > 0 {
		r.runOnce(ctx, pending)
		// Re-evaluate all checks, not only the retried ones: a check's verdict also depends on its baseline probe.
		pending = slices.DeleteFunc(slices.Clone(checks), func(c *check) bool { return !r.shouldRetry(c) })
		if len(pending) == 0 {
			return
		}

		if !logged && pending[0].Attempts > 1 {
			logged = true
			r.logf("repeating %s, such as: %s", plural.Count(len(pending), "probe"), pending[0].buildResult())
		}
		if wake.Sleep(ctx, 2*pollInterval) != nil {
			return
		}
	}
}

// shouldRetry reports whether a probe gets another attempt. Failures are retried at least once, so that a single lost
// packet never decides the result.
func (r *runner) shouldRetry(c *check) bool {
	if !c.isRunnable() || (c.isDSR && c.Attempts >= maxDSRAttempts) {
		return false
	}

	verdict, _ := c.evaluate()
	switch verdict {
	case Failed:
		return c.Attempts < 2 || time.Now().Before(r.retryDeadline)
	case Inconclusive:
		return c.Outcome != Answered && c.Attempts < 2
	}
	return false
}

// runOnce makes one attempt at each check. All client pods run concurrently.
func (r *runner) runOnce(ctx context.Context, checks []*check) {
	byPod := map[string][]*check{}
	for _, c := range checks {
		byPod[c.pod] = append(byPod[c.pod], c)
	}

	var wg sync.WaitGroup
	for pod, podChecks := range byPod {
		wg.Go(func() {
			req := probe.Request{Timeout: probeTimeout}
			for _, c := range podChecks {
				req.Probes = append(req.Probes, c.probe)
			}

			observations, err := r.runProbes(ctx, pod, req)
			for i, c := range podChecks {
				if err != nil {
					c.recordObservation(probe.Observation{Failure: probe.Errored, Error: err.Error()}, r.layout)
				} else {
					c.recordObservation(observations[i], r.layout)
				}
			}
		})
	}
	wg.Wait()
}
