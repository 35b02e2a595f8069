package guide

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"strings"
	"time"

	"minato/internal/cli/tutorial"
)

// commandTimeout stops a command that hangs. It is long because some commands wait for an image pull. The HTTP requests
// in the lessons set their own short timeouts.
const commandTimeout = 5 * time.Minute

// errTimeout means that a command did not finish within commandTimeout.
var errTimeout = fmt.Errorf("no result after %v", commandTimeout)

func captureWithTimeout(ctx context.Context, host Host, command string) (tutorial.CommandResult, error) {
	ctx, cancel := context.WithTimeoutCause(ctx, commandTimeout, errTimeout)
	defer cancel()

	result, err := host.Capture(ctx, command)
	if err != nil && errors.Is(context.Cause(ctx), errTimeout) {
		return result, fmt.Errorf("run `%s`: %w; check the cluster with `minato status`", command, errTimeout)
	}
	return result, err
}

// runCommands shows and runs the commands of a step, one after the other.
func (g *Guide) runCommands(ctx context.Context, s tutorial.Step) error {
	for _, c := range s.Commands {
		// A command may need a value that an earlier command has created.
		if err := g.resolvePlaceholders(ctx, c.Line, keepKnownValues); err != nil {
			return err
		}

		line, err := g.replaceIfExists(ctx, tutorial.Expand(c.Line, g.placeholderValues))
		if err != nil {
			return err
		}

		display := "$ " + strings.ReplaceAll(line, "\n", "\n> ")
		fmt.Fprintln(g.Out, g.Colorize(StyleCommand, display))

		code, err := g.runWithTimeout(ctx, line)
		switch {
		case errors.Is(err, errTimeout):
			return g.reportTimeout(ctx, s)
		case err != nil:
			return err
		case code != 0 && !c.ExpectFailure:
			text := g.Lang.Sprintf("(exit code %d)", "(終了コード %d で終わりました)", code)
			fmt.Fprintln(g.Out, g.Colorize(StyleFailure, text))
		}
		fmt.Fprintln(g.Out)
	}
	return nil
}

func (g *Guide) runWithTimeout(ctx context.Context, line string) (int, error) {
	ctx, cancel := context.WithTimeoutCause(ctx, commandTimeout, errTimeout)
	defer cancel()

	code, err := g.Host.Run(ctx, line)
	if err != nil && ctx.Err() != nil {
		return 0, context.Cause(ctx)
	}
	return code, err
}

// reportTimeout tells the learner that a command timed out. It also prints the step's first failing check, which often
// shows the cause, such as an image pull error. It returns ErrCheckFailed to end the lesson.
func (g *Guide) reportTimeout(ctx context.Context, s tutorial.Step) error {
	g.printLine("The command was stopped after %v.", "コマンドが %v たっても終わらないので、止めました。", commandTimeout)

	cause, err := g.checkStep(ctx, s)
	if err != nil {
		return err
	}
	if cause != nil {
		g.printMismatch(*cause)
	}
	return ErrCheckFailed
}

// createCommandPattern matches the kubectl commands that fail if their object already exists.
var createCommandPattern = regexp.MustCompile(`^(kubectl -n \S+) (?:create|expose) `)

// replaceIfExists turns a `kubectl create` or `kubectl expose` command into `kubectl replace` if the object already
// exists, so that a step can be run twice. It returns any other command unchanged.
func (g *Guide) replaceIfExists(ctx context.Context, line string) (string, error) {
	match := createCommandPattern.FindStringSubmatch(line)
	if match == nil {
		return line, nil
	}

	// Build a command that only prints the object's manifest. The new flags must come before " -- ", which starts the
	// container's command.
	flags, arguments, hasArguments := strings.Cut(line, " -- ")
	printManifest := flags + " --dry-run=client -o yaml"
	if hasArguments {
		printManifest += " -- " + arguments
	}

	// "kubectl get -f -" succeeds only if the object already exists.
	kubectl := match[1]
	existing, err := captureWithTimeout(ctx, g.Host, printManifest+" | "+kubectl+" get -f -")
	if err != nil || existing.ExitCode != 0 {
		return line, err
	}
	return printManifest + " |\n  " + kubectl + " replace -f -", nil
}
