package tutorial

import (
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

// Check is a condition that the cluster must meet. Its methods are pure functions.
type Check interface {
	// Command returns a shell command whose output shows whether the condition is met. namespace is that of the lesson.
	Command(namespace string) string
	// Describe describes the condition.
	Describe(Lang) string
	// Mismatch describes how the answer differs from the condition. It returns an empty text if the condition is met.
	Mismatch(Lang, CommandResult) string
}

// CommandResult holds the output of a command and its exit code.
type CommandResult struct {
	Stdout, Stderr string
	ExitCode       int
}

// ParseCheck parses a check in the format of the lessons:
//
//	pods SELECTOR N            N pods match the selector, and all are ready
//	field KIND/NAME PATH TEXT  the field at the JSONPath has the value TEXT
//	endpoints SERVICE N        the Service has N ready endpoints
//	explain DEST FROM VERDICT [N]   minato explain gives this verdict, with N backends
//	answers FROM URL N         there are N different responses, usually from N pods
//	silent FROM URL            there is no response
//	names FROM NAME N          the name has N addresses
//	prints REGEXP $ COMMAND    the output of the command matches
//
// FROM is lan, or a pod as in `kubectl exec`. For explain it may also be -, for any pod. A URL that is requested from
// the LAN may end in @ADDRESS, the address to connect to.
func ParseCheck(line string) (Check, error) {
	kind, rest, _ := strings.Cut(line, " ")
	w := strings.Fields(rest)
	number := func(i int) int {
		n, err := strconv.Atoi(w[i])
		if err != nil {
			return -1
		}
		return n
	}

	var c Check
	n := 0
	switch {
	case kind == "pods" && len(w) == 2:
		n = number(1)
		c = pods{w[0], n}
	case kind == "field" && len(w) >= 3:
		c = field{w[0], w[1], strings.Join(w[2:], " ")}
	case kind == "endpoints" && len(w) == 2:
		n = number(1)
		c = endpoints{w[0], n}
	case kind == "explain" && len(w) == 3:
		c = explained{w[0], w[1], w[2], -1}
	case kind == "explain" && len(w) == 4:
		n = number(3)
		c = explained{w[0], w[1], w[2], n}
	case kind == "answers" && len(w) == 3:
		n = number(2)
		c = answers{w[0], w[1], n}
	case kind == "silent" && len(w) == 2:
		c = silent{w[0], w[1]}
	case kind == "names" && len(w) == 3:
		n = number(2)
		c = names{w[0], w[1], n}
	case kind == "prints":
		return parsePrints(rest)
	}

	if c == nil || n < 0 {
		return nil, fmt.Errorf("unknown check %q", line)
	}
	return c, nil
}

func parsePrints(rest string) (Check, error) {
	pattern, command, ok := strings.Cut(rest, " $ ")
	if !ok {
		return nil, fmt.Errorf("invalid check %q; write prints REGEXP $ COMMAND", rest)
	}
	re, err := regexp.Compile(pattern)
	if err != nil {
		return nil, fmt.Errorf("parse the pattern of prints: %w", err)
	}
	return prints{re, command}, nil
}

// plain matches words that the shell takes as they are.
var plain = regexp.MustCompile(`^[\w./:=,+@%-]+$`)

// ShellJoin joins words to a shell command.
func ShellJoin(words ...string) string {
	quoted := slices.Clone(words)
	for i, w := range words {
		if !plain.MatchString(w) {
			quoted[i] = "'" + strings.ReplaceAll(w, "'", `'\''`) + "'"
		}
	}
	return strings.Join(quoted, " ")
}

// kubectl returns a command for kubectl in a namespace.
func kubectl(namespace string, args ...string) string {
	return ShellJoin(append([]string{"kubectl", "-n", namespace}, args...)...)
}

// failed describes why a command failed that should have printed a result.
func failed(l Lang, a CommandResult) string {
	text := strings.TrimSpace(a.Stderr)
	return l.Sprintf("the command failed: %s", "問い合わせに失敗しました: %s", text[strings.LastIndexByte(text, '\n')+1:])
}
