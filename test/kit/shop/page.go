//go:build linux

package shop

import (
	_ "embed"
	"encoding/json"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"minato/test/kit/poll"
	"minato/test/kit/world"
)

//go:embed page.js
var pageScript string

// outcome is a value of the page's attribute data-outcome.
type outcome string

const (
	passes   outcome = "passes"
	doubtful outcome = "doubtful"
	fails    outcome = "fails"
	unknown  outcome = "unknown"
)

// problem is an item in the page's list.
type problem struct {
	Outcome                    outcome
	Subject, Cause, Fix, Since string
}

func (p problem) String() string {
	return fmt.Sprintf("[%s] %s: %s (fix: %s; since: %s)", p.Outcome, p.Subject, p.Cause, p.Fix, p.Since)
}

// view is what the page shows at one instant.
type view struct {
	Outcome           outcome // of the headline
	Headline, Watched string
	Problems          []problem
	Red               []string // the boxes and arrows that fail
	SeenTargets       []string // the boxes at which arrows of seen traffic end
	Labels            []string // of the arrows
}

func (v view) String() string {
	text := fmt.Sprintf("[%s] %s", v.Outcome, v.Headline)
	for _, p := range v.Problems {
		text += "\n  " + p.String()
	}
	if len(v.Red) > 0 {
		text += "\n  red on the map: " + strings.Join(v.Red, ", ")
	}
	return text
}

func (v view) isClear() bool { return v.Outcome == passes && len(v.Problems) == 0 }

// disagreement says how the headline, the list and the map contradict each other. It is empty if they agree.
func (v view) disagreement() string {
	worst := passes
	if len(v.Problems) > 0 {
		worst = doubtful
	}
	if slices.ContainsFunc(v.Problems, func(p problem) bool { return p.Outcome == fails }) {
		worst = fails
	}

	isLoading := v.Outcome == unknown && worst == passes
	switch {
	case v.Outcome != worst && !isLoading:
		return "the headline and the list disagree"
	case worst != fails && len(v.Red) > 0:
		return "the map is red, but the list is not"
	case worst == fails && len(v.Red) == 0:
		return "the list is red, but the map is not"
	}
	return ""
}

// page is the dashboard in Chromium.
type page struct{ *world.Browser }

func (s *shop) dashboardCommand() []string {
	return append([]string{s.Minato, "dashboard", "--url"}, s.MinatoFlags...)
}

// openDashboard starts `minato dashboard`, opens its page, and waits until the failures of the shop's start are gone.
func (s *shop) openDashboard(t *testing.T) *page {
	daemon := s.Daemon(t, "/", s.dashboardCommand()...)
	address := regexp.MustCompile(`(?m)^http://\S+/$`)
	var url string
	poll.OK(t, func() error {
		url = address.FindString(daemon.Output())
		if url == "" {
			return fmt.Errorf("minato dashboard prints no address: %q", daemon.Output())
		}
		return nil
	})

	p := &page{s.Browse(t, url, "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1", "--hide-scrollbars")}
	p.resetView(t)
	p.Until(t, `!!document.querySelector("#summary[data-outcome]")`)
	p.Eval(t, pageScript)

	v, isClear := p.watch(t).until(time.Now().Add(clearTime), view.isClear)
	if !isClear {
		t.Errorf("the shop works, but the page still shows after %v: %v", clearTime, v)
	}
	t.Logf("watched: %s", v.Watched)
	return p
}

// evalJSON evaluates JavaScript in the page, and decodes its value.
func evalJSON[T view | []problem](t *testing.T, p *page, script string) T {
	t.Helper()
	var value T
	if err := json.Unmarshal([]byte(p.Eval(t, "JSON.stringify("+script+")")), &value); err != nil {
		t.Fatalf("%s: %v", script, err)
	}
	return value
}

// watcher reads the page for one test, and fails it if the parts of the page ever disagree.
type watcher struct {
	t        *testing.T
	page     *page
	reported map[string]bool // the disagreements, so that each is reported once
}

func (p *page) watch(t *testing.T) *watcher {
	return &watcher{t: t, page: p, reported: map[string]bool{}}
}

func (w *watcher) read() view {
	w.t.Helper()
	v := evalJSON[view](w.t, w.page, "shop.view()")
	if text := v.disagreement(); text != "" && !w.reported[text] {
		w.reported[text] = true
		w.t.Errorf("%s: %v", text, v)
	}
	return v
}

// until reads the page until a condition holds or the deadline has passed, and returns the last view.
func (w *watcher) until(deadline time.Time, condition func(view) bool) (last view, holds bool) {
	w.t.Helper()
	for {
		v := w.read()
		if condition(v) {
			return v, true
		}
		if time.Now().After(deadline) {
			return v, false
		}
		time.Sleep(250 * time.Millisecond)
	}
}

func (p *page) resetView(t *testing.T) {
	p.Resize(t, 1440, 900)
	p.Prefer(t, "light")
}

// screenshot takes a picture after the page has had the time to finish its layout and transitions.
func (p *page) screenshot(t *testing.T, name string) {
	time.Sleep(time.Second)
	p.Screenshot(t, name)
}

// screenshotAllViews takes a picture at each width and in each color scheme.
func (p *page) screenshotAllViews(t *testing.T, prefix string) {
	defer p.resetView(t)
	for _, width := range []int{390, 1000, 1440} {
		for _, scheme := range []string{"light", "dark"} {
			p.Resize(t, width, 900)
			p.Prefer(t, scheme)
			p.screenshot(t, fmt.Sprintf("%s-%d-%s", prefix, width, scheme))
		}
	}
}
