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
	// Command returns a shell command whose output shows whether the condition is met. namespace is the lesson's
	// namespace.
	Command(namespace string) string
	// Describe returns the condition as text for the learner.
	Describe(Lang) string
	// Mismatch describes how the command's result differs from the condition. It returns "" if the condition is met.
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
// FROM is "lan", or a pod as in `kubectl exec`. For explain it may also be "-", which means any pod. A URL that is
// requested from the LAN may end in @ADDRESS, the address to connect to.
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
	var count int // negative if the line's N is invalid
	switch {
	case kind == "pods" && len(args) == 2:
		count = parseCount(1)
		check = podsCheck{selector: args[0], wantReady: count}
	case kind == "field" && len(args) >= 3:
		check = fieldCheck{object: args[0], path: args[1], value: strings.Join(args[2:], " ")}
	case kind == "endpoints" && len(args) == 2:
		count = parseCount(1)
		check = endpointsCheck{service: args[0], wantReady: count}
	case kind == "explain" && len(args) == 3:
		check = explainCheck{dest: args[0], from: args[1], verdict: args[2], wantBackends: -1}
	case kind == "explain" && len(args) == 4:
		count = parseCount(3)
		check = explainCheck{dest: args[0], from: args[1], verdict: args[2], wantBackends: count}
	case kind == "answers" && len(args) == 3:
		count = parseCount(2)
		check = responseCheck{from: args[0], url: args[1], wantDistinct: count}
	case kind == "silent" && len(args) == 2:
		check = noResponseCheck{from: args[0], url: args[1]}
	case kind == "names" && len(args) == 3:
		count = parseCount(2)
		check = dnsCheck{from: args[0], name: args[1], wantAddrs: count}
	case kind == "prints":
		return parseOutputCheck(rest)
	}

	if check == nil || count < 0 {
		return nil, fmt.Errorf("unknown check %q", line)
	}
	return check, nil
}

// parseOutputCheck parses the "REGEXP $ COMMAND" part of a prints check.
func parseOutputCheck(spec string) (Check, error) {
	pattern, command, ok := strings.Cut(spec, " $ ")
	if !ok {
		return nil, fmt.Errorf("invalid check %q; write prints REGEXP $ COMMAND", spec)
	}
	re, err := regexp.Compile(pattern)
	if err != nil {
		return nil, fmt.Errorf("parse the pattern of prints: %w", err)
	}
	return outputCheck{pattern: re, command: command}, nil
}

// shellSafeWord matches words that need no quoting in a shell command.
var shellSafeWord = regexp.MustCompile(`^[\w./:=,+@%-]+$`)

// ShellJoin joins words into a shell command, quoting them where necessary.
func ShellJoin(words ...string) string {
	quoted := slices.Clone(words)
	for i, w := range words {
		if !shellSafeWord.MatchString(w) {
			quoted[i] = "'" + strings.ReplaceAll(w, "'", `'\''`) + "'"
		}
	}
	return strings.Join(quoted, " ")
}

func kubectlCommand(namespace string, args ...string) string {
	return ShellJoin(append([]string{"kubectl", "-n", namespace}, args...)...)
}

// describeFailure returns the message for a check whose command failed. It quotes the last line of the error output.
func describeFailure(l Lang, result CommandResult) string {
	text := strings.TrimSpace(result.Stderr)
	lastLine := text[strings.LastIndexByte(text, '\n')+1:]
	return l.Sprintf("the command failed: %s", "問い合わせに失敗しました: %s", lastLine)
}
