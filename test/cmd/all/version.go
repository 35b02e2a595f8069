//go:build linux

package main

import (
	"errors"
	"fmt"
	"os/exec"
	"regexp"
	"strings"
)

// written are the files that the suites write. A change of them makes no new version.
var written = []string{resultsFile, pageFile, "docs/reference/conformance.md",
	"docs/reference/conformance-gateway.yaml"}

// finding is the line of `git status` for an input that a fuzzer has saved because it fails. It is a result too.
var finding = regexp.MustCompile(`(?m)^\?\? .*/testdata/fuzz/.*\n`)

// version names the last commit that has changed anything but the results.
func version() (string, error) {
	git := func(args ...string) ([]byte, error) {
		args = append(args, "--", ".")
		for _, file := range written {
			args = append(args, ":!"+file)
		}
		return exec.Command("git", args...).Output()
	}
	commit, err := git("log", "-1", "--format=%h", "--abbrev=8")
	changes, errChanges := git("status", "--porcelain", "--untracked-files=all")
	if err := errors.Join(err, errChanges); err != nil {
		return "", fmt.Errorf("ask git for the version: %w", err)
	}
	if changes = finding.ReplaceAll(changes, nil); len(changes) > 0 {
		return "", fmt.Errorf("a result must name the version that was tested; commit these changes first:\n%s", changes)
	}
	return strings.TrimSpace(string(commit)), nil
}
