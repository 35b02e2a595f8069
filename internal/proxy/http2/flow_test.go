package http2

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"testing"
	"time"

	h2 "golang.org/x/net/http2"
)

func TestEightWaitingDownloadsHoldUpNothing(t *testing.T) {
	connected(t, func(c *client) {
		c.setWindow(100)
		for id := uint32(1); id < 16; id += 2 {
			c.get(id, "/1000000")
			c.expect(fmt.Sprint(id, " HEADERS :status=200 content-length=1000000"), fmt.Sprint(id, " DATA 100"))
		}
		c.get(17, "/70")
		c.expect("17 HEADERS :status=200 content-length=70", "17 DATA 70 END")
	})
}

func TestStreamsTakeTurnsAtTheWindowOfTheConnection(t *testing.T) {
	connected(t, func(c *client) {
		for i, path := range []string{"/65535", "/900", "/900", "/900"} {
			c.get(uint32(2*i+1), path)
		}
		c.received()
		for _, id := range []int{3, 5, 7, 3, 5, 7} {
			c.WriteWindowUpdate(0, 100)
			c.expect(fmt.Sprint(id, " DATA 100"))
		}
		c.get(9, "/") // needs no window
		c.expect(served(9))
	})
}

func TestADribbleDoesNotKeepAStreamAlive(t *testing.T) {
	connected(t, func(c *client) {
		c.setWindow(0)
		c.get(1, "/1000")
		time.Sleep(silenceTime - 1)
		c.WriteWindowUpdate(1, 1)
		c.expect("1 HEADERS :status=200 content-length=1000", "1 DATA 1")
		time.Sleep(time.Nanosecond)
		c.expect("1 RST_STREAM INTERNAL_ERROR")
	})
}

func TestAClientMustKeepToItsWindows(t *testing.T) {
	connected(t, func(c *client) {
		fill := func(id uint32) {
			c.post(id, "/wait")
			for range 8 {
				c.WriteData(id, false, make([]byte, maxFrameSize))
			}
			c.expect()
		}
		fill(1)
		c.WriteData(1, false, make([]byte, maxFrameSize))
		c.expect("1 RST_STREAM FLOW_CONTROL_ERROR", "0 WINDOW_UPDATE 131072")
		fill(3)
		c.post(5, "/wait")
		for range 9 {
			c.WriteData(5, false, make([]byte, maxFrameSize))
		}
		c.expect("0 WINDOW_UPDATE 16384", "0 GOAWAY 5 FLOW_CONTROL_ERROR")
	})
}

func TestEveryByteOfAnUploadReturnsToTheWindow(t *testing.T) {
	connected(t, func(c *client) {
		random, owed := rand.New(rand.NewPCG(1, 2)), 0
		for id := uint32(1); id < 600; id += 2 {
			c.post(id, []string{"/", "/wait", "malformed"}[random.IntN(3)], []string{"a=b", "content-length=9000"}[random.IntN(2)])
			for range 4 {
				content, padding := make([]byte, random.IntN(8000)), make([]byte, 255)
				c.WriteDataPadded(id, random.IntN(4) == 0, content, padding)
				owed += 1 + len(content) + len(padding)
			}
			c.WriteRSTStream(id, h2.ErrCodeCancel)
			for _, frame := range c.received() {
				increment := 0
				fmt.Sscanf(frame, "0 WINDOW_UPDATE %d", &increment)
				owed -= increment
			}
			if owed < 0 || owed >= 64<<10 {
				c.t.Fatalf("after stream %d, the client misses %d bytes of its window", id, owed)
			}
		}
	})
}

func TestQueuesThatShareChunksActLikeBuffers(t *testing.T) {
	var queues [3]byteQueue
	var buffers [3]bytes.Buffer
	source := rand.NewChaCha8([32]byte{})
	for random, n := rand.New(source), 0; n < 3000; n++ {
		i, p := random.IntN(3), make([]byte, random.IntN(1<<random.IntN(17)))
		if random.IntN(2) == 0 {
			source.Read(p)
			queues[i].write(p)
			buffers[i].Write(p)
			continue
		}
		want := buffers[i].Next(len(p))
		if queues[i].read(p[:len(want)]); !bytes.HasPrefix(p, want) || queues[i].size != buffers[i].Len() {
			t.Fatalf("step %d has read other bytes", n)
		}
	}
}
