package verify

import (
	"context"
	"net/netip"
	"strings"
	"testing"
	"time"

	"minato/internal/inspect/verify/probe"
)

var (
	podAddr    = netip.MustParseAddr("10.244.0.5")
	nodeAddr   = netip.MustParseAddr("192.168.50.11")
	tunnelAddr = netip.MustParseAddr("10.244.0.0")
	routerAddr = netip.MustParseAddr("192.168.50.1")

	oneSite = &testNode{name: "n1", statusAddrs: []netip.Addr{nodeAddr},
		interfaceAddrs: []probe.InterfaceAddr{{Name: "vxlan", Address: tunnelAddr}}}
	oneNode = &layout{nodes: []*testNode{oneSite}}
)

func answered(source netip.Addr, pods ...string) probe.Observation {
	return probe.Observation{Answers: pods, Local: podAddr, Source: source}
}

func recorded(e expectation, o probe.Observation) *check {
	c := &check{expectation: e}
	c.recordObservation(o, oneNode)
	return c
}

func TestVerdicts(t *testing.T) {
	timedOut, refused := probe.Observation{Failure: probe.TimedOut}, probe.Observation{Failure: probe.Refused}
	kept, masqueraded := expectAnswerFrom(oneSite, backendPod, sourceRulePreserved),
		expectAnswerFrom(oneSite, backendPod, sourceRuleMasqueraded)
	beside := func(e expectation, direct probe.Observation) expectation {
		e.baseline = recorded(expectation{answers: e.answers, inconclusiveReason: "firewall"}, direct)
		return e
	}
	direct := answered(podAddr, "backend-0")
	viaTunnel, viaRouter := answered(tunnelAddr, "backend-0"), answered(routerAddr, "backend-0")
	two := expectation{answers: []string{"a", "b"}, source: sourceRuleVariable}
	spread := expectation{answers: two.answers, source: sourceRulePreserved, isDSR: true}
	sticky := expectation{answers: two.answers, wantsSingleAnswer: true, source: sourceRuleVariable}
	for name, c := range map[string]struct {
		expectation
		seen    probe.Observation
		verdict Verdict
		words   string
	}{
		"kept":              {kept, direct, Passed, "answered, source: client"},
		"not kept":          {beside(kept, direct), viaTunnel, Failed, "answered, source: node link"},
		"behind a router":   {beside(kept, viaRouter), viaRouter, Passed, "answered, source: other"},
		"an unknown source": {beside(kept, direct), viaRouter, Failed, "answered, source: other"},
		"masqueraded":       {masqueraded, answered(nodeAddr, "backend-0"), Passed, "answered, source: node"},
		"not masqueraded":   {masqueraded, direct, Failed, "answered, source: client"},
		"another backend":   {kept, answered(podAddr, "backend-1"), Failed, "wrong answer"},
		"lost": {beside(expectAnswerFrom(oneSite, backendPod, sourceRuleAny), direct),
			timedOut, Failed, "timed out"},
		"behind a firewall": {beside(expectAnswerFrom(oneSite, backendPod, sourceRuleAny), timedOut),
			timedOut, Inconclusive, "timed out"},
		"lost after a while":  {two, probe.Observation{Answers: two.answers, Failure: probe.TimedOut}, Failed, "timed out"},
		"direct return":       {spread, answered(podAddr, "a", "b"), Passed, "answered, source: client"},
		"plain Local":         {spread, answered(podAddr, "a"), Skipped, "skipped"},
		"filtered replies":    {spread, timedOut, Skipped, "skipped"},
		"rejected":            {expectRejected(), refused, Passed, "refused"},
		"dropped, not reject": {expectRejected(), timedOut, Failed, "timed out"},
		"dropped":             {expectDropped(), timedOut, Passed, "timed out"},
		"not dropped":         {expectDropped(), direct, Failed, "wrong answer"},
		"could not start":     {expectDropped(), probe.Observation{Failure: probe.Errored}, Failed, "error"},
		"spread":              {two, answered(podAddr, "a", "b"), Passed, "answered"},
		"not spread":          {two, answered(podAddr, "a"), Failed, "wrong answer"},
		"sticky":              {sticky, answered(podAddr, "b"), Passed, "answered"},
		"not sticky":          {sticky, answered(podAddr, "a", "b"), Failed, "wrong answer"},
	} {
		if r := recorded(c.expectation, c.seen).buildResult(); r.Verdict != c.verdict || r.OutcomeText() != c.words {
			t.Errorf("%s: %s, %s; want %s, %s", name, r.Verdict, r, c.verdict, c.words)
		}
	}
}

func TestOnlyFailuresAreRepeatedAndNotForEver(t *testing.T) {
	for settle, want := range map[time.Duration]Verdict{time.Hour: Passed, -time.Second: Failed} {
		good := &check{pod: "good", expectation: expectAnswerFrom(oneSite, backendPod, sourceRuleAny)}
		late := &check{pod: "late", expectation: good.expectation}
		r := runner{layout: oneNode, settleTimeout: settle, logf: t.Logf,
			runProbes: func(_ context.Context, pod string, _ probe.Request) ([]probe.Observation, error) {
				if pod == "late" && late.Attempts < 2 {
					return []probe.Observation{{Failure: probe.Refused}}, nil
				}
				return []probe.Observation{answered(podAddr, "backend-0")}, nil
			}}
		r.runUntilSettled(t.Context(), []*check{good, late})
		if good.Attempts != 1 || late.buildResult().Verdict != want {
			t.Errorf("with %v to settle: %d attempts, and %s", settle, good.Attempts, late.buildResult())
		}
	}
}

func TestCompare(t *testing.T) {
	result := func(to string, v Verdict, o Outcome, s Source) Result {
		return Result{From: fromOutside, To: to, Verdict: v, Outcome: o, Source: s}
	}
	before := Report{Results: []Result{
		result("same", Passed, Answered, SourceClient), result("source", Passed, Answered, SourceNodeInterface),
		result("lost", Inconclusive, Answered, SourceNode), result("gone", Passed, Answered, SourceNode),
		result("fixed", Failed, TimedOut, ""), result("new", Skipped, "", ""),
	}}
	after := Report{Results: []Result{
		result("same", Passed, Answered, SourceClient), result("source", Passed, Answered, SourceNode),
		result("lost", Inconclusive, Refused, ""), result("fixed", Passed, Answered, SourceNode),
		result("new", Passed, Answered, SourceNode),
	}}
	after.Results[0].SourceAddress, after.Results[0].Attempts = "10.244.0.9", 2
	var got []string
	for _, d := range Compare(before, after) {
		got = append(got, d.After.To+map[bool]string{true: " (worse)"}[d.IsRegression()])
	}
	if text, want := strings.Join(got, ", "), "source, lost (worse), gone (worse), fixed"; text != want {
		t.Errorf("got %q, want %q", text, want)
	}
}
