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
	args := strings.Fields(rest)
	parseCount := func(i int) int {
		count, err := strconv.Atoi(args[i])
		if err != nil {
			return -1
		}
		return count
	}

	var check Check
	count := 0
	switch {
	case kind == "pods" && len(args) == 2:
		count = parseCount(1)
		check = podsCheck{args[0], count}
	case kind == "field" && len(args) >= 3:
		check = fieldCheck{args[0], args[1], strings.Join(args[2:], " ")}
	case kind == "endpoints" && len(args) == 2:
		count = parseCount(1)
		check = endpointsCheck{args[0], count}
	case kind == "explain" && len(args) == 3:
		check = explainCheck{args[0], args[1], args[2], -1}
	case kind == "explain" && len(args) == 4:
		count = parseCount(3)
		check = explainCheck{args[0], args[1], args[2], count}
	case kind == "answers" && len(args) == 3:
		count = parseCount(2)
		check = responseCheck{args[0], args[1], count}
	case kind == "silent" && len(args) == 2:
		check = noResponseCheck{args[0], args[1]}
	case kind == "names" && len(args) == 3:
		count = parseCount(2)
		check = dnsCheck{args[0], args[1], count}
	case kind == "prints":
		return parseOutputCheck(rest)
	}

	if check == nil || count < 0 {
		return nil, fmt.Errorf("unknown check %q", line)
	}
	return check, nil
}

func parseOutputCheck(spec string) (Check, error) {
	pattern, command, ok := strings.Cut(spec, " $ ")
	if !ok {
		return nil, fmt.Errorf("invalid check %q; write prints REGEXP $ COMMAND", spec)
	}
	re, err := regexp.Compile(pattern)
	if err != nil {
		return nil, fmt.Errorf("parse the pattern of prints: %w", err)
	}
	return outputCheck{re, command}, nil
}

// shellSafeWord matches words that the shell takes as they are.
var shellSafeWord = regexp.MustCompile(`^[\w./:=,+@%-]+$`)

// ShellJoin joins words to a shell command.
func ShellJoin(words ...string) string {
	quoted := slices.Clone(words)
	for i, w := range words {
		if !shellSafeWord.MatchString(w) {
			quoted[i] = "'" + strings.ReplaceAll(w, "'", `'\''`) + "'"
		}
	}
	return strings.Join(quoted, " ")
}

// kubectlCommand returns a command for kubectl in a namespace.
func kubectlCommand(namespace string, args ...string) string {
	return ShellJoin(append([]string{"kubectl", "-n", namespace}, args...)...)
}

// describeFailure describes why a command failed that should have printed a result.
func describeFailure(l Lang, result CommandResult) string {
	text := strings.TrimSpace(result.Stderr)
	return l.Sprintf("the command failed: %s", "問い合わせに失敗しました: %s", text[strings.LastIndexByte(text, '\n')+1:])
}
