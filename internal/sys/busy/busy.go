// Package busy has timeouts that suit fast and slow machines alike. They wait while a process makes progress, and end
// soon when it only sits there.
package busy

import (
	"context"
	"time"

	"github.com/prometheus/procfs"

	"minato/internal/sys/wake"
)

const (
	// A timeout is counted in steps, so a machine that stands still loses only one of them.
	timeoutSteps = 10
	// A process may spin forever. So work extends a timeout at most to this multiple, and by no more than maxExtension.
	maxTimeoutFactor = 50
	maxExtension     = 10 * time.Minute
)

// WithTimeout is context.WithTimeout without the time in which process pid computes, waits for a CPU or waits for the
// disk. After the timeout, context.Cause returns context.DeadlineExceeded.
func WithTimeout(ctx context.Context, timeout time.Duration, pid int) (context.Context, context.CancelFunc) {
	return withTimeout(ctx, timeout, func() activity { return readActivity(pid) })
}

func withTimeout(ctx context.Context, timeout time.Duration,
	read func() activity) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancelCause(ctx)
	go func() { // ends with ctx
		defer cancel(context.DeadlineExceeded)
		step := timeout / timeoutSteps
		extension := min((maxTimeoutFactor-1)*timeout, maxExtension)
		before := read()
		for idle := 0; idle < timeoutSteps && wake.Sleep(ctx, step) == nil; {
			now := read()
			if extension > 0 && (now.waitsForDisk || now.runnable-before.runnable > step/2) {
				extension -= step
			} else {
				idle++
			}
			before = now
		}
	}()
	return ctx, func() { cancel(nil) }
}

// activity is what the threads of a process do.
type activity struct {
	runnable     time.Duration // spent on a CPU or in the queue for one, so far
	waitsForDisk bool          // a thread waits for the disk now
}

// readActivity takes a process that cannot be read for an idle one.
func readActivity(pid int) (a activity) {
	threads, _ := procfs.AllThreads(pid)
	for _, thread := range threads {
		stat, _ := thread.Stat()
		queue, _ := thread.Schedstat() // not every kernel has it
		a.runnable += time.Duration(stat.CPUTime()*float64(time.Second)) + time.Duration(queue.WaitingNanoseconds)
		a.waitsForDisk = a.waitsForDisk || stat.State == "D"
	}
	return a
}
