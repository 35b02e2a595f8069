package guide

import (
	"context"
	"fmt"
	"strings"
	"time"

	"minato/internal/cli/tutorial"
)

// finding describes a condition that is not met.
type finding struct{ want, found, hint string }

// look compares the cluster with the conditions of a step. It returns the first difference, or nil.
func (g *Guide) look(ctx context.Context, s tutorial.Step) (*finding, error) {
	for _, e := range s.Expectations {
		if err := g.learn(ctx, e.Line+e.Hint, false); err != nil {
			return nil, err
		}

		check, err := tutorial.ParseCheck(tutorial.Expand(e.Line, g.values))
		if err != nil {
			return nil, err
		}

		answer, err := ask(ctx, g.Host, check.Command(g.Lesson.Name))
		if err != nil {
			return nil, err
		}
		if found := check.Mismatch(g.Lang, answer); found != "" {
			return &finding{check.Describe(g.Lang), found, tutorial.Expand(e.Hint, g.values)}, nil
		}
	}
	return nil, nil
}

// await waits until all conditions of a step are met. After a time limit, it returns the remaining difference.
func (g *Guide) await(ctx context.Context, s tutorial.Step) (*finding, error) {
	limit := patience
	for _, e := range s.Expectations {
		if strings.HasPrefix(e.Line, "pods ") {
			limit = podPatience
		}
	}

	said := ""
	defer func() { g.clearLine(said) }()

	for deadline := time.Now().Add(limit); ; {
		f, err := g.look(ctx, s)
		if err != nil || f == nil || time.Now().After(deadline) {
			return f, err
		}

		if waiting := g.Lang.Sprintf("… waiting: %s", "… 待っています: %s", firstLine(f.want+": "+f.found)); waiting != said {
			g.clearLine(said)
			said = waiting
			g.progress(said)
		}

		select {
		case <-time.After(pause):
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
}

// progress prints a line. On a terminal, the line is later overwritten.
func (g *Guide) progress(text string) {
	if g.IsTerminal {
		fmt.Fprint(g.Out, g.Colorize(StyleDim, cut(text, 76)))
	} else {
		fmt.Fprintln(g.Out, text)
	}
}

func (g *Guide) clearLine(said string) {
	if g.IsTerminal && said != "" {
		fmt.Fprint(g.Out, "\r\x1b[K")
	}
}

// tell prints how the cluster differs from the expected state, and a hint.
func (g *Guide) tell(f finding) {
	fmt.Fprintln(g.Out, g.Colorize(StyleFailure, "✗ "+g.Lang.Sprintf("not as expected", "期待した状態になっていません")))
	for _, row := range []struct{ label, text string }{
		{g.Lang.Sprintf("wanted", "期待"), f.want}, {g.Lang.Sprintf("found", "現状"), f.found},
		{g.Lang.Sprintf("try", "対処"), f.hint},
	} {
		if row.text != "" {
			fmt.Fprintf(g.Out, "  %-8s%s\n", row.label, strings.ReplaceAll(row.text, "\n", "\n          "))
		}
	}
}

func firstLine(text string) string {
	first, _, _ := strings.Cut(text, "\n")
	return first
}

// cut shortens a text to a number of columns. East Asian characters take two columns.
func cut(text string, columns int) string {
	used := 0
	for i, r := range text {
		width := 1
		if r >= 0x1100 {
			width = 2
		}
		used += width
		if used > columns-1 {
			return text[:i] + "…"
		}
	}
	return text
}
