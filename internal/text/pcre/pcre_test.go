package pcre

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"minato/internal/text/regexsize"
)

func TestGroups(t *testing.T) {
	for _, c := range []struct {
		expression, text, want string
		backtracks             bool
	}{
		{`^/(a+)(b)?`, "/aa", `["/aa" "aa" ""]`, false},
		{`^/(?!api)(a+)(b)?`, "/aa", `["/aa" "aa" ""]`, true},
		{`^/(?!api)`, "/api", `[]`, true},
		{`(?<=/)(?<first>\w)(\d)\2`, "/é/a11", `["a11" "a" "1"]`, true}, // groups with names count in their place
		{`^(?!x)(.*)`, "a\xffb", `["a\xffb" "a\xffb"]`, true},
		{`(x)?\.(?!php)(.*)`, "/ab/c.é", `[".é" "" "é"]`, true}, // a group takes no part in a match that begins late
		{`img(s)?/(?!x)`, "/ab/img/é", `["img/" ""]`, true},
		{`^(?=a)[[:alpha:]]\\K`, `a\K`, `["a\\K"]`, true},
	} {
		r, err := Compile(c.expression)
		if err != nil {
			t.Fatalf("%s: %v", c.expression, err)
		}
		groups, err := r.Groups(c.text)
		if got := fmt.Sprintf("%q", groups); got != c.want || err != nil || r.Backtracks() != c.backtracks {
			t.Errorf("%s in %q: %s, %v, backtracks %t", c.expression, c.text, got, err, r.Backtracks())
		}
	}
}

func TestNames(t *testing.T) {
	for _, expression := range []string{`(?<a>.)(.)(?P<b>.)`, `(?!x)(?<a>.)(.)(?P<b>.)`} {
		if r, err := Compile(expression); err != nil || !slices.Equal(r.Names(), []string{"", "a", "", "b"}) {
			t.Errorf("%s: %+v, %v", expression, r, err)
		}
	}
}

func TestWhatCouldBeMisreadIsRefused(t *testing.T) {
	for _, expression := range []string{`(`, `a\Kb`, `(?=a)\h`, `(?=a)\Qa.b\E`, `(?=a)[a-z-[b]]`, `(a(?1))`, `(*ANY)a`,
		"(?=a)" + strings.Repeat("a", maxBacktrackingExprLen)} {
		if _, err := Compile(expression); err == nil {
			t.Errorf("%.20s is accepted", expression)
		}
	}
}

// TestASearchHasALimit has one that no machine can finish.
func TestASearchHasALimit(t *testing.T) {
	r, err := Compile(`^(a|aa)+(?!a)\1$`)
	if err != nil {
		t.Fatal(err)
	}
	if groups, err := r.Groups(strings.Repeat("a", 200) + "!"); !errors.Is(err, ErrTimeout) {
		t.Errorf("%q, %v", groups, err)
	}
}

// FuzzGroups: a match has one text for each group, because callers take them by their numbers.
func FuzzGroups(f *testing.F) {
	f.Add(`^/(?!api)(a+)(b)?`, "/aa")
	f.Add(`(?<=/)(?<first>\w)(\d)\2`, "/é/a11")
	f.Add(`(?i)^(?>x|(.*?))(?(1)b|c){1,2}$`, "a\xffb")
	f.Fuzz(func(t *testing.T, expression, text string) {
		if regexsize.Estimate(expression) > regexsize.MaxPerObject {
			return // no caller compiles it
		}
		r, err := Compile(expression)
		if err != nil {
			return
		}
		if groups, _ := r.Groups(text); groups != nil && len(groups) != len(r.Names()) {
			t.Errorf("%q in %q: the groups %q have the names %q", expression, text, groups, r.Names())
		}
	})
}
