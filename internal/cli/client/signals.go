package client

import (
	"context"
	"errors"
	"os"
	"os/signal"
	"syscall"

	"github.com/spf13/cobra"
)

// The errors of commands that a signal has interrupted, with the exit codes that shells use for these signals.
var (
	ErrInterrupted = &ExitError{128 + int(syscall.SIGINT), errors.New("interrupted")}
	errTerminated  = &ExitError{128 + int(syscall.SIGTERM), errors.New("terminated")}
)

// IsSignalExitCode reports whether an exit code is that of a command which WithGracefulInterrupt has ended.
func IsSignalExitCode(code int) bool {
	return code == ErrInterrupted.Code || code == errTerminated.Code
}

// WithGracefulInterrupt wraps commands that must not stop halfway. The first SIGINT or SIGTERM only ends their context,
// a second one ends the program. All other commands, including kubectl, are ended by the signal or handle it
// themselves.
func WithGracefulInterrupt(run func(*cobra.Command, []string) error) func(*cobra.Command, []string) error {
	return func(c *cobra.Command, args []string) error {
		ctx, cancel := context.WithCancelCause(c.Context())
		defer cancel(nil)

		signals := make(chan os.Signal, 1)
		signal.Notify(signals, os.Interrupt, syscall.SIGTERM)
		defer signal.Stop(signals)

		go func() { // ends with the command or a signal
			select {
			case s := <-signals:
				signal.Stop(signals)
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
		if err != nil && ctx.Err() != nil {
			return context.Cause(ctx)
		}
		return err
	}
}
