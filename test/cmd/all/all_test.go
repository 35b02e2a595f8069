//go:build linux

package main

import (
	"context"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
)

// fakeMake records its arguments. The files in its folder say which targets fail, and which one waits for a signal.
const fakeMake = `#!/bin/sh
cd "${0%/*}"; shift; echo "$*$RUN$SKIP$FOCUS$FLAGS" >>calls
[ ! -e "$1.fails" ] || { printf '%s\n' '--- FAIL: TestA (1s)' '    --- FAIL: TestA/b (1s)'; exit 1; }
[ ! -e "$1.waits" ] || { echo >"$1.waits"; exec sleep 600; }
echo '    --- SKIP: TestB/c (0s)'
`

type trial struct {
	runner
	dir, now string
}

func newTrial(t *testing.T) *trial {
	t.Setenv("RUN", "must not reach make")
	tr := &trial{dir: t.TempDir(), now: "v1"}
	tr.runner = runner{make: filepath.Join(tr.dir, "make"), logs: tr.dir, out: io.Discard, known: results{},
		release: "1.0.0",
		version: func() (string, error) { return tr.now, nil }, save: func() error { return nil }}
	if err := os.WriteFile(tr.make, []byte(fakeMake), 0o755); err != nil {
		t.Fatal(err)
	}
	return tr
}

// expect runs a suite while a marker exists, and compares the calls of make and the suite's row.
func (tr *trial) expect(t *testing.T, s suite, marker, calls, row string) {
	t.Helper()
	for _, file := range []string{"calls", marker} {
		if err := os.WriteFile(filepath.Join(tr.dir, file), nil, 0o644); err != nil {
			t.Fatal(err)
		}
		defer os.Remove(filepath.Join(tr.dir, file))
	}
	err := tr.run(t.Context(), s.parts)
	got, _ := os.ReadFile(filepath.Join(tr.dir, "calls"))
	if called := strings.ReplaceAll(strings.TrimSpace(string(got)), "\n", ", "); called != calls ||
		!strings.HasSuffix(s.row(tr.known), "| "+row+" |\n") || (err != nil) != strings.Contains(row, "failed") {
		t.Errorf("with %s: called %q, want %q; got %s want %s; %v", marker, called, calls, s.row(tr.known), row, err)
	}
}

func TestARunIsResumedAndAFailureStaysUntilItsPartPasses(t *testing.T) {
	tr, s := newTrial(t), suite{"s", targets("a", "b", "c")}
	tr.expect(t, s, "b.fails", "a, b, c", "**failed: b (TestA)**; 2 of 3 parts passed; 2 tests skipped")
	tr.expect(t, s, "b.fails", "b", "**failed: b (TestA)**; 2 of 3 parts passed; 2 tests skipped")
	tr.now = "v2"
	tr.expect(t, suite{"s", s.parts[:1]}, "nothing", "a", "passed; 1 test skipped")
	if row := s.row(tr.known); !strings.Contains(row, "failed: b") || tr.known["a"].Version != "v2" ||
		tr.known["b"].Version != "v1" {
		t.Errorf("after another part has passed: %s%v", row, tr.known)
	}
	tr.expect(t, s, "nothing", "b, c", "passed; 3 tests skipped")
	tr.expect(t, s, "nothing", "", "passed; 3 tests skipped")
}

func TestTheReleaseIsMadeOnceAndOfThePresentVersion(t *testing.T) {
	tr, s := newTrial(t), suite{"s", released(targets("a", "b"))}
	tr.expect(t, s, "release.fails", "release, release", "**failed: a (TestA), b (TestA)**")
	tr.expect(t, s, "nothing", "release, a RELEASE=bin/release, b RELEASE=bin/release",
		"passed; 3 tests skipped")
}

func TestAReportNamesTheVersionOfTheResult(t *testing.T) {
	newTrial(t).expect(t, suite{"s", reporting(targets("a"))}, "nothing", "a VERSION=1.0.0", "passed; 1 test skipped")
}

