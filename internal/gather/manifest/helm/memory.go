package helm

import (
	"context"
	"fmt"
	"os"
	"time"
)

// watchMemory polls the resident memory of a process and calls stop if it exceeds maxMemory. It does nothing on systems
// without Linux's /proc.
//
// An rlimit does not work for a Go binary such as Helm. The runtime reserves far more address space than it uses, and
// RLIMIT_DATA allows one mapping of any size over such a reservation.
func watchMemory(ctx context.Context, pid int, stop func(error)) {
	for ; ctx.Err() == nil; time.Sleep(20 * time.Millisecond) {
		text, _ := os.ReadFile(fmt.Sprintf("/proc/%d/statm", pid))
		var size, resident int // pages
		if _, err := fmt.Sscan(string(text), &size, &resident); err != nil {
			return
		}
		if resident > maxMemory/os.Getpagesize() {
			stop(fmt.Errorf("it needs more than %d MiB of memory", maxMemory>>20))
		}
	}
}
