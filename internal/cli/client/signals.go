package client

import (
	"context"
	"errors"
	"os"
	"os/signal"
	"syscall"

	"github.com/spf13/cobra"
)

// Errors for commands that were stopped by a signal. The exit codes follow the shell convention of 128 plus the signal.
var (
	ErrInterrupted = &ExitError{Code: 128 + int(syscall.SIGINT), Err: errors.New("interrupted")}
	errTerminated  = &ExitError{Code: 128 + int(syscall.SIGTERM), Err: errors.New("terminated")}
)

// IsSignalExitCode reports whether code is the exit code of a command that was stopped by SIGINT or SIGTERM.
func IsSignalExitCode(code int) bool {
	return code == ErrInterrupted.Code || code == errTerminated.Code
}

// WithGracefulInterrupt wraps a command that must not be killed halfway. The first SIGINT or SIGTERM only cancels the
// command's context, and a second one kills the process. Unwrapped commands, including kubectl, are killed by the first
// signal or handle it themselves.
func WithGracefulInterrupt(run func(*cobra.Command, []string) error) func(*cobra.Command, []string) error {
	return func(c *cobra.Command, args []string) error {
		ctx, cancel := context.WithCancelCause(c.Context())
		defer cancel(nil)

		signals := make(chan os.Signal, 1)
		signal.Notify(signals, os.Interrupt, syscall.SIGTERM)
		defer signal.Stop(signals)

		go func() { // exits on the first signal, or when the command returns
			select {
			case s := <-signals:
				signal.Stop(signals) // restores the default action, so a second signal kills the process
				if s == os.Interrupt {
					cancel(ErrInterrupted)
				} else {
					cancel(errTerminated)
				}
			case <-ctx.Done():
			}
		}()

		c.SetContext(ctx)
		err := run(c, args)
		// After a signal, report the signal instead of the error that the cancellation caused.
		if err != nil && ctx.Err() != nil {
			return context.Cause(ctx)
		}
		return err
	}
}
