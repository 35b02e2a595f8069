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
	answers  []string  // all of them must come, and no other
	oneOf    bool      // instead, exactly one of the answers must come
	failures []Outcome // instead of an answer, one of these
	source   sourceRule
	open     string // why any result is right
	// direct is the same connection without a Service. What already happens to that one is not the proxy's doing.
	direct *check
	// invented says that the address has no route on a node without a default route.
	invented bool
	// spreads marks the probe of direct server return. It never fails, because a healthy cluster need not support that.
	spreads bool
}

type sourceRule int

const (
	anySource sourceRule = iota
	keptSource
	masqueradedSource
	// changingSource depends on the way that a connection happens to take. It gets no class, so reports stay comparable.
	changingSource
)

func (c *check) runs() bool { return c.Verdict == "" }

// record stores an observation.
func (c *check) record(o probe.Observation, l *layout) {
	c.Attempts++
	c.Outcome = Answered
	c.Source = ""
	c.SourceAddress = ""
	c.detail = ""
	right := slices.Equal(o.Answers, c.answers)
	if c.oneOf {
		right = len(o.Answers) == 1 && slices.Contains(c.answers, o.Answers[0])
	}

	switch {
	case o.Failure != "":
		c.Outcome = Outcome(o.Failure)
		if c.Outcome == Errored {
			c.detail = o.Error
		}
	case !right:
		c.Outcome = WrongAnswer
		c.detail = "got " + strings.Join(o.Answers, " and ")
	case o.Source.IsValid() && c.source == changingSource:
		c.SourceAddress = o.Source.String()
	case o.Source.IsValid():
		c.Source, c.SourceAddress = l.classify(o), o.Source.String()
	}
}

// result judges what the probe saw last.
func (c *check) result() Result {
	r := c.Result
	if c.runs() {
		r.Verdict, r.Reason = c.judge()
	}
	if c.spreads && r.Verdict == Failed {
		r.Verdict, r.Reason = Skipped, whyNotSpread(r)
	}
	return r
}

func (c *check) judge() (Verdict, string) {
	lost := c.Outcome == TimedOut || c.Outcome == Refused || c.Outcome == Unreachable
	switch {
	case c.Outcome == Errored && c.open == "":
		return Failed, c.detail
	case c.open != "":
		return Inconclusive, c.open
	case slices.Contains(c.failures, c.Outcome):
		return Passed, ""
	case c.invented && c.Outcome == Unreachable:
		return Inconclusive, "the node has no route to the address"
	case len(c.failures) > 0:
		return Failed, "expected: " + string(c.failures[0])
	case lost && c.direct != nil && c.direct.open != "" && c.direct.Outcome != Answered && c.source == anySource:
		return Inconclusive, "the endpoint cannot be reached without a Service either; is there a firewall?"
	case lost:
		return Failed, "expected an answer"
	case c.Outcome == WrongAnswer && c.oneOf:
		return Failed, c.detail + "; expected always the same of " + strings.Join(c.answers, " and ")
	case c.Outcome == WrongAnswer:
		return Failed, c.detail + "; expected " + strings.Join(c.answers, " and ")
	}
	return c.judgeSource()
}

func (c *check) judgeSource() (Verdict, string) {
	switch {
	case c.source == masqueradedSource && c.Source == SourceClient:
		return Failed, "the backend saw the client's address; expected that of a node"
	case c.source != keptSource || c.Source == SourceClient:
	case c.direct != nil && c.direct.SourceAddress == c.SourceAddress: // a router on the way translates it
	case c.pod == "" && c.Source == SourceOther && (c.direct == nil || c.direct.Outcome != Answered):
		return Inconclusive, "the backend saw " + c.SourceAddress + ", which may be a router's address or a node's"
	default:
		return Failed, "the backend saw " + c.SourceAddress + "; expected the client's address"
	}
	return Passed, ""
}

// split separates the probes whose answers show that the proxies know all Services and endpoints.
func split(all []*check) (first, later []*check) {
	for _, c := range all {
		if c.Kind == kindNetwork || (c.probe.Kind == probe.KindBackend && len(c.failures) == 0 && c.open == "") {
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
	observe func(ctx context.Context, pod string, q probe.Request) ([]probe.Observation, error)
	layout  *layout
	settle  time.Duration
	say     func(format string, args ...any)
	end     time.Time // of the repetitions
	failed  bool      // in an earlier settleAll
}

func (r *runner) settleAll(ctx context.Context, checks []*check) {
	if !r.failed { // a broken cluster costs the time only once
		r.end = time.Now().Add(r.settle)
	}
	defer func() {
		r.failed = r.failed || slices.ContainsFunc(checks, func(c *check) bool { return c.result().Verdict == Failed })
	}()

	pending := slices.DeleteFunc(slices.Clone(checks), func(c *check) bool { return !c.runs() })
	for said := false; len(pending) > 0; {
		r.attempt(ctx, pending)
		pending = slices.DeleteFunc(slices.Clone(checks), func(c *check) bool { return !r.repeats(c) })
		if len(pending) > 0 && !said && pending[0].Attempts > 1 {
			said = true
			r.say("repeating %s, such as: %s", plural.Count(len(pending), "probe"), pending[0].result())
		}
		if len(pending) > 0 && wake.Sleep(ctx, 2*pollEvery) != nil {
			return
		}
	}
}

// repeats reports whether a probe gets another attempt. One lost packet never decides.
func (r *runner) repeats(c *check) bool {
	if !c.runs() || (c.spreads && c.Attempts >= directAttempts) {
		return false
	}
	verdict, _ := c.judge()
	return (verdict == Failed && (c.Attempts < 2 || time.Now().Before(r.end))) ||
		(verdict == Inconclusive && c.Outcome != Answered && c.Attempts < 2)
}

// attempt runs the probes of all clients at the same time.
func (r *runner) attempt(ctx context.Context, checks []*check) {
	byPod := map[string][]*check{}
	for _, c := range checks {
		byPod[c.pod] = append(byPod[c.pod], c)
	}

	var wg sync.WaitGroup
	for pod, own := range byPod {
		wg.Go(func() {
			q := probe.Request{Timeout: probeTimeout}
			for _, c := range own {
				q.Probes = append(q.Probes, c.probe)
			}
			seen, err := r.observe(ctx, pod, q)
			for i, c := range own {
				if err != nil {
					c.record(probe.Observation{Failure: probe.Errored, Error: err.Error()}, r.layout)
				} else {
					c.record(seen[i], r.layout)
				}
			}
		})
	}
	wg.Wait()
}
