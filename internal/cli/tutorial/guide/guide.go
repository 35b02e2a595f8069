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
	patience    = 45 * time.Second
	podPatience = 3 * time.Minute
	pause       = time.Second // between two checks
)

// Run continues the lesson where the learner left it.
func (g *Guide) Run(ctx context.Context) error {
	g.values = tutorial.NodeValues(g.Nodes)
	if err := g.openNamespace(ctx); err != nil {
		return err
	}

	at, err := g.resume(ctx)
	if err != nil {
		return err
	}

	for ; at < len(g.Lesson.Steps); at++ {
		if err := g.step(ctx, at); err != nil {
			return err
		}
		if err := g.save(ctx, g.Lesson.Steps[at]); err != nil {
			return err
		}
	}
	return nil
}

func (g *Guide) say(en, ja string, args ...any) {
	fmt.Fprintln(g.Out, g.Lang.Sprintf(en, ja, args...))
}

// step shows a step, and returns when it is done or skipped.
func (g *Guide) step(ctx context.Context, at int) error {
	s := g.Lesson.Steps[at]
	if err := g.learn(ctx, s.TextBeforeRun(), true); err != nil {
		return err
	}

	s = s.Expand(g.values)
	g.head(at, s)
	done, err := g.commands(ctx, s)
	if err != nil || done == skipped {
		return err
	}
	if done == elsewhere {
		return g.outcome(ctx, at)
	}

	for {
		finding, err := g.await(ctx, g.Lesson.Steps[at])
		switch {
		case err != nil:
			return err
		case finding == nil:
			return g.outcome(ctx, at)
		}

		g.tell(*finding)
		if !g.Interactive {
			return ErrCheckFailed
		}

		again, err := g.askAfter(ctx)
		switch {
		case err != nil:
			return err
		case again == skipped:
			return nil
		case again == ran:
			if err := g.run(ctx, s); err != nil {
				return err
			}
		}
	}
}

// head prints the title and the introduction of a step.
func (g *Guide) head(at int, s tutorial.Step) {
	mark := fmt.Sprintf("%s %d/%d ", g.Lesson.Name, at+1, len(g.Lesson.Steps))
	fmt.Fprintf(g.Out, "\n%s\n\n%s\n\n", g.Colorize(StyleTitle, "── "+mark+"── "+s.Title), s.Intro)
	if !g.Interactive {
		return // each command is shown when it runs
	}
	for _, c := range s.Commands {
		g.show(c)
	}
	fmt.Fprintln(g.Out)
}

// show prints a command for the learner to type. Unknown values appear as names in capitals.
func (g *Guide) show(c tutorial.Command) {
	for line := range strings.SplitSeq(tutorial.UppercasePlaceholders(c.Line), "\n") {
		fmt.Fprintf(g.Out, "    %s\n", g.Colorize(StyleCommand, line))
	}
}

// outcome prints the result of a step, with an explanation.
func (g *Guide) outcome(ctx context.Context, at int) error {
	s := g.Lesson.Steps[at]
	if err := g.learn(ctx, s.FullText(), false); err != nil {
		return err
	}
	s = s.Expand(g.values)
	fmt.Fprintln(g.Out, g.Colorize(StyleSuccess, "✓ "+g.Lang.Sprintf("as expected", "確認できました")))
	if s.Outcome != "" {
		fmt.Fprintln(g.Out, s.Outcome)
	}
	return nil
}

// learn determines the values of the placeholders in a text. Values that do not exist yet remain unknown.
func (g *Guide) learn(ctx context.Context, text string, anew bool) error {
	for _, v := range g.Lesson.ReferencedPlaceholders(text) {
		if g.values[v.Name] != "" && !anew {
			continue
		}
		a, err := ask(ctx, g.Host, tutorial.Expand(v.Command, g.values))
		if err != nil {
			return err
		}
		if out := strings.TrimSpace(a.Stdout); a.ExitCode == 0 && out != "" {
			g.values[v.Name] = out
		}
	}
	return nil
}

// forget drops all values except those of the nodes, because the cluster may have changed since.
func (g *Guide) forget() {
	nodes := tutorial.NodeValues(g.Nodes)
	maps.DeleteFunc(g.values, func(name, _ string) bool { _, ok := nodes[name]; return !ok })
}
