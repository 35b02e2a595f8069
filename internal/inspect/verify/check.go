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

// check is a probe with what is expected of it, and what it saw last.
type check struct {
	Result        // Verdict and Reason are only set for a probe that cannot run
	pod    string // that runs it; empty for outside
	probe  probe.Probe
	expectation
	detail string // about the last outcome
}

// expectation is what kube-proxy or CoreDNS do.
type expectation struct {
	answers            []string  // all of them must come, and no other
	oneOf              bool      // instead, exactly one of the answers must come
	failures           []Outcome // instead of an answer, one of these
	source             sourceRule
	inconclusiveReason string // why any result is right
	// baseline is the same connection without a Service. What already happens to that one is not the proxy's doing.
	baseline *check
	// syntheticAddr says that the address has no route on a node without a default route.
	syntheticAddr bool
	// isDSR marks the probe of direct server return. It never fails, because a healthy cluster need not support that.
	isDSR bool
}

type sourceRule int

const (
	sourceRuleAny sourceRule = iota
	sourceRulePreserved
	sourceRuleMasqueraded
	// sourceRuleVariable depends on the way that a connection happens to take. It gets no class, so reports stay comparable.
	sourceRuleVariable
)

func (c *check) isRunnable() bool { return c.Verdict == "" }

// recordObservation stores an observation.
func (c *check) recordObservation(o probe.Observation, l *layout) {
	c.Attempts++
	c.Outcome = Answered
	c.Source = ""
	c.SourceAddress = ""
	c.detail = ""
	correct := slices.Equal(o.Answers, c.answers)
	if c.oneOf {
		correct = len(o.Answers) == 1 && slices.Contains(c.answers, o.Answers[0])
	}

	switch {
	case o.Failure != "":
		c.Outcome = Outcome(o.Failure)
		if c.Outcome == Errored {
			c.detail = o.Error
		}
	case !correct:
		c.Outcome = WrongAnswer
		c.detail = "got " + strings.Join(o.Answers, " and ")
	case o.Source.IsValid() && c.source == sourceRuleVariable:
		c.SourceAddress = o.Source.String()
	case o.Source.IsValid():
		c.Source, c.SourceAddress = l.classifySource(o), o.Source.String()
	}
}

// buildResult judges what the probe saw last.
func (c *check) buildResult() Result {
	r := c.Result
	if c.isRunnable() {
		r.Verdict, r.Reason = c.evaluate()
	}
	if c.isDSR && r.Verdict == Failed {
		r.Verdict, r.Reason = Skipped, dsrFailureReason(r)
	}
	return r
}

func (c *check) evaluate() (Verdict, string) {
	lost := c.Outcome == TimedOut || c.Outcome == Refused || c.Outcome == Unreachable
	switch {
	case c.Outcome == Errored && c.inconclusiveReason == "":
		return Failed, c.detail
	case c.inconclusiveReason != "":
		return Inconclusive, c.inconclusiveReason
	case slices.Contains(c.failures, c.Outcome):
		return Passed, ""
	case c.syntheticAddr && c.Outcome == Unreachable:
		return Inconclusive, "the node has no route to the address"
	case len(c.failures) > 0:
		return Failed, "expected: " + string(c.failures[0])
	case lost && c.baseline != nil && c.baseline.inconclusiveReason != "" && c.baseline.Outcome != Answered && c.source == sourceRuleAny:
		return Inconclusive, "the endpoint cannot be reached without a Service either; is there a firewall?"
	case lost:
		return Failed, "expected an answer"
	case c.Outcome == WrongAnswer && c.oneOf:
		return Failed, c.detail + "; expected always the same of " + strings.Join(c.answers, " and ")
	case c.Outcome == WrongAnswer:
		return Failed, c.detail + "; expected " + strings.Join(c.answers, " and ")
	}
	return c.evaluateSource()
}

func (c *check) evaluateSource() (Verdict, string) {
	switch {
	case c.source == sourceRuleMasqueraded && c.Source == SourceClient:
		return Failed, "the backend saw the client's address; expected that of a node"
	case c.source != sourceRulePreserved || c.Source == SourceClient:
	case c.baseline != nil && c.baseline.SourceAddress == c.SourceAddress: // a router on the way translates it
	case c.pod == "" && c.Source == SourceOther && (c.baseline == nil || c.baseline.Outcome != Answered):
		return Inconclusive, "the backend saw " + c.SourceAddress + ", which may be a router's address or a node's"
	default:
		return Failed, "the backend saw " + c.SourceAddress + "; expected the client's address"
	}
	return Passed, ""
}

// splitByPhase separates the probes whose answers show that the proxies know all Services and endpoints.
func splitByPhase(checks []*check) (first, later []*check) {
	for _, c := range checks {
		if c.Kind == kindNetwork || (c.probe.Kind == probe.KindBackend && len(c.failures) == 0 && c.inconclusiveReason == "") {
			first = append(first, c)
		} else {
			later = append(later, c)
		}
	}
	return first, later
}

// probeTimeout leaves time for a second SYN, which a refusal on the client's own node needs.
const probeTimeout = 2500 * time.Millisecond

// runner repeats probes until they give the expected result.
type runner struct {
	observe       func(ctx context.Context, pod string, q probe.Request) ([]probe.Observation, error)
	layout        *layout
	settleTimeout time.Duration
	logf          func(format string, args ...any)
	retryDeadline time.Time // of the repetitions
	hasFailed     bool      // in an earlier runUntilSettled
}

func (r *runner) runUntilSettled(ctx context.Context, checks []*check) {
	if !r.hasFailed { // a broken cluster costs the time only once
		r.retryDeadline = time.Now().Add(r.settleTimeout)
	}
	defer func() {
		r.hasFailed = r.hasFailed || slices.ContainsFunc(checks, func(c *check) bool { return c.buildResult().Verdict == Failed })
	}()

	pending := slices.DeleteFunc(slices.Clone(checks), func(c *check) bool { return !c.isRunnable() })
	for logged := false; len(pending) > 0; {
		r.runOnce(ctx, pending)
		pending = slices.DeleteFunc(slices.Clone(checks), func(c *check) bool { return !r.shouldRetry(c) })
		if len(pending) > 0 && !logged && pending[0].Attempts > 1 {
			logged = true
			r.logf("repeating %s, such as: %s", plural.Count(len(pending), "probe"), pending[0].buildResult())
		}
		if len(pending) > 0 && wake.Sleep(ctx, 2*pollInterval) != nil {
			return
		}
	}
}

// shouldRetry reports whether a probe gets another attempt. One lost packet never decides.
func (r *runner) shouldRetry(c *check) bool {
	if !c.isRunnable() || (c.isDSR && c.Attempts >= maxDSRAttempts) {
		return false
	}
	verdict, _ := c.evaluate()
	return (verdict == Failed && (c.Attempts < 2 || time.Now().Before(r.retryDeadline))) ||
		(verdict == Inconclusive && c.Outcome != Answered && c.Attempts < 2)
}

// runOnce runs the probes of all clients at the same time.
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
			observations, err := r.observe(ctx, pod, req)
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
