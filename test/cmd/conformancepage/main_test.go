package main

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
)

// report is a JUnit report as ginkgo writes it. Each spec is a status and a name.
func report(specs ...string) []byte {
	var cases strings.Builder
	for _, s := range specs {
		status, name, _ := strings.Cut(s, " ")
		fmt.Fprintf(&cases, `<testcase name="[It] %s [sig-x, Conformance]" status="%s"></testcase>`, name, status)
	}
	return []byte(`<testsuites><testsuite><properties><property name="RandomSeed" value="2"/></properties>` +
		`<testcase name="[BeforeSuite]" status="passed"/>` + cases.String() + `</testsuite></testsuites>`)
}

func TestOutcomesOfAReport(t *testing.T) {
	got, err := parseReport(report("passed [net] a [Conformance]", "timedout [net] b [Conformance]",
		"skipped [net] c [Conformance]", "failed [net] twice [Conformance]", "passed [net] twice [Conformance]",
		"passed [net] no conformance spec", "passed [node] of another target [Conformance]"), "[net] ")
	if err != nil {
		t.Fatal(err)
	}
	want := outcomes{"[net] a": passed, "[net] b": failed, "[net] c": skipped, "[net] twice": failed}
	if diff := cmp.Diff(want, got.specs); diff != "" {
		t.Error(diff)
	}
}

func TestThePageComesFromOneWholeRun(t *testing.T) {
	const a, b = " [sig-network] a [Conformance]", " [sig-network] b [Conformance]"
	good, bad, rerun := report("passed"+a, "passed"+b), report("failed"+a, "passed"+b), report("passed"+a, "skipped"+b)
	for name, tt := range map[string]struct {
		reports map[string][]byte
		wantErr string
	}{
		"a whole run": {map[string][]byte{"up-v1.36.3.xml": good}, ""},
		"a failure, and a rerun with FOCUS": {map[string][]byte{"up-v1.36.3.xml": bad, "focus-up.xml": rerun},
			"does not pass: [sig-network] a"},
		"a failure, and a later report": {map[string][]byte{"up-v1.36.3.xml": bad, "up-v1.36.4.xml": rerun},
			"found 2 reports"},
		"only a run with FOCUS":  {map[string][]byte{"focus-up.xml": rerun}, "found 0 reports"},
		"a run that ended early": {map[string][]byte{"up-v1.36.3.xml": rerun}, "does not pass: [sig-network] b"},
		"a run without specs":    {map[string][]byte{"up-v1.36.3.xml": report()}, "it has no conformance specs"},
	} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			tt.reports["agent-v1.37.3.xml"] = good
			for file, content := range tt.reports {
				if err := os.WriteFile(filepath.Join(dir, file), content, 0o644); err != nil {
					t.Fatal(err)
				}
			}
			file := filepath.Join(dir, "page.md")
			err := run(dir, file, "")
			text, readErr := os.ReadFile(file)
			switch {
			case tt.wantErr == "":
				if err != nil || !strings.Contains(string(text), "| v1.36.3, seed 2 | v1.37.3, seed 2 |") {
					t.Errorf("got %v, want a page with versions and seeds:\n%s", err, text)
				}
			case err == nil || !strings.Contains(err.Error(), tt.wantErr):
				t.Errorf("got %v, want an error with %q", err, tt.wantErr)
			case readErr == nil:
				t.Errorf("a page was written all the same:\n%s", text)
			}
		})
	}
}

func TestATargetIsJudgedBeforeTheOtherHasRun(t *testing.T) {
	for status, passes := range map[string]bool{"passed": true, "failed": false} {
		dir := t.TempDir()
		file := filepath.Join(dir, "page.md")
		if err := os.WriteFile(filepath.Join(dir, "up-v1.xml"), report(status+" a [Conformance]"), 0o644); err != nil {
			t.Fatal(err)
		}
		if err := run(dir, file, "up"); (err == nil) != passes {
			t.Errorf("a spec has %s: %v", status, err)
		}
		if _, err := os.Stat(file); err == nil || run(dir, file, "agent") == nil {
			t.Error("a target without a report counts")
		}
	}
}

func TestTheCheckedInPageHasTheIntroduction(t *testing.T) {
	text, err := os.ReadFile("../../../docs/reference/conformance.md")
	if err != nil || !strings.HasPrefix(string(text), intro) {
		t.Errorf("docs/reference/conformance.md (%v) does not begin with:\n%s", err, intro)
	}
}

func TestThePageCountsSpecsByGroupAndListsReasons(t *testing.T) {
	got, err := page([]result{
		{"v1.1.0", "2", outcomes{"[sig-network] DNS": passed, "[sig-network] Proxy": failed, "[sig-node] Drain": skipped}},
		{"v1.2.0", "3", outcomes{"[sig-network] DNS": passed, "[sig-network] Proxy": passed}},
	}, []reason{{"It needs a proxy.", []string{"Proxy"}}, {"It stops nodes.", []string{"Drain"}}})
	if err != nil {
		t.Fatal(err)
	}
	want := `| Specs about | ` + "`minato up` | `minato-agent` on an upstream cluster" + ` |
|---|---|---|
| network | 1 of 2 | 2 of 2 |
| node | 0 of 1 | |
| all | 1 of 3 | 2 of 2 |
| Kubernetes version, seed | v1.1.0, seed 2 | v1.2.0, seed 3 |

## Specs that do not pass

It needs a proxy.

- [sig-network] Proxy

It stops nodes.

- [sig-node] Drain
`
	if diff := cmp.Diff(intro+want, got); diff != "" {
		t.Error(diff)
	}
}

func TestEachSpecPassesOrHasAReason(t *testing.T) {
	for name, tt := range map[string]struct {
		reasons []reason
		want    string
	}{
		"a failure without a reason":    {nil, "add a reason: this spec does not pass: fails"},
		"a reason for a spec that runs": {[]reason{{"r", []string{"fails", "works"}}}, "remove a reason: this spec passes: works"},
		"a reason for no spec":          {[]reason{{"r", []string{"fails", "other"}}}, `remove a reason: no spec has the name "other"`},
	} {
		t.Run(name, func(t *testing.T) {
			_, err := page([]result{{specs: outcomes{"fails": failed, "works": passed}}, {specs: outcomes{"works": passed}}},
				tt.reasons)
			if err == nil || err.Error() != tt.want {
				t.Errorf("got %v, want %s", err, tt.want)
			}
		})
	}
}
