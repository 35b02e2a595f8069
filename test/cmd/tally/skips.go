package main

import (
	"fmt"
	"regexp"
	"strings"
)

// skip is one expected skip. The message must match too, so that a test is not excused for another reason.
type skip struct {
	test    *regexp.Regexp // "PACKAGE TEST"
	message string
}

func parseSkips(text string) ([]skip, error) {
	var all []skip
	for i, line := range strings.Split(text, "\n") {
		if line == "" || strings.HasPrefix(line, "#") {
			continue
		}
		pattern, message, _ := strings.Cut(line, ": ")
		if strings.TrimSpace(message) == "" {
			return nil, fmt.Errorf("skips.txt:%d: the line has no message; write PACKAGE TEST: MESSAGE", i+1)
		}
		test, err := regexp.Compile("^(?:" + pattern + ")$")
		if err != nil {
			return nil, fmt.Errorf("read skips.txt:%d: %w", i+1, err)
		}
		all = append(all, skip{test, message})
	}
	return all, nil
}
