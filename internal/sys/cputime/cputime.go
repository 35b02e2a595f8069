// Package cputime measures how much CPU time a function uses. Unlike wall time, this does not grow on a busy machine.
package cputime

import (
	"runtime"
	"time"
)

// Measure calls f, and returns the CPU time of its thread, in user space and in the kernel. Goroutines that f starts do
// not count. On systems other than Linux, it returns the wall time.
func Measure(f func()) time.Duration {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()

	before := threadClock()
	f()
	return threadClock() - before
}
