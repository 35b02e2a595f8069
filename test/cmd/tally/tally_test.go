package main

import (
	"encoding/json"
	"strings"
	"testing"

	"minato/test/kit/testenv"
)

func TestOnlyPassedTestsAndExpectedSkipsAreGreen(t *testing.T) {
	test := func(name, result, output string) []event {
		all := []event{{Action: "run", Package: "p", Test: name}, {Action: "output", Package: "p", Test: name, Output: output}}
		if result != "" {
			all = append(all, event{Action: result, Package: "p", Test: name})
		}
		return all
	}
	passed := test("TestA", "pass", "details of a success\n")
	end := func(result string) []event { return []event{{Action: result, Package: "p"}} }
	for _, c := range []struct {
		name        string
		events      [][]event
		last, shows string
		green       bool
	}{
		{"a pass", [][]event{passed, end("pass")}, "1 passed, 0 failed, 0 skipped", "ok    p", true},
		{"a failure counts once", [][]event{passed, test("TestB", "fail", "got 1\n"), end("fail")},
			"1 passed, 1 failed, 0 skipped", "failed: p TestB\n  | got 1\n", false},
		{"an expected skip", [][]event{passed, test("TestOld/x", "skip", "x.go:1: needs a release\n"), end("pass")},
			"1 passed, 0 failed, 1 skipped", "skipped as expected (1): needs a release", true},
		{"that test, skipped for another reason", [][]event{passed, test("TestOld/x", "skip", "needs root\n"), end("pass")},
			"1 passed, 1 failed, 0 skipped", "needs root", false},
		{"another test, skipped for that reason", [][]event{passed, test("TestB", "skip", "needs a release\n"), end("pass")},
			"1 passed, 1 failed, 0 skipped", "failed: p TestB (skipped", false},
		{"a timeout", [][]event{passed, test("TestB", "", "panic: test timed out\n"), end("fail")},
			"1 passed, 1 failed, 0 skipped", "test timed out", false},
		{"the input breaks off", [][]event{passed, test("TestB", "", "")}, "1 passed, 1 failed, 0 skipped", "did not end", false},
		{"a package does not compile", [][]event{passed, {{Action: "build-output", Output: "undefined: x\n"}}, end("fail")},
			"1 passed, 1 failed, 0 skipped", "undefined: x", false},
		{"no test at all", [][]event{end("skip")}, "0 passed, 0 failed, 0 skipped", "", false},
	} {
		t.Run(c.name, func(t *testing.T) {
			var in, out strings.Builder
			in.WriteString("== a step\n")
			for _, events := range c.events {
				for _, e := range events {
					if err := json.NewEncoder(&in).Encode(e); err != nil {
						t.Fatal(err)
					}
				}
			}
			expected, err := parseSkips("# a comment\np TestOld/.*: needs a release\n")
			if err != nil {
				t.Fatal(err)
			}
			tally := newTally(&out, expected)
			if err := tally.read(strings.NewReader(in.String())); err != nil {
				t.Fatal(err)
			}
			green, got := tally.conclude(), out.String()
			if green != c.green || !strings.HasPrefix(got, "== a step\n") || !strings.HasSuffix(got, "\n"+c.last+"\n") ||
				!strings.Contains(got, c.shows) || strings.Contains(got, "details of a success") {
				t.Errorf("green is %v, want %v with %q and the last line %q:\n%s", green, c.green, c.shows, c.last, got)
			}
		})
	}
}

func TestEveryExpectedSkipHasAPatternAndAMessage(t *testing.T) {
	if _, err := parseSkips(skips); err != nil {
		t.Error(err)
	}
	for _, bad := range []string{"p TestA", "p TestA: ", "p Test(: why"} {
		if _, err := parseSkips(bad); err == nil {
			t.Errorf("%q is accepted", bad)
		}
	}
}

func TestOnlyTheQuickTierMayLeaveTestsOut(t *testing.T) {
	for _, c := range []struct {
		message, shows string
		quick, green   bool
	}{
		{testenv.SkipPrefix + "nft is missing", "\nleft out (1): nft is missing\n1 passed, 0 failed, 1 skipped\n",
			true, true},
		{testenv.SkipPrefix + "nft is missing", "failed: p TestB (skipped", false, false},
		{"a reason of its own", "failed: p TestB (skipped", true, false},
	} {
		var out strings.Builder
		tally := newTally(&out, nil)
		tally.quick = c.quick
		tally.record(event{Action: "pass", Package: "p", Test: "TestA"})
		tally.record(event{Action: "output", Package: "p", Test: "TestB", Output: "x.go:1: " + c.message + "\n--- SKIP\n"})
		tally.record(event{Action: "skip", Package: "p", Test: "TestB"})
		if green := tally.conclude(); green != c.green || !strings.Contains(out.String(), c.shows) {
			t.Errorf("%+v: green is %t, with the output:\n%s", c, green, &out)
		}
	}
}
