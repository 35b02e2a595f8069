//go:build linux

package compare

import (
	"fmt"
	"os"
	"strconv"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// cpuClock has the CPU clocks of some processes. They count nanoseconds, while the stat files that cpu reads count
// steps of 10 ms.
type cpuClock []int32

// cpuClock is for peers that start and end no processes while it is in use.
func (r *running) cpuClock(t *testing.T) (clock cpuClock) {
	for id := range r.processes() {
		pid, err := strconv.ParseInt(id, 10, 32)
		if err != nil {
			t.Fatal(err)
		}
		const schedulerClock = 2
		clock = append(clock, ^int32(pid)<<3|schedulerClock) // the result of clock_getcpuclockid(3)
	}
	return clock
}

func (c cpuClock) read(t *testing.T) (sum time.Duration) {
	for _, id := range c {
		var ts unix.Timespec
		if err := unix.ClockGettime(id, &ts); err != nil {
			t.Fatalf("read the CPU clock of process %d: %v", ^(id >> 3), err)
		}
		sum += time.Duration(ts.Nano())
	}
	return sum
}

// proportionalKB sums a field of smaps_rollup, such as Pss, over all processes. Unlike rss, it counts the pages that a
// worker of nginx shares with its master only once.
func (r *running) proportionalKB(t *testing.T, field string) (sum float64) {
	for pid := range r.processes() {
		sum += fieldKB(t, "/proc/"+pid+"/smaps_rollup", field)
	}
	return sum
}

// statusMB reads a field of the status file of the peer's first process, such as VmHWM.
func (r *running) statusMB(t *testing.T, field string) float64 {
	return fieldKB(t, fmt.Sprintf("/proc/%d/status", r.pid), field) / 1024
}

// fieldKB reads a line such as "Pss: 12 kB" from a file of /proc.
func fieldKB(t *testing.T, file, field string) float64 {
	text, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	_, value, _ := strings.Cut(string(text), "\n"+field+":")
	var kB float64
	if _, err := fmt.Sscan(value, &kB); err != nil {
		t.Fatalf("read %s in %s: %v", field, file, err)
	}
	return kB
}
