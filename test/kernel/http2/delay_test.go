package http2

import (
	"bytes"
	"context"
	"io"
	"log/slog"
	"net"
	"net/http"
	"testing"
	"testing/synctest"
	"time"

	"minato/internal/proxy/http2"
	"minato/internal/proxy/message"
	"minato/internal/proxy/nethttp"
	"minato/internal/sys/connlimit"
)

// delay copies each piece 25 ms after it has arrived.
func delay(to, from net.Conn) {
	before := make(chan struct{})
	close(before)
	for buffer, err := make([]byte, 32<<10), error(nil); err == nil; {
		var n int
		n, err = from.Read(buffer)
		piece, previous, done, last := bytes.Clone(buffer[:n]), before, make(chan struct{}), err != nil
		before = done
		time.AfterFunc(25*time.Millisecond, func() {
			defer close(done)
			if <-previous; last {
				to.Close()
			}
			to.Write(piece)
		})
	}
}

type discarding struct{}

func (discarding) Serve(_ context.Context, r *message.Request, w message.Responder) {
	if pacer, ok := w.(message.ReadThrottler); ok {
		pacer.MarkCounted()
	}
	if _, err := io.Copy(io.Discard, r.Body.Stream); err == nil {
		w.Respond(&message.Response{Status: http.StatusOK})
	}
}

func timeUpload(t *testing.T, size int, serve func(net.Conn)) time.Duration {
	near, in := net.Pipe()
	out, far := net.Pipe()
	defer near.Close()
	go delay(out, in)
	go delay(in, out)
	serve(far)
	transport := &http.Transport{Protocols: new(http.Protocols),
		DialContext: func(context.Context, string, string) (net.Conn, error) { return near, nil }}
	transport.Protocols.SetUnencryptedHTTP2(true)
	start := time.Now()
	res, err := (&http.Client{Transport: transport}).Post("http://x/", "", bytes.NewReader(make([]byte, size)))
	if err != nil {
		t.Fatal(err)
	}
	res.Body.Close()
	return time.Since(start)
}

// The clock is that of synctest, so only the round trips count.
func TestAnUploadOverADelayIsNoSlowerThanWithNetHTTP(t *testing.T) {
	log := slog.New(slog.DiscardHandler)
	for _, memory := range []int64{16 << 20, 1 << 30} {
		synctest.Test(t, func(t *testing.T) {
			window := connlimit.NewWithCapacity(1024, memory, log).Budget.HTTP2Window()
			own := &http2.Server{Handler: discarding{}, ReadHeaderTimeout: wait, WriteTimeout: wait,
				IdleTimeout: wait, Window: window, Log: log}
			standard := nethttp.NewServer(t.Context(), discarding{}, wait, wait, wait, window, nil, log)
			defer standard.Shutdown(t.Context(), wait, func() {})
			for _, size := range []int{100_000, 30_000_000} {
				got := timeUpload(t, size, func(c net.Conn) { own.Serve(c, new(message.Conn), func() {}) })
				want := timeUpload(t, size, func(c net.Conn) { standard.AddConn(c, new(message.Conn), true) })
				if t.Logf("%d bytes take %s, and %s with net/http", size, got, want); got > want {
					t.Fail()
				}
			}
		})
	}
}
