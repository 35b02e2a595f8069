package http2

import (
	"bytes"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	h2 "golang.org/x/net/http2"

	"minato/internal/proxy/message"
)

func TestAFloodEndsItsConnection(t *testing.T) {
	// Stream 1 uploads, stream 3 waits for its window, and stream 5 was refused.
	for name, send := range map[string]func(c *client, id uint32){
		"resets":           func(c *client, id uint32) { c.get(id, "/wait"); c.WriteRSTStream(id, h2.ErrCodeCancel) },
		"no increment":     func(c *client, id uint32) { c.get(id, "/wait"); c.WriteWindowUpdate(id, 0) },
		"a huge increment": func(c *client, id uint32) { c.get(id, "/wait"); c.WriteWindowUpdate(id, maxWindow) },
		"late DATA":        func(c *client, id uint32) { c.get(id, "/wait"); c.WriteData(id, true, []byte{1}) },
		"a late trailer":   func(c *client, id uint32) { c.get(id, "/wait"); c.SendHeaders(id, true, "a=b") },
		"too many streams": func(c *client, id uint32) { c.get(id, "/wait") },
		"bad requests":     func(c *client, id uint32) { c.get(id, "malformed") },
		"PING":             func(c *client, _ uint32) { c.WritePing(false, [8]byte{}) },
		"SETTINGS":         func(c *client, _ uint32) { c.WriteSettings() },
		"PRIORITY":         func(c *client, id uint32) { c.WritePriority(id, h2.PriorityParam{}) },
		"unknown frames":   func(c *client, _ uint32) { c.WriteRawFrame(99, 0, 0, nil) },
		"empty DATA":       func(c *client, _ uint32) { c.WriteData(1, false, nil) },
		"unwanted DATA":    func(c *client, _ uint32) { c.WriteData(5, false, []byte{1}) },
		"tiny windows":     func(c *client, _ uint32) { c.WriteWindowUpdate(3, 1); synctest.Wait() },
	} {
		connected(t, func(c *client) {
			c.setWindow(1)
			c.post(1, "/wait")
			c.get(3, "/100000")
			c.post(5, "malformed")
			if name == "PING" { // an upload that the server has ended pays only for DATA
				c.answer = func(*message.Request, message.Responder) {}
				c.post(7, "/answer")
			}
			for id := uint32(7); id < 2*2200; id += 2 {
				send(c, id)
			}
			got := slices.DeleteFunc(c.received(), func(f string) bool { return !strings.Contains(f, "GOAWAY") })
			if len(got) != 2 || got[0] != leaveNow || !strings.HasSuffix(got[1], "CALM") || c.working.Load() != 0 {
				c.t.Errorf("%s: got %q, and %d requests go on", name, got, c.working.Load())
			}
		})
	}
}

func TestWorkAndTimePayForFrames(t *testing.T) {
	for name, pay := range map[string]func(*client, uint32){
		"work": func(c *client, id uint32) { c.get(id, "/") },
		"time": func(*client, uint32) { synctest.Sleep(tokenRefillInterval) },
	} {
		connected(t, func(c *client) {
			for id := uint32(1); id < 4*2200; id += 4 {
				c.get(id, "/wait")
				c.WriteRSTStream(id, h2.ErrCodeCancel)
				c.WritePing(false, [8]byte{})
				pay(c, id+2)
			}
			if slices.Contains(c.received(), leaveNow) {
				c.t.Errorf("%s has not paid", name)
			}
		})
	}
}

func TestAHeaderBlockMustEnd(t *testing.T) {
	for size, frames := range map[int]int{0: 128, 1: 128, maxFrameSize: 5} {
		connected(t, func(c *client) {
			c.WriteHeaders(h2.HeadersFrameParam{StreamID: 1})
			for range frames {
				c.WriteContinuation(1, false, bytes.Repeat([]byte{0x90}, size))
			}
			c.expect("0 GOAWAY 0 ENHANCE_YOUR_CALM")
		})
	}
	connected(t, func(c *client) {
		c.WriteHeaders(h2.HeadersFrameParam{StreamID: 1})
		synctest.Sleep(headTime + roundTripTimeout)
		c.expect("closed")
	})
}

func TestAResetStreamCountsUntilItsWorkHasEnded(t *testing.T) {
	connected(t, func(c *client) {
		defer close(c.release)
		for id := uint32(1); id < 256; id += 2 {
			c.get(id, "/stuck")
			c.WriteRSTStream(id, h2.ErrCodeCancel)
		}
		c.get(257, "/")
		c.expect()
		c.release <- struct{}{}
		c.expect(served(257))

		c.get(259, "/stuck")
		c.get(261, "/")
		synctest.Sleep(handlerSlotTimeout)
		c.get(263, "/")
		c.expect("261 RST_STREAM REFUSED_STREAM", "263 RST_STREAM REFUSED_STREAM")
	})
}

func TestAClientThatReadsNoAnswersIsNotRead(t *testing.T) {
	connected(t, func(c *client) {
		defer c.stopReading()()
		c.socket.SetWriteDeadline(time.Now().Add(time.Second))
		for n := 0; c.WritePing(false, [8]byte{}) == nil; n++ {
			if n > 2*maxPendingControlFrames+1 {
				c.t.Fatalf("the server has taken %d frames", n)
			}
		}
	})
}

func TestLittleOfAnUploadIsReadBeforeABudgetCountsIt(t *testing.T) {
	connected(t, func(c *client) {
		c.post(1, "/wait?late")
		var sent atomic.Int64
		go func() {
			for range 8 {
				c.WriteData(1, false, make([]byte, maxFrameSize))
				sent.Add(maxFrameSize)
			}
		}()
		c.expect()
		early := sent.Load()
		close(c.release)
		if c.expect(); early > maxUnaccountedBytes || sent.Load() != 8*maxFrameSize {
			c.t.Errorf("the server has taken %d bytes before, and %d in all", early, sent.Load())
		}
	})
}

func TestOnlyCountedRequestsWaitForAClientThatDoesNotRead(t *testing.T) {
	connected(t, func(c *client) {
		defer c.stopReading()()
		c.answer = func(_ *message.Request, w message.Responder) {
			w.Respond(&message.Response{Status: 503, CloseConn: true})
		}
		c.get(1, "/100")
		c.get(3, "/100")
		c.WriteRSTStream(3, h2.ErrCodeCancel)
		if c.get(5, "/answer"); c.begun.Load() != 3 || c.working.Load() != 2 {
			c.t.Errorf("%d of %d requests go on, want the two whose frames wait", c.working.Load(), c.begun.Load())
		}
	})
}
