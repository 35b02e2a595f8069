package tutorial

import (
	"embed"
	"fmt"
	"regexp"
	"slices"
	"strings"
)

// Lesson teaches one subject in a series of steps. It runs in its own namespace, which has the lesson's name.
type Lesson struct {
	Name, Title, Summary string
	Minutes              int      // typical time for a newcomer
	MinNodes             int      // minimum number of nodes
	RequiredBinaries     []string // must be installed on the host
	Images               []string
	ExampleDir           string        // name of a directory in examples/
	Files                []string      // files in ExampleDir that the commands apply
	Replacements         []Replacement // edits that adapt Files to the cluster's nodes
	Placeholders         []Placeholder
	CleanupCommands      []string // commands that undo changes outside the namespace
	Steps                []Step
}

// Replacement is a text substitution in a lesson's example files.
type Replacement struct{ Old, New string }

// Placeholder defines a {name} in a lesson's text. Its value is the output of Command, which runs when a step needs the
// value.
type Placeholder struct{ Name, Command string }

// Step is one step of a lesson.
type Step struct {
	ID, Title    string
	Intro        string // the task, and its purpose
	Commands     []Command
	Expectations []Expectation
	Outcome      string // the result, explained after the commands
}

// Command is a shell command of one or more lines.
type Command struct {
	Line          string
	ExpectFailure bool // the command is supposed to fail, to show its error
}

// Expectation is a condition that must be true after a step's commands, with a hint in case it is not.
type Expectation struct {
	Line string // in the format of ParseCheck
	Hint string
}

// lessonFiles holds the lessons, in files named NUMBER-NAME.LANG.txtar.
//
//go:embed lessons/*.txtar
var lessonFiles embed.FS

// Lessons parses the lessons of a language, in teaching order. The files are embedded, so an error indicates a bug.
func Lessons(lang Lang) ([]Lesson, error) {
	entries, err := lessonFiles.ReadDir("lessons")
	if err != nil {
		return nil, fmt.Errorf("list lessons: %w", err)
	}

	var lessons []Lesson
	for _, e := range entries {
		base, ok := strings.CutSuffix(e.Name(), "."+string(lang)+".txtar")
		if !ok {
			continue
		}

		text, err := lessonFiles.ReadFile("lessons/" + e.Name())
		if err != nil {
			return nil, fmt.Errorf("read lesson: %w", err)
		}

		_, name, _ := strings.Cut(base, "-")
		lesson, err := Parse(name, text)
		if err != nil {
			return nil, fmt.Errorf("%s: %w", e.Name(), err)
		}
		lessons = append(lessons, lesson)
	}
	return lessons, nil
}

// Node is a node of the cluster on which the lesson runs.
type Node struct{ Name, Addr string }

// placeholderPattern matches a name in braces, such as {node1}. JSONPath expressions do not match, because they begin
// with a dot, and neither do shell variables written as $name.
var placeholderPattern = regexp.MustCompile(`\{[a-z]+[0-9]*\}`)

// NodeValues returns the values of the node placeholders: {node1} and {addr1} for the first node, and so on.
func NodeValues(nodes []Node) map[string]string {
	values := map[string]string{}
	for i, n := range nodes {
		values[fmt.Sprintf("node%d", i+1)] = n.Name
		values[fmt.Sprintf("addr%d", i+1)] = n.Addr
	}
	return values
}

// Expand replaces the placeholders in text with their values. Placeholders without a value are left unchanged.
func Expand(text string, values map[string]string) string {
	return placeholderPattern.ReplaceAllStringFunc(text, func(p string) string {
		if v, ok := values[p[1:len(p)-1]]; ok {
			return v
		}
		return p
	})
}

// UppercasePlaceholders replaces the remaining placeholders by their names in capitals, as in ADDRESS:8080.
func UppercasePlaceholders(text string) string {
	return placeholderPattern.ReplaceAllStringFunc(text, func(p string) string {
		return strings.ToUpper(p[1 : len(p)-1])
	})
}

// Expand returns the step with all known placeholders replaced.
func (s Step) Expand(values map[string]string) Step {
	s.Title = Expand(s.Title, values)
	s.Intro = Expand(s.Intro, values)
	s.Outcome = Expand(s.Outcome, values)

	s.Commands = slices.Clone(s.Commands)
	for i := range s.Commands {
		s.Commands[i].Line = Expand(s.Commands[i].Line, values)
	}

	s.Expectations = slices.Clone(s.Expectations)
	for i, e := range s.Expectations {
		s.Expectations[i] = Expectation{Line: Expand(e.Line, values), Hint: Expand(e.Hint, values)}
	}
	return s
}

// ReferencedPlaceholders returns the lesson's placeholders that appear in text.
func (l Lesson) ReferencedPlaceholders(text string) (needed []Placeholder) {
	for _, v := range l.Placeholders {
		if strings.Contains(text, "{"+v.Name+"}") {
			needed = append(needed, v)
		}
	}
	return needed
}

// joinText concatenates all parts of a step that may contain placeholders.
func (s Step) joinText() string {
	var b strings.Builder
	for _, part := range []string{s.Title, s.Intro, s.Outcome} {
		b.WriteString(part + "\n")
	}
	for _, c := range s.Commands {
		b.WriteString(c.Line + "\n")
	}
	for _, e := range s.Expectations {
		b.WriteString(e.Line + "\n" + e.Hint + "\n")
	}
	return b.String()
}

// TextBeforeRun returns the part of the step's text that is shown before its commands run. The rest of the text may
// contain placeholders that have a value only after the commands have run.
func (s Step) TextBeforeRun() string {
	return Step{Title: s.Title, Intro: s.Intro, Commands: s.Commands}.joinText()
}

// FullText returns all text of the step, including its expectations and outcome.
func (s Step) FullText() string { return s.joinText() }

// ResumeIndex returns the index of the step at which to continue. lastDone is the last finished step, or -1.
//
// Usually that is the step after lastDone. But the cluster may have changed since, so stillHolds rechecks the finished
// steps, latest first, until one passes. The lesson resumes at the earliest step that failed. Steps without
// expectations are not rechecked.
func ResumeIndex(steps []Step, lastDone int, stillHolds func(Step) bool) int {
	lastDone = min(lastDone, len(steps)-1)
	for i := lastDone; i >= 0; i-- {
		if len(steps[i].Expectations) == 0 {
			continue
		}
		if stillHolds(steps[i]) {
			return lastDone + 1
		}
		lastDone = i - 1
	}
	return max(lastDone+1, 0)
}
