package client

import (
	"errors"
	"fmt"
	"syscall"
)

// Exit codes for errors. The explain command has additional codes for its verdicts.
const (
	ExitFailed = 1
	ExitUsage  = 2
)

// ExitError is an error that sets the process's exit code. If Err is nil, no message is printed.
type ExitError struct {
	Code int
	Err  error
}

func (e *ExitError) Error() string {
	if e.Err == nil {
		return fmt.Sprintf("exit %d", e.Code)
	}
	return e.Err.Error()
}

func (e *ExitError) Unwrap() error { return e.Err }

// UsageError marks err as a mistake on the command line.
func UsageError(err error) error { return &ExitError{Code: ExitUsage, Err: err} }

var errFreeSpaceHint = errors.New("free some space there, then try again")

// WithDiskFullHint adds a hint to free disk space to an ENOSPC error, unless the error already has that hint.
func WithDiskFullHint(err error) error {
	if errors.Is(err, syscall.ENOSPC) && !errors.Is(err, errFreeSpaceHint) {
		return fmt.Errorf("%w; %w", err, errFreeSpaceHint)
	}
	return err
}
