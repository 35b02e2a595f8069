// Package progress tells a person what a command has done, and what it waits for.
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

// defaultStepTimeout ends a step that hangs. Waits that know their cause have shorter limits of their own.
const defaultStepTimeout = 15 * time.Minute

// Reporter writes lines of text. Its methods are safe for concurrent use.
type Reporter struct {
	mu          sync.Mutex
	w           io.Writer
	start       time.Time
	stepTimeout time.Duration // of a step
}

// New makes a Progress that writes to w; nil: it writes nothing.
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
	fmt.Fprintf(p.w, format+"\n", a...) // the command continues if nobody reads this any more
}

// Step runs f, and says how long it took. If f takes long, it says so earlier. If f hangs, Step returns an
// error and leaves f running, so the caller must end the command.
func (p *Reporter) Step(name string, f func() error) error {
	start := time.Now()
	slow := time.AfterFunc(slowStepDelay, func() { p.Printf("  waiting for %s ...", name) })
	err := RunWithTimeout(name, p.stepTimeout, f)
	slow.Stop()
	if err == nil {
		p.ReportDuration(name, start)
	}
	return err
}

// ReportDuration says how long a step has taken.
func (p *Reporter) ReportDuration(name string, start time.Time) {
	p.Printf("  %-28s %s", name, time.Since(start).Round(time.Millisecond))
}

// RunWithTimeout runs f without a word. If f hangs, Limit returns an error and leaves f running, so the caller must end
// the command. The time in which this process works does not count.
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

// Elapsed returns the time since the start.
func (p *Reporter) Elapsed() time.Duration { return time.Since(p.start).Round(10 * time.Millisecond) }
