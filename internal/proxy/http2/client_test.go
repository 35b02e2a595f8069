package http2

import (
	"context"
	"io"
	"log/slog"
	"net"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	h2 "golang.org/x/net/http2"

	"minato/internal/proxy/message"
	"minato/internal/sys/connlimit"
	"minato/test/kit/proxytest"
)

// client has a connection without a buffer to a Server of its own, on the clock of synctest. It is also the Handler.
type client struct {
	*proxytest.FrameClient
	t       *testing.T
	server  *Server
	socket  net.Conn
	reading chan struct{} // the client reads nothing while this is full
	release chan struct{} // closing it ends the requests for /stuck
	begun   atomic.Int32
	working atomic.Int32
	read    atomic.Int64 // of all uploads
	answer  func(*message.Request, message.Responder)

	mu     sync.Mutex
	frames []string
}

const (
	headTime    = 20 * time.Second
	silenceTime = 30 * time.Second
	idleTime    = 70 * time.Second
)

func connected(t *testing.T, f func(*client)) {
	synctest.Test(t, func(t *testing.T) {
		near, far := net.Pipe()
		c := &client{t: t, socket: near, reading: make(chan struct{}, 1), release: make(chan struct{})}
		c.server = &Server{Handler: c, ReadHeaderTimeout: headTime, WriteTimeout: silenceTime, IdleTimeout: idleTime,
			Window: connlimit.FlowControlWindow{StreamBytes: 128 << 10, StreamWindowsPerConn: 2},
			Log:    slog.New(slog.DiscardHandler)}
		ended := make(chan struct{})
		c.server.Serve(far, new(message.Conn), func() { close(ended) })
		defer func() { near.Close(); <-ended; time.Sleep(workerIdleTimeout) }() // synctest fails if a goroutine is left
		c.FrameClient = proxytest.NewFrameClient(near, near)
		go c.collect()
		c.expect("0 SETTINGS", "0 WINDOW_UPDATE 196609", "0 SETTINGS")
		f(c)
	})
}

func (c *client) collect() {
	for text := ""; text != "closed"; {
		text = "closed"
		if frame, err := c.ReadFrame(); err == nil {
			text = proxytest.DescribeFrame(frame)
		}
		c.mu.Lock()
		c.frames = append(c.frames, text)
		c.mu.Unlock()
		c.reading <- struct{}{}
		<-c.reading
	}
}

// stopReading takes one more frame.
func (c *client) stopReading() (resume func()) {
	c.reading <- struct{}{}
	return sync.OnceFunc(func() { <-c.reading })
}

// received returns the frames since the last call.
func (c *client) received() (frames []string) {
	synctest.Wait()
	c.mu.Lock()
	defer c.mu.Unlock()
	frames, c.frames = c.frames, nil
	return frames
}

func (c *client) expect(want ...string) {
	c.t.Helper()
	if got := c.received(); !slices.Equal(got, want) {
		c.t.Errorf("got %.100q, want %.100q", got, want)
	}
}

func (c *client) get(id uint32, path string, more ...string) {
	c.SendHeaders(id, true, proxytest.RequestFields("GET", path, more...)...)
	synctest.Wait()
}

func (c *client) post(id uint32, path string, more ...string) {
	c.SendHeaders(id, false, proxytest.RequestFields("POST", path, more...)...)
	synctest.Wait()
}

func (c *client) setWindow(size uint32) {
	c.WriteSettings(h2.Setting{ID: h2.SettingInitialWindowSize, Val: size})
	c.expect("0 SETTINGS")
}

func (c *client) Write(p []byte) (int, error) { c.read.Add(int64(len(p))); return len(p), nil }

// Serve reads the body of a request for /N, and answers with N bytes.
func (c *client) Serve(ctx context.Context, r *message.Request, w message.Responder) {
	c.begun.Add(1)
	c.working.Add(1)
	defer c.working.Add(-1)
	if r.Query == "?late" {
		<-c.release
	}
	w.(message.ReadThrottler).MarkCounted()
	switch r.Path {
	case "/wait":
		<-ctx.Done()
	case "/stuck":
		<-c.release
	case "/answer":
		c.answer(r, w)
	default:
		if r.Body.Stream != nil {
			if _, err := io.Copy(c, r.Body.Stream); err != nil {
				return
			}
		}
		size, _ := strconv.Atoi(strings.TrimPrefix(r.Path, "/"))
		w.Respond(&message.Response{Status: 200, Body: message.BytesBody(make([]byte, size))})
	}
}

// served is the response to a request for /.
func served(id int) string { return strconv.Itoa(id) + " HEADERS :status=200 content-length=0 END" }
