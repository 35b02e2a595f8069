package guide

import (
	"context"
	"fmt"
	"strings"
	"time"

	"minato/internal/cli/tutorial"
)

// mismatch describes a failed check: the expected state, the actual state, and a hint for fixing it.
type mismatch struct{ want, got, hint string }

// checkStep runs the checks of a step once. It returns the first mismatch, or nil if all of them pass.
func (g *Guide) checkStep(ctx context.Context, s tutorial.Step) (*mismatch, error) {
	for _, e := range s.Expectations {
		if err := g.resolvePlaceholders(ctx, e.Line+e.Hint, keepKnownValues); err != nil {
			return nil, err
		}

		check, err := tutorial.ParseCheck(tutorial.Expand(e.Line, g.placeholderValues))
		if err != nil {
			return nil, err
		}

		result, err := captureWithTimeout(ctx, g.Host, check.Command(g.Lesson.Name))
		if err != nil {
			return nil, err
		}
		if got := check.Mismatch(g.Lang, result); got != "" {
			return &mismatch{want: check.Describe(g.Lang), got: got, hint: tutorial.Expand(e.Hint, g.placeholderValues)}, nil
		}
	}
	return nil, nil
}

// awaitExpectations polls until all checks of a step pass, and shows its progress. If they time out, it returns the
// last mismatch.
func (g *Guide) awaitExpectations(ctx context.Context, s tutorial.Step) (*mismatch, error) {
	timeout := checkTimeout
	for _, e := range s.Expectations {
		if strings.HasPrefix(e.Line, "pods ") { // pods may have to pull images first
			timeout = podCheckTimeout
		}
	}

	shownStatus := ""
	defer func() { g.clearProgress(shownStatus) }()

	deadline := time.Now().Add(timeout)
	for {
		diff, err := g.checkStep(ctx, s)
		if err != nil || diff == nil || time.Now().After(deadline) {
			return diff, err
		}

		status := g.Lang.Sprintf("… waiting: %s", "… 待っています: %s", firstLine(diff.want+": "+diff.got))
		if status != shownStatus {
			g.clearProgress(shownStatus)
			shownStatus = status
			g.printProgress(shownStatus)
		}

		select {
		case <-time.After(pollInterval):
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
}

// printProgress prints a status line. On a terminal, clearProgress can erase it again.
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

	rows := []struct{ label, text string }{
		{g.Lang.Sprintf("wanted", "期待"), diff.want},
		{g.Lang.Sprintf("found", "現状"), diff.got},
		{g.Lang.Sprintf("try", "対処"), diff.hint},
	}
	for _, row := range rows {
		if row.text != "" {
			fmt.Fprintf(g.Out, "  %-8s%s\n", row.label, strings.ReplaceAll(row.text, "\n", "\n          "))
		}
	}
}

func firstLine(text string) string {
	first, _, _ := strings.Cut(text, "\n")
	return first
}

// truncateToWidth shortens text to fit in the given number of terminal columns. East Asian characters take two columns.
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
