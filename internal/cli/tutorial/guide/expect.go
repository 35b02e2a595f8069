package guide

import (
	"context"
	"fmt"
	"strings"
	"time"

	"minato/internal/cli/tutorial"
)

// mismatch describes a condition that is not met.
type mismatch struct{ want, got, hint string }

// checkStep compares the cluster with the conditions of a step. It returns the first difference, or nil.
func (g *Guide) checkStep(ctx context.Context, s tutorial.Step) (*mismatch, error) {
	for _, e := range s.Expectations {
		if err := g.resolvePlaceholders(ctx, e.Line+e.Hint, false); err != nil {
			return nil, err
		}

		check, err := tutorial.ParseCheck(tutorial.Expand(e.Line, g.values))
		if err != nil {
			return nil, err
		}

		result, err := captureWithTimeout(ctx, g.Host, check.Command(g.Lesson.Name))
		if err != nil {
			return nil, err
		}
		if got := check.Mismatch(g.Lang, result); got != "" {
			return &mismatch{check.Describe(g.Lang), got, tutorial.Expand(e.Hint, g.values)}, nil
		}
	}
	return nil, nil
}

// awaitExpectations waits until all conditions of a step are met. After a time limit, it returns the remaining difference.
func (g *Guide) awaitExpectations(ctx context.Context, s tutorial.Step) (*mismatch, error) {
	timeout := checkTimeout
	for _, e := range s.Expectations {
		if strings.HasPrefix(e.Line, "pods ") {
			timeout = podCheckTimeout
		}
	}

	shownStatus := ""
	defer func() { g.clearProgress(shownStatus) }()

	for deadline := time.Now().Add(timeout); ; {
		diff, err := g.checkStep(ctx, s)
		if err != nil || diff == nil || time.Now().After(deadline) {
			return diff, err
		}

		if waiting := g.Lang.Sprintf("… waiting: %s", "… 待っています: %s", firstLine(diff.want+": "+diff.got)); waiting != shownStatus {
			g.clearProgress(shownStatus)
			shownStatus = waiting
			g.printProgress(shownStatus)
		}

		select {
		case <-time.After(pollInterval):
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
}

// printProgress prints a line. On a terminal, the line is later overwritten.
func (g *Guide) printProgress(text string) {
	if g.IsTerminal {
		fmt.Fprint(g.Out, g.Colorize(StyleDim, truncateToWidth(text, 76)))
	} else {
		fmt.Fprintln(g.Out, text)
	}
}

func (g *Guide) clearProgress(shown string) {
	if g.IsTerminal && shown != "" {
		fmt.Fprint(g.Out, "\r\x1b[K")
	}
}

// printMismatch prints how the cluster differs from the expected state, and a hint.
func (g *Guide) printMismatch(diff mismatch) {
	fmt.Fprintln(g.Out, g.Colorize(StyleFailure, "✗ "+g.Lang.Sprintf("not as expected", "期待した状態になっていません")))
	for _, row := range []struct{ label, text string }{
		{g.Lang.Sprintf("wanted", "期待"), diff.want}, {g.Lang.Sprintf("found", "現状"), diff.got},
		{g.Lang.Sprintf("try", "対処"), diff.hint},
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

// truncateToWidth shortens a text to a number of columns. East Asian characters take two columns.
func truncateToWidth(text string, columns int) string {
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
