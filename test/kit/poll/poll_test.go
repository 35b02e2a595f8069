package poll

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"
)

func TestRetry(t *testing.T) {
	for _, c := range []struct {
		name            string
		cost, holdsFrom time.Duration
		latest          time.Duration
		maxCalls        int
		fails           bool
	}{
		{name: "a condition that holds costs no pause", maxCalls: 1},
		{name: "a cheap check is soon repeated", holdsFrom: time.Second, latest: 1050 * time.Millisecond, maxCalls: 110},
		{name: "an expensive check takes a third of the time", cost: 100 * time.Millisecond, holdsFrom: 3 * time.Second,
			latest: 3400 * time.Millisecond, maxCalls: 11},
		{name: "the last error is returned", holdsFrom: time.Hour, latest: Timeout + maxPause, maxCalls: 250, fails: true},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				start, calls := time.Now(), 0
				var last error
				err := Retry(Timeout, func() error {
					calls++
					time.Sleep(c.cost)
					last = nil
					if time.Since(start) < c.holdsFrom {
						last = fmt.Errorf("call %d", calls)
					}
					return last
				})

				if err != last || (err != nil) != c.fails {
					t.Errorf("got %v, and the last check returned %v", err, last)
				}
				if took := time.Since(start); took < min(c.holdsFrom, Timeout) || took > c.latest || calls > c.maxCalls {
					t.Errorf("%d calls in %s, want at most %d in %s", calls, took, c.maxCalls, c.latest)
				}
			})
		})
	}
}
