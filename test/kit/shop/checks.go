//go:build linux

package shop

import (
	"regexp"
	"slices"
	"testing"
	"time"
)

const (
	appearTime = 30 * time.Second // from the first failing call until the page must show the cause
	clearTime  = 2 * time.Minute  // from the repair until the page must show no problem
)

// since returns the time since start, rounded for the log.
func since(start time.Time) time.Duration { return time.Since(start).Round(100 * time.Millisecond) }

// checkFault plants a fault and repairs it. The page, unless it is nil, must show the cause in between.
func (s *shop) checkFault(t *testing.T, p *page, f fault, screenshot string) {
	s.awaitWorking(t)
	var w *watcher
	if p != nil {
		w = p.watch(t)
		if v := w.read(); slices.ContainsFunc(v.Problems, f.isNamedBy) {
			t.Fatalf("the page shows the fault before it is planted: %v", v)
		}
	}

	defer s.checkRepair(t, w, f) // also after a failure, because the next fault needs a working shop
	planted := time.Now()
	s.shell(t, f.plant)
	result := s.awaitSymptom(t, f.symptom)
	t.Logf("in effect after %v: %s calls %s: %s", since(planted), f.symptom.caller, f.symptom.callee, result)

	if p != nil {
		expectCause(t, w, f, slices.Contains(s.OnlyWarnsOf, f.name))
		p.screenshot(t, screenshot)
		if f.allViews {
			p.screenshotAllViews(t, "failing")
		}
	}
	t.Logf("minato explain --all:\n%s", s.Verb("explain", "--all", "--all-namespaces").Output())
}

// expectCause waits for the problem of a fault that has just come into effect.
func expectCause(t *testing.T, w *watcher, f fault, mayWarn bool) {
	start := time.Now()
	// Waiting beyond the limit tells a slow page from one that misses the fault.
	v, isShown := w.until(start.Add(2*appearTime), func(v view) bool {
		return slices.ContainsFunc(v.Problems, func(p problem) bool {
			return f.isNamedBy(p) && (p.Outcome == fails || mayWarn)
		})
	})

	switch took := since(start); {
	case !isShown:
		t.Errorf("not shown after %v: no failure names %s with the words %q: %v", took, f.object, f.words, v)
	case took > appearTime:
		t.Errorf("shown after %v, want at most %v: %v", took, appearTime, v)
	default:
		t.Logf("shown after %v: %v", took, v)
	}
}

// checkRepair repairs a fault, and waits until the shop works and the page has no problem. w is nil without a page.
func (s *shop) checkRepair(t *testing.T, w *watcher, f fault) {
	s.shell(t, f.repair)
	repaired := time.Now()
	s.awaitWorking(t)
	t.Logf("the shop works %v after the repair", since(repaired))
	if w == nil {
		return
	}

	v, isClear := w.until(repaired.Add(clearTime), view.isClear)
	if took := since(repaired); !isClear || took > clearTime {
		t.Errorf("not cleared within %v; %v after the repair, the page shows: %v", clearTime, took, v)
	} else {
		t.Logf("cleared %v after the repair", took)
	}
}

// checkHealthy restarts the Deployments in turn. The page, unless it is nil, must show the traffic and no problem.
func (s *shop) checkHealthy(t *testing.T, p *page) {
	if p == nil {
		s.restartInTurn(t, func() {})
		return
	}

	w := p.watch(t)
	p.Eval(t, "void (shop.stopRecording = shop.record())")
	expectTraffic(t, w)
	p.screenshotAllViews(t, "healthy")

	s.restartInTurn(t, func() { w.read() })

	// A problem of the last restart would take a while to appear.
	w.until(time.Now().Add(appearTime), func(view) bool { return false })
	expectTraffic(t, w)
	for _, recorded := range evalJSON[[]problem](t, p, "shop.stopRecording()") {
		t.Errorf("the page has shown a problem: %v", recorded)
	}
	v := w.read()
	if !v.isClear() {
		t.Errorf("at the end, the page shows: %v", v)
	}
	t.Logf("watched: %s", v.Watched)
}

// restartInTurn restarts one Deployment after the other for the time of -healthy, and calls afterEach in between.
func (s *shop) restartInTurn(t *testing.T, afterEach func()) {
	_, failuresBefore := s.clients.report()
	restarts := 0
	for start := time.Now(); time.Since(start) < *healthyTime; restarts++ {
		w := workloads[restarts%len(workloads)]
		t.Logf("%s restart %s", time.Now().Format(time.TimeOnly), w.Name)
		s.Kubectl(t, "rollout", "restart", "--namespace="+w.Namespace, "deployment/"+w.Name)
		s.Kubectl(t, "rollout", "status", "--namespace="+w.Namespace, "deployment/"+w.Name)
		afterEach()
		time.Sleep(10 * time.Second) // the old pod ends
		afterEach()
	}

	s.awaitWorking(t)
	_, failures := s.clients.report()
	t.Logf("%d requests from outside failed during %d restarts", failures-failuresBefore, restarts)
}

var rate = regexp.MustCompile(`[1-9][\d.,]*\s*k?/min`)

// expectTraffic waits until seen traffic reaches every Service on the map, and the arrows have rates.
func expectTraffic(t *testing.T, w *watcher) {
	var unseen []string
	v, isSeen := w.until(time.Now().Add(2*appearTime), func(v view) bool {
		unseen = nil
		for _, workload := range workloads {
			box := "Service " + workload.Namespace + "/" + workload.Name
			if !slices.Contains(v.SeenTargets, box) {
				unseen = append(unseen, box)
			}
		}
		return len(unseen) == 0 && slices.ContainsFunc(v.Labels, rate.MatchString)
	})
	if !isSeen {
		t.Errorf("want seen arrows with rates to all Services; missing: %q; labels: %q", unseen, v.Labels)
	}
}
