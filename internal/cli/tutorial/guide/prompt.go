package guide

import (
	"context"
	"fmt"
	"time"

	"minato/internal/cli/tutorial"
)

// stepAction is the learner's choice of what to do with a step's commands.
type stepAction int

const (
	actionRun           stepAction = iota // the guide runs them
	actionDoneElsewhere                   // the learner ran them in another terminal, and the checks pass
	actionSkip
	actionRecheck // run nothing, but repeat the checks
)

// runOrAwaitCommands runs the commands of a step, or waits until the learner has run them in another terminal.
func (g *Guide) runOrAwaitCommands(ctx context.Context, s tutorial.Step) (stepAction, error) {
	if !g.Interactive {
		return actionRun, g.runCommands(ctx, s)
	}

	diff, err := g.checkStep(ctx, s)
	if err != nil {
		return actionRun, err
	}

	// When failing checks start to pass, the learner must have run the commands in another terminal. If the checks pass
	// from the start, the guide cannot tell.
	canDetectRun := diff != nil
	if canDetectRun {
		g.printPrompt(g.Lang.Sprintf("Enter: run it here   s: skip   q: leave   (or type it in another terminal)",
			"Enter: ここで実行   s: 飛ばす   q: 中断   (別の端末で打ってもかまいません)"))
	} else {
		g.printPrompt(g.Lang.Sprintf("Enter: run it here   n: next step   s: skip   q: leave",
			"Enter: ここで実行   n: 次へ   s: 飛ばす   q: 中断"))
	}

	for {
		key, gotInput, err := g.Host.ReadLine(ctx, pollInterval)
		switch {
		case err != nil:
			return actionRun, err
		case gotInput && key == "":
			return actionRun, g.runCommands(ctx, s)
		case gotInput && key == "n" && !canDetectRun:
			return actionDoneElsewhere, nil
		case gotInput && key == "s":
			return actionSkip, nil
		case gotInput && isQuitKey(key):
			return actionRun, ErrQuit
		case gotInput:
			g.printPrompt(g.Lang.Sprintf("Press Enter, s or q. Type commands in another terminal.",
				"Enter、s、q のどれかを。コマンドは別の端末で打ちます。"))
		case canDetectRun: // no input yet, so check whether the learner has run the commands elsewhere
			diff, err := g.checkStep(ctx, s)
			if err != nil {
				return actionRun, err
			}
			if diff == nil {
				fmt.Fprintln(g.Out)
				return actionDoneElsewhere, nil
			}
		}
	}
}

// promptAfterMismatch asks the learner how to continue after a failed check.
func (g *Guide) promptAfterMismatch(ctx context.Context) (stepAction, error) {
	g.printPrompt(g.Lang.Sprintf("Enter: check again   r: run the commands again   s: skip   q: leave",
		"Enter: もう一度確認   r: コマンドをもう一度実行   s: 飛ばす   q: 中断"))
	for {
		key, gotInput, err := g.Host.ReadLine(ctx, time.Minute)
		switch {
		case err != nil:
			return actionRecheck, err
		case !gotInput:
			// No input yet.
		case key == "":
			return actionRecheck, nil
		case key == "r":
			return actionRun, nil
		case key == "s":
			return actionSkip, nil
		case isQuitKey(key):
			return actionRecheck, ErrQuit
		default:
			g.printPrompt(g.Lang.Sprintf("Press Enter, r, s or q. Type commands in another terminal.",
				"Enter、r、s、q のどれかを。コマンドは別の端末で打ちます。"))
		}
	}
}

func isQuitKey(key string) bool { return key == "q" || key == "quit" || key == "exit" }

func (g *Guide) printPrompt(text string) {
	fmt.Fprint(g.Out, g.Colorize(StyleDim, "["+text+"] "))
}
