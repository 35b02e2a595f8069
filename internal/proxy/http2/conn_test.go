package http2

import (
	"slices"
	"testing"
	"time"
)

const leaveNow = "0 GOAWAY 2147483647 NO_ERROR"

func TestShutdownServesTheRequestsThatCrossGOAWAY(t *testing.T) {
	connected(t, func(c *client) {
		c.post(1, "/")
		c.server.Shutdown(c.t.Context(), 0, time.Hour)
		time.Sleep(2 * roundTripTimeout) // as behind a download
		c.get(3, "/")
		c.expect(leaveNow, "0 PING", served(3))
		c.WritePing(true, [8]byte([]byte(drainPingData)))
		c.get(5, "/")
		time.Sleep(time.Minute)
		c.expect("0 GOAWAY 3 NO_ERROR")
		c.WriteData(1, true, nil)
		time.Sleep(time.Minute)
		c.expect(served(1), "closed")
	})
}

func TestShutdownGivesANewConnectionTimeForItsRequest(t *testing.T) {
	connected(t, func(c *client) {
		c.server.Shutdown(c.t.Context(), 0, time.Hour)
		c.expect()
		time.Sleep(roundTripTimeout)
		c.expect(leaveNow, "0 PING")
	})
}

func TestOnlyRequestsKeepAConnection(t *testing.T) {
	connected(t, func(c *client) {
		c.post(1, "/")
		time.Sleep(time.Hour)
		c.WriteData(1, true, nil)
		time.Sleep(idleTime - 1)
		c.WritePing(false, [8]byte{})
		c.expect(served(1), "0 PING")
		time.Sleep(1 + roundTripTimeout)
		c.expect(leaveNow, "0 PING", "0 GOAWAY 1 NO_ERROR")
	})
}

func TestShutdownWaitsASecondForAPause(t *testing.T) {
	for requests, want := range map[int]time.Duration{1: 2 * minRequestPause, 3: 4 * minRequestPause,
		99: roundTripTimeout} {
		connected(t, func(c *client) {
			start := time.Now()
			c.server.Shutdown(c.t.Context(), 0, time.Hour)
			for n := 0; n < 99 && !slices.Contains(c.received(), leaveNow); n++ {
				if n < requests {
					c.get(uint32(2*n+1), "/")
				}
				time.Sleep(minRequestPause)
			}
			if got := time.Since(start); got != want {
				c.t.Errorf("with %d requests, GOAWAY comes after %s, want %s", requests, got, want)
			}
		})
	}
}

// Browsers keep a spare connection, and may begin to use it at any moment.
func TestShutdownCountsItsSecondFromALateFirstRequest(t *testing.T) {
	connected(t, func(c *client) {
		c.server.Shutdown(c.t.Context(), 0, time.Hour)
		time.Sleep(roundTripTimeout - minRequestPause/2)

		start := time.Now()
		for n := 0; n < 99 && !slices.Contains(c.received(), leaveNow); n++ {
			c.get(uint32(2*n+1), "/")
			time.Sleep(minRequestPause)
		}
		if got := time.Since(start); got != roundTripTimeout {
			c.t.Errorf("GOAWAY comes %s after the first request, want %s", got, roundTripTimeout)
		}
	})
}
