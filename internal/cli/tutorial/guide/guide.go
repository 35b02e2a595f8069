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

// Host runs commands and reads the learner's input. Its methods return when ctx ends.
type Host interface {
	// Run runs a shell command, shows its output, and returns its exit code.
	Run(ctx context.Context, line string) (code int, err error)
	// Capture runs a shell command silently and returns its output. A non-zero exit code is not an error.
	Capture(ctx context.Context, command string) (tutorial.CommandResult, error)
	// ReadLine waits for a line of input, and returns it without the newline. ok is false if none arrives in time.
	ReadLine(ctx context.Context, timeout time.Duration) (line string, ok bool, err error)
}

// Guide leads a learner through one lesson. It is not safe for concurrent use.
type Guide struct {
	Lesson      tutorial.Lesson
	Lang        tutorial.Lang
	Nodes       []tutorial.Node
	Host        Host
	Out         io.Writer
	Colorize    func(Style, string) string
	IsTerminal  bool // Out is a terminal, so lines can be overwritten
	Interactive bool // prompt the learner; otherwise run every command and stop at the first failed check

	placeholderValues map[string]string // placeholder values by name
}

// ErrQuit means that the learner quit before the end of the lesson.
var ErrQuit = errors.New("left the lesson")

// ErrCheckFailed means that a check failed in a non-interactive Guide, or that a command timed out. The cause has
// already been printed.
var ErrCheckFailed = errors.New("not as expected")

// How long to wait for a step's checks to pass. Checks on pods get longer, because images may have to be pulled.
const (
	checkTimeout    = 45 * time.Second
	podCheckTimeout = 3 * time.Minute
	pollInterval    = time.Second
)

// Run starts the lesson, or resumes it where the learner left off.
func (g *Guide) Run(ctx context.Context) error {
	g.placeholderValues = tutorial.NodeValues(g.Nodes)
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

// printLine prints a message in the Guide's language.
func (g *Guide) printLine(en, ja string, args ...any) {
	fmt.Fprintln(g.Out, g.Lang.Sprintf(en, ja, args...))
}

// runStep shows a step, and returns when it is done or skipped.
func (g *Guide) runStep(ctx context.Context, index int) error {
	step := g.Lesson.Steps[index]
	if err := g.resolvePlaceholders(ctx, step.TextBeforeRun(), refreshKnownValues); err != nil {
		return err
	}
	step = step.Expand(g.placeholderValues)
	g.printIntro(index, step)

	action, err := g.runOrAwaitCommands(ctx, step)
	if err != nil || action == actionSkip {
		return err
	}
	if action == actionDoneElsewhere {
		return g.printOutcome(ctx, index)
	}
	return g.verifyStep(ctx, index, step)
}

// verifyStep waits for the checks of a step to pass, and prints its outcome. After a failure, an interactive learner
// can check again, rerun the commands, or skip the step. expanded is the same step with its placeholders replaced.
func (g *Guide) verifyStep(ctx context.Context, index int, expanded tutorial.Step) error {
	for {
		diff, err := g.awaitExpectations(ctx, g.Lesson.Steps[index])
		if err != nil {
			return err
		}
		if diff == nil {
			return g.printOutcome(ctx, index)
		}

		g.printMismatch(*diff)
		if !g.Interactive {
			return ErrCheckFailed
		}

		action, err := g.promptAfterMismatch(ctx)
		if err != nil || action == actionSkip {
			return err
		}
		if action == actionRun {
			if err := g.runCommands(ctx, expanded); err != nil {
				return err
			}
		}
	}
}

// printIntro prints the title and introduction of a step and, in interactive mode, its commands.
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

// printCommand prints a command for the learner to type. A placeholder without a value appears in capitals, as in
// ADDRESS.
func (g *Guide) printCommand(c tutorial.Command) {
	for line := range strings.SplitSeq(tutorial.UppercasePlaceholders(c.Line), "\n") {
		fmt.Fprintf(g.Out, "    %s\n", g.Colorize(StyleCommand, line))
	}
}

// printOutcome prints the result of a step, with an explanation.
func (g *Guide) printOutcome(ctx context.Context, index int) error {
	s := g.Lesson.Steps[index]
	if err := g.resolvePlaceholders(ctx, s.FullText(), keepKnownValues); err != nil {
		return err
	}
	s = s.Expand(g.placeholderValues)

	fmt.Fprintln(g.Out, g.Colorize(StyleSuccess, "✓ "+g.Lang.Sprintf("as expected", "確認できました")))
	if s.Outcome != "" {
		fmt.Fprintln(g.Out, s.Outcome)
	}
	return nil
}

// Values for the refresh argument of resolvePlaceholders.
const (
	keepKnownValues    = false
	refreshKnownValues = true
)

// resolvePlaceholders runs the commands that determine the values of the placeholders in text. If a command fails or
// prints nothing, for example because its object does not exist yet, the value is left as it was.
func (g *Guide) resolvePlaceholders(ctx context.Context, text string, refresh bool) error {
	for _, v := range g.Lesson.ReferencedPlaceholders(text) {
		if g.placeholderValues[v.Name] != "" && !refresh {
			continue
		}

		result, err := captureWithTimeout(ctx, g.Host, tutorial.Expand(v.Command, g.placeholderValues))
		if err != nil {
			return err
		}
		if out := strings.TrimSpace(result.Stdout); result.ExitCode == 0 && out != "" {
			g.placeholderValues[v.Name] = out
		}
	}
	return nil
}

// resetPlaceholders drops all placeholder values except the node names and addresses, because the cluster may have
// changed.
func (g *Guide) resetPlaceholders() {
	nodes := tutorial.NodeValues(g.Nodes)
	maps.DeleteFunc(g.placeholderValues, func(name, _ string) bool {
		_, isNodeValue := nodes[name]
		return !isNodeValue
	})
}
