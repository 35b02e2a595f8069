package main

import (
	"bufio"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"

	"minato/test/kit/testenv"
)

// event is a line of `go test -json`. Without a Test, it is about the package.
type event struct {
	Action, Package, Test, Output string
	Elapsed                       float64
}

// id names a test, or a package if test is empty.
type id struct{ pkg, test string }

func (i id) String() string { return strings.TrimSpace(i.pkg + " " + i.test) }

// reason says why tests were skipped.
type reason struct{ kind, message string }

func (r reason) compare(other reason) int {
	return cmp.Compare(r.kind+r.message, other.kind+other.message)
}

// slowSeconds is the duration from which a test that has passed gets a line, to show where the time goes.
const slowSeconds = 20

// tally counts tests and their subtests.
type tally struct {
	out      io.Writer
	expected []skip
	quick    bool // accept the skips of package testenv

	running  map[id]*strings.Builder // the output of everything that has not ended
	blamed   map[string]bool         // packages that have a failed test
	passed   int
	skipped  map[reason]int // by the reason
	failures []string
}

func newTally(out io.Writer, expected []skip) *tally {
	return &tally{out: out, expected: expected, running: map[id]*strings.Builder{}, blamed: map[string]bool{},
		skipped: map[reason]int{}}
}

// read takes events until the input ends. It prints other lines as they are.
func (t *tally) read(in io.Reader) error {
	lines := bufio.NewReader(in)
	for {
		line, err := lines.ReadBytes('\n')
		var e event
		if json.Unmarshal(line, &e) == nil && e.Action != "" {
			t.record(e)
		} else {
			fmt.Fprintf(t.out, "%s", line)
		}
		if errors.Is(err, io.EOF) {
			return nil
		} else if err != nil {
			return fmt.Errorf("read the output of the tests: %w", err)
		}
	}
}

func (t *tally) record(e event) {
	of := id{e.Package, e.Test}
	switch e.Action {
	case "build-output":
		fmt.Fprint(t.out, e.Output)
	case "start", "run", "output":
		if t.running[of] == nil {
			t.running[of] = &strings.Builder{}
		}
		t.running[of].WriteString(e.Output)
	case "pass", "fail", "skip":
		if e.Test == "" {
			t.endPackage(of, e)
		} else {
			t.endTest(of, e)
		}
	}
}

func (t *tally) endTest(of id, e event) {
	output := t.take(of)
	switch e.Action {
	case "pass":
		t.passed++
		if e.Elapsed >= slowSeconds && !strings.Contains(of.test, "/") {
			fmt.Fprintf(t.out, "      %s %.0fs\n", of, e.Elapsed)
		}
	case "fail":
		t.fail(of, "", output)
	case "skip":
		for _, s := range t.expected {
			if s.test.MatchString(of.String()) && strings.Contains(output, s.message) {
				t.skipped[reason{"skipped as expected", s.message}]++
				return
			}
		}
		if _, rest, found := strings.Cut(output, testenv.SkipPrefix); found && t.quick {
			message, _, _ := strings.Cut(rest, "\n")
			t.skipped[reason{"left out", message}]++
			return
		}
		t.fail(of, " (skipped, which test/cmd/tally/skips.txt does not expect)", output)
	}
}

func (t *tally) endPackage(of id, e event) {
	t.abandon(func(i id) bool { return i.pkg == of.pkg && i != of })
	output := t.take(of)
	switch {
	case e.Action == "pass" && strings.Contains(output, "\t(cached)"):
		fmt.Fprintf(t.out, "ok    %s (cached)\n", of)
	case e.Action == "pass":
		fmt.Fprintf(t.out, "ok    %s %.1fs\n", of, e.Elapsed)
	case e.Action == "fail" && t.blamed[of.pkg]:
		fmt.Fprint(t.out, output)
	case e.Action == "fail": // it did not compile, or failed outside of its tests
		t.fail(of, "", output)
	}
}

// abandon fails the tests that will report no result, as after a timeout.
func (t *tally) abandon(selected func(id) bool) {
	byName := func(a, b id) int { return cmp.Compare(a.String(), b.String()) }
	for _, of := range slices.SortedFunc(maps.Keys(t.running), byName) {
		if selected(of) {
			t.fail(of, " (did not end)", t.take(of))
		}
	}
}

func (t *tally) take(of id) string {
	output := t.running[of]
	delete(t.running, of)
	if output == nil {
		return ""
	}
	return output.String()
}

func (t *tally) fail(of id, note, output string) {
	t.blamed[of.pkg] = true
	t.failures = append(t.failures, of.String()+note+beginning(output))
	fmt.Fprintf(t.out, "%sFAIL  %s%s\n", output, of, note)
}

// beginning returns the first lines that a test has written. They usually have the cause, and a CI may keep only the
// end of a long log.
func beginning(output string) string {
	const most = 30
	lines := slices.DeleteFunc(strings.Split(output, "\n"), func(l string) bool {
		return strings.TrimSpace(l) == "" || strings.HasPrefix(l, "=== ") || strings.HasPrefix(l, "--- ")
	})
	return strings.Join(append([]string{""}, lines[:min(len(lines), most)]...), "\n  | ")
}

// conclude prints the result, and reports whether tests have run and none has failed.
func (t *tally) conclude() bool {
	t.abandon(func(id) bool { return true })
	fmt.Fprintln(t.out)
	skipped := 0
	for _, r := range slices.SortedFunc(maps.Keys(t.skipped), reason.compare) {
		skipped += t.skipped[r]
		fmt.Fprintf(t.out, "%s (%d): %s\n", r.kind, t.skipped[r], r.message)
	}
	for _, f := range t.failures {
		fmt.Fprintln(t.out, "failed:", f)
	}
	fmt.Fprintf(t.out, "%d passed, %d failed, %d skipped\n", t.passed, len(t.failures), skipped)
	return t.passed > 0 && len(t.failures) == 0
}
