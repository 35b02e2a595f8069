// Package busy has timeouts that suit both fast and slow machines. They keep waiting while a process is working, and
// expire soon if it is idle.
package busy

import (
	"context"
	"time"

	"github.com/prometheus/procfs"

	"minato/internal/sys/wake"
)

const (
	// A timeout is counted in steps, so that a stall of the whole machine uses up only one of them.
	timeoutSteps = 10
	// A process may spin forever. A timeout therefore grows at most to maxTimeoutFactor times its length, and never by
	// more than maxTimeoutExtension.
	maxTimeoutFactor    = 50
	maxTimeoutExtension = 10 * time.Minute
)

// WithTimeout is like context.WithTimeout, but does not count the time in which process pid runs, waits for a CPU or
// waits for the disk. After the timeout, context.Cause returns context.DeadlineExceeded.
func WithTimeout(ctx context.Context, timeout time.Duration, pid int) (context.Context, context.CancelFunc) {
	return withTimeout(ctx, timeout, func() processActivity { return readActivity(pid) })
}

// withTimeout cancels the returned context after timeoutSteps idle steps. read reports the activity of the process.
func withTimeout(ctx context.Context, timeout time.Duration,
	read func() processActivity) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancelCause(ctx)
	go func() { // ends with ctx
		defer cancel(context.DeadlineExceeded)
		step := timeout / timeoutSteps
		extension := min((maxTimeoutFactor-1)*timeout, maxTimeoutExtension)
		before := read()
		for idle := 0; idle < timeoutSteps && wake.Sleep(ctx, step) == nil; {
			now := read()
			// A step is busy if the process waits for the disk, or was runnable for over half of it. Busy steps use up the
			// extension first; after that they count as idle.
			if extension > 0 && (now.waitsForDisk || now.runnableTime-before.runnableTime > step/2) {
				extension -= step
			} else {
				idle++
			}
			before = now
		}
	}()
	return ctx, func() { cancel(nil) }
}

// processActivity summarizes the threads of a process.
type processActivity struct {
	runnableTime time.Duration // the total time on a CPU or waiting for one
	waitsForDisk bool          // a thread waits for the disk now
}

// readActivity reads /proc. A process that cannot be read counts as idle.
func readActivity(pid int) (a processActivity) {
	threads, _ := procfs.AllThreads(pid)
	for _, thread := range threads {
		stat, _ := thread.Stat()
		queue, _ := thread.Schedstat() // not every kernel has it
		a.runnableTime += time.Duration(stat.CPUTime()*float64(time.Second)) + time.Duration(queue.WaitingNanoseconds)
		a.waitsForDisk = a.waitsForDisk || stat.State == "D"
	}
	return a
}
