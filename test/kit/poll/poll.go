// Package poll waits until a condition holds, so that no test depends on a sleep being long enough.
package poll

import (
	"errors"
	"testing"
	"time"
)

// Timeout is how long a test waits for something that must happen. It is generous, because a busy machine may stall for
// seconds.
const Timeout = time.Minute

const minPause, maxPause = time.Millisecond, 700 * time.Millisecond

// Until waits until holds returns true. what names the condition for the failure.
func Until(t testing.TB, what string, holds func() bool) {
	t.Helper()
	OK(t, func() error {
		if !holds() {
			return errors.New("waiting for: " + what)
		}
		return nil
	})
}

// OK waits until check returns nil. After Timeout, it ends the test with the last error.
func OK(t testing.TB, check func() error) {
	t.Helper()
	OKWithin(t, Timeout, check)
}

// OKWithin is like OK, with another timeout.
func OKWithin(t testing.TB, timeout time.Duration, check func() error) {
	t.Helper()
	if err := Retry(timeout, check); err != nil {
		t.Fatalf("still after %v: %v", timeout, err)
	}
}

// Retry calls check until it returns nil or the timeout has passed, and returns its last result. Unlike the other
// functions, it may be called from any goroutine.
func Retry(timeout time.Duration, check func() error) error {
	start := time.Now()
	for {
		lastStart := time.Now()
		err := check()
		if err == nil || time.Since(start) > timeout {
			return err
		}

		// A check that starts kubectl would otherwise take the CPU from what the test waits for.
		pause := max(minPause, time.Since(start)/20, 2*time.Since(lastStart))
		time.Sleep(min(pause, maxPause))
	}
}
