package cputime

import (
	"os"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

const work = 100 * time.Millisecond

// workInKernel returns when the thread has spent the time work in system calls.
func workInKernel(t *testing.T) {
	systemTime := func() time.Duration {
		var usage unix.Rusage
		if err := unix.Getrusage(unix.RUSAGE_THREAD, &usage); err != nil {
			t.Error(err)
		}
		return time.Duration(usage.Stime.Nano())
	}
	zeros, err := os.Open("/dev/zero")
	if err != nil {
		t.Error(err)
		return
	}
	defer zeros.Close()

	buffer := make([]byte, 1<<20)
	for start := systemTime(); systemTime()-start < work && !t.Failed(); {
		if _, err := zeros.Read(buffer); err != nil {
			t.Error(err)
		}
	}
}

func TestTimeInTheKernelCounts(t *testing.T) {
	if used := Measure(func() { workInKernel(t) }); used < work/2 {
		t.Errorf("counted %s of %s", used, work)
	}
}

func TestWaitingForAnotherThreadDoesNotCount(t *testing.T) {
	used := Measure(func() {
		done := make(chan time.Duration)
		go func() { done <- Measure(func() { workInKernel(t) }) }()
		<-done
	})
	if used > work/2 {
		t.Errorf("counted %s", used)
	}
}
