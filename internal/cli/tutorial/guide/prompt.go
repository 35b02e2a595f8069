package guide

import (
	"context"
	"fmt"
	"time"

	"minato/internal/cli/tutorial"
)

// stepAction says how the commands of a step were run.
type stepAction int

const (
	actionRun           stepAction = iota // by the guide
	actionDoneElsewhere                   // in another terminal; the conditions are met
	actionSkip
	actionRecheck // not at all: check the conditions again
)

// runOrAwaitCommands runs the commands of a step, or waits until the learner has run them.
func (g *Guide) runOrAwaitCommands(ctx context.Context, s tutorial.Step) (stepAction, error) {
	if !g.Interactive {
		return actionRun, g.runCommands(ctx, s)
	}

	f, err := g.checkStep(ctx, s)
	if err != nil {
		return actionRun, err
	}

	// If all conditions are already met, the guide cannot notice that the learner runs the commands elsewhere.
	canDetectRun := f != nil
	if canDetectRun {
		g.printPrompt(g.Lang.Sprintf("Enter: run it here   s: skip   q: leave   (or type it in another terminal)",
			"Enter: ここで実行   s: 飛ばす   q: 中断   (別の端末で打ってもかまいません)"))
	} else {
		g.printPrompt(g.Lang.Sprintf("Enter: run it here   n: next step   s: skip   q: leave",
			"Enter: ここで実行   n: 次へ   s: 飛ばす   q: 中断"))
	}

	for {
		key, ok, err := g.Host.ReadLine(ctx, pollInterval)
		switch {
		case err != nil:
			return actionRun, err
		case ok && key == "":
			return actionRun, g.runCommands(ctx, s)
		case ok && key == "n" && !canDetectRun:
			return actionDoneElsewhere, nil
		case ok && key == "s":
			return actionSkip, nil
		case ok && (key == "q" || key == "quit" || key == "exit"):
			return actionRun, ErrQuit
		case ok:
			g.printPrompt(g.Lang.Sprintf("Press Enter, s or q. Type commands in another terminal.",
				"Enter、s、q のどれかを。コマンドは別の端末で打ちます。"))
		case canDetectRun:
			f, err := g.checkStep(ctx, s)
			if err != nil {
				return actionRun, err
			}
			if f == nil {
				fmt.Fprintln(g.Out)
				return actionDoneElsewhere, nil
			}
		}
	}
}

// promptAfterMismatch asks how to continue after a condition was not met.
func (g *Guide) promptAfterMismatch(ctx context.Context) (stepAction, error) {
	g.printPrompt(g.Lang.Sprintf("Enter: check again   r: run the commands again   s: skip   q: leave",
		"Enter: もう一度確認   r: コマンドをもう一度実行   s: 飛ばす   q: 中断"))
	for {
		key, ok, err := g.Host.ReadLine(ctx, time.Minute)
		switch {
		case err != nil:
			return actionRecheck, err
		case !ok:
		case key == "":
			return actionRecheck, nil
		case key == "r":
			return actionRun, nil
		case key == "s":
			return actionSkip, nil
		default:
			return actionRecheck, ErrQuit
		}
	}
}

func (g *Guide) printPrompt(text string) { fmt.Fprint(g.Out, g.Colorize(StyleDim, "["+text+"] ")) }
