// Package progress shows the user which steps a command has finished and what it is waiting for.
package progress

import (
	"context"
	"fmt"
	"io"
	"os"
	"sync"
	"time"

	"minato/internal/sys/busy"
)

// slowStepDelay is how long a step may take before the user is told about it.
const slowStepDelay = time.Second

// defaultStepTimeout ends a step that hangs. It is long, so that more specific timeouts with better messages fire
// first.
const defaultStepTimeout = 15 * time.Minute

// Reporter prints progress messages. It is safe for concurrent use.
type Reporter struct {
	mu          sync.Mutex
	w           io.Writer
	start       time.Time
	stepTimeout time.Duration
}

// New returns a Reporter that writes to w. A nil w discards all output.
func New(w io.Writer) *Reporter {
	if w == nil {
		w = io.Discard
	}
	return &Reporter{w: w, start: time.Now(), stepTimeout: defaultStepTimeout}
}

// Printf writes a line.
func (p *Reporter) Printf(format string, a ...any) {
	p.mu.Lock()
	defer p.mu.Unlock()
	fmt.Fprintf(p.w, format+"\n", a...) // ignore write errors, so that a closed terminal does not stop the command
}

// Step runs f, and prints result with the duration. If f is slow, Step first prints "waiting for" and waitingFor. If f
// hangs, Step returns an error and leaves f running, so the caller must exit.
func (p *Reporter) Step(waitingFor, result string, f func() error) error {
	start := time.Now()
	slow := time.AfterFunc(slowStepDelay, func() { p.Printf("  waiting for %s ...", waitingFor) })
	err := RunWithTimeout(waitingFor, p.stepTimeout, f)
	slow.Stop()
	if err == nil {
		p.ReportDuration(result, start)
	}
	return err
}

// ReportDuration prints the result of a step and the time since start.
func (p *Reporter) ReportDuration(result string, start time.Time) {
	p.Printf("  %-28s %s", result, time.Since(start).Round(time.Millisecond))
}

// RunWithTimeout runs f without printing anything. If f hangs, it returns an error and leaves f running, so the caller
// must exit. Time during which this process is busy does not count toward limit.
func RunWithTimeout(name string, limit time.Duration, f func() error) error {
	ctx, cancel := busy.WithTimeout(context.Background(), limit, os.Getpid())
	defer cancel()

	done := make(chan error, 1)
	go func() { done <- f() }()
	select {
	case err := <-done:
		return err
	case <-ctx.Done():
		return fmt.Errorf("gave up waiting for %s after %v", name, limit)
	}
}

// Elapsed returns the time since the Reporter was created.
func (p *Reporter) Elapsed() time.Duration { return time.Since(p.start).Round(10 * time.Millisecond) }
