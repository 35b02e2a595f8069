// Package promises holds the lists of what the releases offer to scripts and to monitoring: commands, flags, keys of
// configuration files, exit codes, JSON fields, and metrics with their labels.
//
// A test beside each of these reads what the code offers today, and calls Keep. The test fails if a promise is gone,
// and not if something is new. Before a release, add the new things to the lists:
//
//	PROMISES=add make test-unit test-kernel test-e2e test-oracle RUN=Promises
//
// This never removes a promise.
package promises

import (
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// Set holds the words of each subject, such as the flags of a command. In a file, a line is "SUBJECT: WORD WORD ...".
type Set map[string][]string

// Add adds a subject, which may have no words.
func (s Set) Add(subject string, words ...string) { s[subject] = append(s[subject], words...) }

// Keep fails the test if today lacks a promise of a list.
func Keep(t testing.TB, list string, today Set) {
	t.Helper()
	if err := Check(list, today); err != nil {
		t.Error(err)
	}
}

// Check returns an error with the promises of a list that today lacks.
func Check(list string, today Set) error {
	dir, err := os.Getwd()
	for ; err == nil && dir != "/"; dir = filepath.Dir(dir) {
		if _, err := os.Stat(filepath.Join(dir, "go.mod")); err == nil {
			return check(filepath.Join(dir, "test", "kit", "promises", list+".txt"), today, os.Getenv("PROMISES") == "add")
		}
	}
	return errors.Join(errors.New("the test runs outside the module"), err)
}

func check(file string, today Set, add bool) error {
	text, err := os.ReadFile(file)
	if err != nil && !(add && errors.Is(err, fs.ErrNotExist)) {
		return err
	}
	promised := Set{}
	for line := range strings.Lines(string(text)) {
		subject, words, _ := strings.Cut(line, ":")
		promised.Add(subject, strings.Fields(words)...)
	}
	if len(promised) == 0 && !add {
		return fmt.Errorf("%s is empty", file)
	}
	if gone := promised.without(today); len(gone) > 0 {
		return fmt.Errorf("users rely on these parts of %s, which are gone:\n%s", file, gone)
	}
	if add { // today has all that is promised
		return os.WriteFile(file, []byte(today.String()), 0o644)
	}
	return nil
}

// without returns the subjects and words of s that other lacks.
func (s Set) without(other Set) Set {
	rest := Set{}
	for subject, words := range s {
		have, found := other[subject]
		words = slices.DeleteFunc(slices.Clone(words), func(w string) bool { return slices.Contains(have, w) })
		if !found || len(words) > 0 {
			rest[subject] = words
		}
	}
	return rest
}

// String returns the text of a file. A subject with many words has several lines.
func (s Set) String() string {
	var b strings.Builder
	for _, subject := range slices.Sorted(maps.Keys(s)) {
		line := subject + ":"
		for _, word := range slices.Compact(slices.Sorted(slices.Values(s[subject]))) {
			if len(line)+1+len(word) > 120 {
				b.WriteString(line + "\n")
				line = subject + ":"
			}
			line += " " + word
		}
		b.WriteString(line + "\n")
	}
	return b.String()
}
