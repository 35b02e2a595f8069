package guide

import (
	"context"
	"fmt"
	"time"

	"minato/internal/cli/tutorial"
)

// done says how the commands of a step were run.
type done int

const (
	ran       done = iota // by the guide
	elsewhere             // in another terminal; the conditions are met
	skipped
	looked // not at all: check the conditions again
)

// commands runs the commands of a step, or waits until the learner has run them.
func (g *Guide) commands(ctx context.Context, s tutorial.Step) (done, error) {
	if !g.Interactive {
		return ran, g.run(ctx, s)
	}

	f, err := g.look(ctx, s)
	if err != nil {
		return ran, err
	}

	// If all conditions are already met, the guide cannot notice that the learner runs the commands elsewhere.
	watch := f != nil
	if watch {
		g.prompt(g.Lang.Sprintf("Enter: run it here   s: skip   q: leave   (or type it in another terminal)",
			"Enter: ここで実行   s: 飛ばす   q: 中断   (別の端末で打ってもかまいません)"))
	} else {
		g.prompt(g.Lang.Sprintf("Enter: run it here   n: next step   s: skip   q: leave",
			"Enter: ここで実行   n: 次へ   s: 飛ばす   q: 中断"))
	}

	for {
		key, ok, err := g.Host.ReadLine(ctx, pause)
		switch {
		case err != nil:
			return ran, err
		case ok && key == "":
			return ran, g.run(ctx, s)
		case ok && key == "n" && !watch:
			return elsewhere, nil
		case ok && key == "s":
			return skipped, nil
		case ok && (key == "q" || key == "quit" || key == "exit"):
			return ran, ErrQuit
		case ok:
			g.prompt(g.Lang.Sprintf("Press Enter, s or q. Type commands in another terminal.",
				"Enter、s、q のどれかを。コマンドは別の端末で打ちます。"))
		case watch:
			f, err := g.look(ctx, s)
			if err != nil {
				return ran, err
			}
			if f == nil {
				fmt.Fprintln(g.Out)
				return elsewhere, nil
			}
		}
	}
}

// askAfter asks how to continue after a condition was not met.
func (g *Guide) askAfter(ctx context.Context) (done, error) {
	g.prompt(g.Lang.Sprintf("Enter: check again   r: run the commands again   s: skip   q: leave",
		"Enter: もう一度確認   r: コマンドをもう一度実行   s: 飛ばす   q: 中断"))
	for {
		key, ok, err := g.Host.ReadLine(ctx, time.Minute)
		switch {
		case err != nil:
			return looked, err
		case !ok:
		case key == "":
			return looked, nil
		case key == "r":
			return ran, nil
		case key == "s":
			return skipped, nil
		default:
			return looked, ErrQuit
		}
	}
}

func (g *Guide) prompt(text string) { fmt.Fprint(g.Out, g.Colorize(StyleDim, "["+text+"] ")) }
