// Package pcre compiles the regular expressions that people write for nginx. It prefers RE2, which matches in linear
// time. An expression that needs look-ahead or back references gets a backtracking matcher with a timeout.
package pcre

import (
	"errors"
	"regexp"
	"strings"
	"time"

	"github.com/dlclark/regexp2/v2"

	"minato/internal/sys/guard"
	"minato/internal/text/regexsize"
)

const (
	// MaxBacktrackingExpressions is how many expressions that need backtracking one host or snippet may have. Each of them
	// can delay a request by matchTimeout.
	MaxBacktrackingExpressions = 32
	maxBacktrackingExprLen     = 1000
	matchTimeout               = 50 * time.Millisecond
)

var (
	errSyntax = errors.New("it is not a regular expression that minato supports")
	// ErrTimeout means that matching was aborted, so it is unknown whether the text matches.
	ErrTimeout = errors.New("a regular expression takes too long")
)

// incompatibleSyntaxRE matches syntax that regexp2 interprets differently from nginx: class subtraction, and escapes
// such as \K and \h, which regexp2 takes for plain letters.
var incompatibleSyntaxRE = regexp.MustCompile(`-\[[^\]]*\]\]|\\[<>ceghijlmoquvyCEFGHIJKLMNOQRTUVXY]`)

// Regexp is a compiled expression. It is safe for concurrent use.
type Regexp struct {
	re2          *regexp.Regexp
	backtracking *regexp2.Regexp
	names        []string
	cost         regexsize.Cost // zero for the backtracking matcher, which has a timeout instead
}

// Compile compiles an expression with package regexp if possible, and otherwise with the backtracking matcher regexp2.
func Compile(expression string) (*Regexp, error) {
	if linear, err := regexp.Compile(expression); err == nil {
		return &Regexp{re2: linear, names: linear.SubexpNames(), cost: regexsize.CostOf(expression)}, nil
	}

	// Reject syntax that regexp2 would read differently from nginx. Escaped backslashes are masked first, so that `\\K` is
	// not mistaken for `\K`.
	if len(expression) > maxBacktrackingExprLen ||
		incompatibleSyntaxRE.MatchString(strings.ReplaceAll(expression, `\\`, "_")) {
		return nil, errSyntax
	}

	var backtracking *regexp2.Regexp
	var err error
	compile := func() {
		backtracking, err = regexp2.Compile(expression, regexp2.RE2, regexp2.OptionMaintainCaptureOrder())
	}
	if guard.Run(compile) != nil || err != nil {
		return nil, errSyntax
	}

	backtracking.MatchTimeout = matchTimeout
	r := &Regexp{backtracking: backtracking, names: backtracking.GetGroupNames()}
	// regexp2 names an unnamed group by its number, whereas package regexp uses "".
	for i, name := range r.names {
		if name != "" && name[0] <= '9' {
			r.names[i] = ""
		}
	}
	return r, nil
}

// Backtracks reports whether the expression needs the backtracking matcher, which can fail with ErrTimeout.
func (r *Regexp) Backtracks() bool { return r.backtracking != nil }

// Names returns the name of each capture group, or "" for an unnamed one.
func (r *Regexp) Names() []string { return r.names }

// Work returns how many steps Groups takes for text at most, or 0 if a timeout limits it instead.
func (r *Regexp) Work(text string) int { return r.cost.Work(text) }

// Groups returns the first match in text, followed by its capture groups. It returns nil if there is no match.
func (r *Regexp) Groups(text string) ([]string, error) {
	if r.re2 != nil {
		return r.re2.FindStringSubmatch(text), nil
	}

	m, err := r.backtracking.FindStringMatch(text)
	if err != nil { // the timeout is wall-clock time, so retry once in case the process was paused
		m, err = r.backtracking.FindStringMatch(text)
	}
	if err != nil {
		return nil, ErrTimeout
	}
	if m == nil {
		return nil, nil
	}

	groups := make([]string, m.GroupCount())
	for i, g := range m.Groups() {
		if len(g.Captures) > 0 { // ByteRange may panic for a group that did not match
			start, length := g.ByteRange() // g.String would replace bytes that are not valid UTF-8
			groups[i] = text[start : start+length]
		}
	}
	return groups, nil
}

func (r *Regexp) String() string {
	if r.re2 != nil {
		return r.re2.String()
	}
	return r.backtracking.String()
}
