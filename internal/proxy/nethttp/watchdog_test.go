package nethttp

import (
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

func TestAWriteHasTheLimitOnceForEachStreamThatWaits(t *testing.T) {
	for streams := range int32(3) {
		synctest.Test(t, func(t *testing.T) {
			var writers atomic.Int32
			writers.Store(streams)
			reset := make(chan time.Time, 1)
			s := &writeWatchdog{timeout: time.Minute, activeWriters: &writers, resetStream: func() { reset <- time.Now() }}
			s.beginWrite()
			s.endWrite()
			synctest.Sleep(time.Hour) // the wait for the backend does not count
			start := time.Now()
			s.beginWrite()
			if got, want := (<-reset).Sub(start), time.Duration(streams+1)*time.Minute; got != want {
				t.Errorf("beside %d streams: reset after %v, want %v", streams, got, want)
			}
		})
	}
}
