package helm

import (
	"context"
	"fmt"
	"os"
	"time"
)

// watchMemory calls stop when a process has more than maxMemory. It does nothing on a system without Linux's /proc.
//
// No rlimit fits a Go program: it reserves far more addresses than it uses, and RLIMIT_DATA lets it map any amount over
// such a reservation once.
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