func TestARowCountsThePartsOfEachRelease(t *testing.T) {
	known := results{"a": {Release: "0.7.0"}, "b": {Release: "after 0.5"}, "c": {Release: "0.7.0"}}
	for want, parts := range map[string][]part{
		"0.7.0":                    targets("a", "c", "never run"),
		"0.7.0 (2), after 0.5 (1)": targets("a", "b", "c"),
	} {
		if got := (suite{"s", parts}).releases(known); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

func TestAPartThatIsDisturbedKeepsItsLastResult(t *testing.T) {
	tr := newTrial(t)
	tr.known["a"] = result{Version: "v0"}
	versions := []string{"v1", "v2"}
	tr.version = func() (v string, _ error) { v, versions = versions[0], versions[1:]; return v, nil }
	if err := tr.run(t.Context(), targets("a")); err == nil || tr.known["a"].Version != "v0" {
		t.Errorf("after a commit: %v, %v", tr.known, err)
	}

	tr = newTrial(t)
	fifo := filepath.Join(tr.dir, "a.waits")
	if err := syscall.Mkfifo(fifo, 0o600); err != nil {
		t.Fatal(err)
	}
	ctx, interrupt := context.WithCancel(t.Context())
	go func() { _, _ = os.ReadFile(fifo); interrupt() }()
	if err := tr.run(ctx, targets("a", "b")); err == nil || len(tr.known) > 0 {
		t.Errorf("after an interruption: %v, %v", tr.known, err)
	}
}

func TestALongSubtestHasAPartOfItsOwn(t *testing.T) {
	var got []string
	for _, p := range tests("x/y", []string{"A", "AB"}, "A/b") {
		got = append(got, strings.Join(p.args[2:], " "))
	}
	if want := "RUN=^A$$ SKIP=^A$$/^b$$, RUN=^AB$$, RUN=^A$$/^b$$"; strings.Join(got, ", ") != want {
		t.Errorf("got %q, want %s", got, want)
	}
}

func targets(names ...string) (all []part) {
	for _, name := range names {
		all = append(all, part{name: name, args: []string{name}})
	}
	return all
}

func checkout(t *testing.T) []suite {
	all, err := suites("../../..")
	if err != nil {
		t.Fatal(err)
	}
	return all
}

func read(t *testing.T, file string) string {
	text, err := os.ReadFile("../../../" + file)
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

// CI runs the other suites in full.
func TestEverySuiteThatCIShortensIsAmongTheParts(t *testing.T) {
	makefile, run := read(t, "Makefile"), map[string]bool{}
	for _, s := range checkout(t) {
		for _, p := range s.parts {
			run[p.target()] = true
			if !strings.Contains(makefile, "\n"+p.args[0]+":") {
				t.Errorf("the Makefile has no target %s", p.args[0])
			}
		}
	}

	inFull := strings.Fields("e2e/smoke e2e/site e2e/dashboard e2e/container oracle/nginx oracle/traefik vm/kernel")
	for _, tier := range []string{"e2e", "oracle", "cluster", "vm", "stress"} {
		entries, err := os.ReadDir("../../" + tier)
		if err != nil {
			t.Fatal(err)
		}

		for _, e := range entries {
			dir := tier + "/" + e.Name()
			hasNoTests := dir == "cluster/gatewaysuite"
			if !run[whole(dir).target()] && !slices.Contains(inFull, dir) && !hasNoTests {
				t.Errorf("no part runs test/%s", dir)
			}
		}
	}
}

func TestThePageShowsTheResults(t *testing.T) {
	known, err := load("results.json")
	if err != nil {
		t.Fatal(err)
	}
	page := read(t, pageFile)
	if want, err := withTable(page, checkout(t), known); err != nil || want != page {
		t.Errorf("%s is not up to date; run `make test-all LIST=1`: %v", pageFile, err)
	}
}
