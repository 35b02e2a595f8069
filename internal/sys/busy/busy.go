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
	// A timeout is split into this many sleeps. If the whole machine freezes for a while, only one of them is lost.
	timeoutSteps = 10
	// These limits end the wait for a process that stays busy forever. A timeout is extended to at most maxTimeoutFactor
	// times its length, and by at most maxTimeoutExtension.
	maxTimeoutFactor    = 50
	maxTimeoutExtension = 10 * time.Minute
)

// WithTimeout is like context.WithTimeout, but does not count the time in which process pid runs, waits for a CPU or
// waits for the disk. After the timeout, context.Cause returns context.DeadlineExceeded.
func WithTimeout(ctx context.Context, timeout time.Duration, pid int) (context.Context, context.CancelFunc) {
	return withTimeout(ctx, timeout, func() processActivity { return readActivity(pid) })
}

// withTimeout implements WithTimeout. read returns the current activity of the process.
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
			// Do not count this step if the process is waiting for the disk, or wanted a CPU for over half of the step. Once the
			// extension is used up, every step counts.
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
