//go:build linux

package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"os"
	"regexp"
	"slices"
	"strings"

	"minato/internal/text/plural"
)

// result is what the last whole run of a part has shown.
type result struct {
	Version string   `json:"version"` // the commit
	Release string   `json:"release"` // such as "0.7.0", or "after 0.6" for a commit between two releases
	Passed  bool     `json:"passed"`
	Minutes int      `json:"minutes"`
	Failed  []string `json:"failed,omitempty"`  // the names of tests
	Skipped int      `json:"skipped,omitempty"` // tests and subtests
}

func (r result) String() string {
	switch {
	case r.Version == "":
		return "not run"
	case r.Passed:
		return fmt.Sprintf("passed with %s in %d min", r.Version, r.Minutes)
	}
	return strings.TrimSpace(fmt.Sprintf("FAILED with %s in %d min %s", r.Version, r.Minutes, strings.Join(r.Failed, " ")))
}

// results are by the name of the part.
type results map[string]result

func load(file string) (results, error) {
	text, err := os.ReadFile(file)
	all := results{}
	if err == nil {
		err = json.Unmarshal(text, &all)
	}
	if err != nil {
		return nil, fmt.Errorf("read %s: %w", file, err)
	}
	return all, nil
}

func save(file, pageFile string, all []suite, known results) error {
	text, err := json.MarshalIndent(known, "", "  ")
	page, errPage := os.ReadFile(pageFile)
	if err := errors.Join(err, errPage); err != nil {
		return err
	}
	renewed, err := withTable(string(page), all, known)
	if err != nil {
		return fmt.Errorf("%s: %w", pageFile, err)
	}
	return errors.Join(os.WriteFile(file, append(text, '\n'), 0o644), os.WriteFile(pageFile, []byte(renewed), 0o644))
}

const head = "| Suite | `make` | Last ran with | Result |\n|---|---|---|---|\n"

var table = regexp.MustCompile(regexp.QuoteMeta(head) + `(\|.*\n)*`)

// withTable replaces the table of the suites in a page.
func withTable(page string, all []suite, known results) (string, error) {
	if !table.MatchString(page) {
		return "", errors.New("the table of the suites is missing")
	}
	rows := head
	for _, s := range all {
		rows += s.row(known)
	}
	return table.ReplaceAllLiteralString(page, rows), nil
}

func (s suite) row(known results) string {
	var targets, failed []string
	passed, skipped := 0, 0
	for _, p := range s.parts {
		targets = append(targets, "`"+p.target()+"`")
		r, ran := known[p.name]
		if !ran {
			continue
		}
		skipped += r.Skipped
		if r.Passed {
			passed++
		} else if others := slices.DeleteFunc(slices.Clone(r.Failed),
			func(test string) bool { return strings.Contains(p.name, test) }); len(others) > 0 {
			failed = append(failed, fmt.Sprintf("%s (%s)", p.name, plural.List(others, 3)))
		} else {
			failed = append(failed, p.name)
		}
	}
	var says []string
	if len(failed) > 0 {
		says = append(says, "**failed: "+strings.Join(failed, ", ")+"**")
	}
	switch open := len(s.parts) - passed - len(failed); {
	case passed == len(s.parts):
		says = append(says, "passed")
	case open == len(s.parts):
		says = append(says, "not run")
	case open > 0:
		says = append(says, fmt.Sprintf("%d of %d parts passed, %d not run", passed, len(s.parts), open))
	case passed > 0:
		says = append(says, fmt.Sprintf("%d of %d parts passed", passed, len(s.parts)))
	}
	if skipped > 0 {
		says = append(says, plural.Count(skipped, "test")+" skipped")
	}
	return fmt.Sprintf("| %s | %s | %s | %s |\n", s.title, strings.Join(slices.Compact(slices.Sorted(slices.Values(targets))), ", "),
		s.releases(known), strings.Join(says, "; "))
}

// releases names the releases with which the parts last ran. If there are several, it counts the parts of each.
func (s suite) releases(known results) string {
	counts := map[string]int{}
	for _, p := range s.parts {
		if r, ran := known[p.name]; ran {
			counts[r.Release]++
		}
	}

	names := slices.Sorted(maps.Keys(counts))
	if len(names) > 1 {
		for i, name := range names {
			names[i] = fmt.Sprintf("%s (%d)", name, counts[name])
		}
	}
	return strings.Join(names, ", ")
}
