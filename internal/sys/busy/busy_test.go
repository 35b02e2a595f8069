package busy

import (
	"context"
	"errors"
	"os"
	"testing"
	"testing/synctest"
	"time"
)

func TestOnlyIdleTimeCounts(t *testing.T) {
	const s = time.Second
	for name, c := range map[string]struct{ timeout, computes, reads, want time.Duration }{
		"idle":                 {10 * s, 0, 0, 10 * s},
		"slow CPU":             {10 * s, 200 * s, 0, 210 * s},
		"slow disk":            {10 * s, 0, 60 * s, 70 * s},
		"spins":                {10 * s, time.Hour, 0, 500 * s},
		"spins in a long wait": {5 * time.Minute, time.Hour, 0, 15 * time.Minute},
	} {
		synctest.Test(t, func(t *testing.T) {
			start := time.Now()
			ctx, cancel := withTimeout(t.Context(), c.timeout, func() processActivity {
				return processActivity{min(time.Since(start), c.computes), time.Since(start) <= c.reads}
			})
			defer cancel()
			<-ctx.Done()
			if err := context.Cause(ctx); time.Since(start) != c.want || !errors.Is(err, context.DeadlineExceeded) {
				t.Errorf("%s: %v after %v, want %v", name, err, time.Since(start), c.want)
			}
		})
	}
}

func TestTheWorkOfAProcessIsSeen(t *testing.T) {
	before := readActivity(os.Getpid()).runnableTime
	for start := time.Now(); readActivity(os.Getpid()).runnableTime < before+20*time.Millisecond; {
		if time.Since(start) > time.Minute {
			t.Fatal("a process that spins counts as idle")
		}
	}
}
