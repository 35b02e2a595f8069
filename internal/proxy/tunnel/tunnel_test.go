package tunnel

import (
	"io"
	"net"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"minato/internal/model"
)

func TestDrainWaitsOnlyForStreamsThatMoveData(t *testing.T) {
	const period = 12 * time.Second
	for name, c := range map[string]struct {
		kind         Kind
		upload       bool
		busyFor, end time.Duration
	}{
		"a busy WebSocket": {kind: Upgraded, busyFor: time.Minute, end: period},
		"an idle stream":   {kind: Opaque, end: period},
		"a download":       {kind: Opaque, busyFor: 100 * time.Second, end: 10 * period},
		"an upload":        {kind: Opaque, upload: true, busyFor: 100 * time.Second, end: 10 * period},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var set Set
				var endedAfter time.Duration
				start, done := time.Now(), make(chan struct{})
				near, far := net.Pipe()
				tunnel := set.Add(model.ObjectRef{}, c.kind, near, func() {
					endedAfter = time.Since(start)
					near.Close()
					close(done)
				}, nil)

				var from, to net.Conn = far, tunnel
				if c.upload {
					from, to = tunnel, far
				}
				go io.Copy(io.Discard, to)
				from.Write([]byte("before the shutdown"))
				synctest.Wait()

				go set.Drain(period, done)
				for time.Since(start) < c.busyFor {
					synctest.Sleep(5 * time.Second)
					from.Write([]byte("x"))
				}
				<-done
				if endedAfter != c.end || len(set.byRoute) > 0 {
					t.Errorf("ended after %v, want %v; %d routes are left", endedAfter, c.end, len(set.byRoute))
				}
			})
		})
	}
}

func TestASlowCheckDelaysNoOtherAndMissesNoChange(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var set Set
		var isRefused atomic.Bool
		start := time.Now()
		add := func(checkTime time.Duration) chan time.Duration {
			ended := make(chan time.Duration, 1)
			set.Add(model.ObjectRef{}, Upgraded, nil, func() { ended <- time.Since(start) }, func() bool {
				defer time.Sleep(checkTime)
				return !isRefused.Load()
			})
			return ended
		}
		slow, fast := add(time.Minute), add(0)

		set.Recheck()
		synctest.Sleep(time.Second)
		isRefused.Store(true)
		set.Recheck()

		if got, want := <-fast, time.Second+recheckDelay; got != want {
			t.Errorf("the fast one ended after %v, want %v", got, want)
		}
		if got, want := <-slow, recheckDelay+2*time.Minute; got != want {
			t.Errorf("the slow one ended after %v, want %v", got, want)
		}
	})
}
