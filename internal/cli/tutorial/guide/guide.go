// Package guide leads a learner through a lesson. It shows each step, runs its commands or waits until the learner has
// run them in another terminal, and continues when the cluster meets the step's conditions.
//
// The progress is stored in the cluster, on the lesson's namespace. When the learner returns, the guide compares it
// with the current state. The package contains no lessons, and accesses the cluster only through a Host.
package guide

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"strings"
	"time"

	"minato/internal/cli/tutorial"
)

// Style is the style of a piece of text.
type Style int

// The styles.
const (
	StyleTitle Style = iota
	StyleCommand
	StyleSuccess
	StyleFailure
	StyleDim
)

// Host runs commands. Its functions return when ctx ends.
type Host interface {
	// Run runs a shell command, shows its output, and returns its exit code.
	Run(ctx context.Context, line string) (code int, err error)
	// Capture runs a shell command without showing anything. A failed command is an answer, not an error.
	Capture(ctx context.Context, command string) (tutorial.CommandResult, error)
	// ReadLine waits for a line of input, and returns it without the newline. ok is false if none came in time.
	ReadLine(ctx context.Context, patience time.Duration) (line string, ok bool, err error)
}

// Guide leads through one lesson. Only one goroutine may use it.
type Guide struct {
	Lesson      tutorial.Lesson
	Lang        tutorial.Lang
	Nodes       []tutorial.Node
	Host        Host
	Out         io.Writer
	Colorize    func(Style, string) string
	IsTerminal  bool // Out is a terminal, so lines can be overwritten
	Interactive bool // ask the learner; otherwise, run every command and stop at the first difference

	values map[string]string
}

// ErrQuit means that the learner has left the lesson before its end.
var ErrQuit = errors.New("left the lesson")

// ErrCheckFailed means that the cluster did not meet a condition in a Guide that does not ask, or that a command
// has timed out. The cause has been printed.
var ErrCheckFailed = errors.New("not as expected")

// The time limits for the conditions of a step. Pods may have to pull images first.
const (
	checkTimeout    = 45 * time.Second
	podCheckTimeout = 3 * time.Minute
	pollInterval    = time.Second // between two checks
)

// Run continues the lesson where the learner left it.
func (g *Guide) Run(ctx context.Context) error {
	g.values = tutorial.NodeValues(g.Nodes)
	if err := g.ensureNamespace(ctx); err != nil {
		return err
	}

	index, err := g.findResumeStep(ctx)
	if err != nil {
		return err
	}

	for ; index < len(g.Lesson.Steps); index++ {
		if err := g.runStep(ctx, index); err != nil {
			return err
		}
		if err := g.saveProgress(ctx, g.Lesson.Steps[index]); err != nil {
			return err
		}
	}
	return nil
}

func (g *Guide) printLine(en, ja string, args ...any) {
	fmt.Fprintln(g.Out, g.Lang.Sprintf(en, ja, args...))
}

// runStep shows a step, and returns when it is done or skipped.
func (g *Guide) runStep(ctx context.Context, index int) error {
	s := g.Lesson.Steps[index]
	if err := g.resolvePlaceholders(ctx, s.TextBeforeRun(), true); err != nil {
		return err
	}

	s = s.Expand(g.values)
	g.printIntro(index, s)
	action, err := g.runOrAwaitCommands(ctx, s)
	if err != nil || action == actionSkip {
		return err
	}
	if action == actionDoneElsewhere {
		return g.printOutcome(ctx, index)
	}

	for {
		diff, err := g.awaitExpectations(ctx, g.Lesson.Steps[index])
		switch {
		case err != nil:
			return err
		case diff == nil:
			return g.printOutcome(ctx, index)
		}

		g.printMismatch(*diff)
		if !g.Interactive {
			return ErrCheckFailed
		}

		next, err := g.promptAfterMismatch(ctx)
		switch {
		case err != nil:
			return err
		case next == actionSkip:
			return nil
		case next == actionRun:
			if err := g.runCommands(ctx, s); err != nil {
				return err
			}
		}
	}
}

// printIntro prints the title and the introduction of a step.
func (g *Guide) printIntro(index int, s tutorial.Step) {
	position := fmt.Sprintf("%s %d/%d ", g.Lesson.Name, index+1, len(g.Lesson.Steps))
	fmt.Fprintf(g.Out, "\n%s\n\n%s\n\n", g.Colorize(StyleTitle, "── "+position+"── "+s.Title), s.Intro)
	if !g.Interactive {
		return // each command is shown when it runs
	}
	for _, c := range s.Commands {
		g.printCommand(c)
	}
	fmt.Fprintln(g.Out)
}

// printCommand prints a command for the learner to type. Unknown values appear as names in capitals.
func (g *Guide) printCommand(c tutorial.Command) {
	for line := range strings.SplitSeq(tutorial.UppercasePlaceholders(c.Line), "\n") {
		fmt.Fprintf(g.Out, "    %s\n", g.Colorize(StyleCommand, line))
	}
}

// printOutcome prints the result of a step, with an explanation.
func (g *Guide) printOutcome(ctx context.Context, index int) error {
	s := g.Lesson.Steps[index]
	if err := g.resolvePlaceholders(ctx, s.FullText(), false); err != nil {
		return err
	}
	s = s.Expand(g.values)
	fmt.Fprintln(g.Out, g.Colorize(StyleSuccess, "✓ "+g.Lang.Sprintf("as expected", "確認できました")))
	if s.Outcome != "" {
		fmt.Fprintln(g.Out, s.Outcome)
	}
	return nil
}

// resolvePlaceholders determines the values of the placeholders in a text. Values that do not exist yet remain unknown.
func (g *Guide) resolvePlaceholders(ctx context.Context, text string, refresh bool) error {
	for _, v := range g.Lesson.ReferencedPlaceholders(text) {
		if g.values[v.Name] != "" && !refresh {
			continue
		}
		result, err := captureWithTimeout(ctx, g.Host, tutorial.Expand(v.Command, g.values))
		if err != nil {
			return err
		}
		if out := strings.TrimSpace(result.Stdout); result.ExitCode == 0 && out != "" {
			g.values[v.Name] = out
		}
	}
	return nil
}

// resetPlaceholders drops all values except those of the nodes, because the cluster may have changed since.
func (g *Guide) resetPlaceholders() {
	nodes := tutorial.NodeValues(g.Nodes)
	maps.DeleteFunc(g.values, func(name, _ string) bool { _, ok := nodes[name]; return !ok })
}
