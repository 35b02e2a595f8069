package nethttp

import (
	"context"
	"errors"
	"io"
	"net"
	"net/http"
	"net/http/httptrace"
	"sync"

	"golang.org/x/net/http2"
)

// isUnprocessed reports whether an error from http.ClientConn proves that the backend has not processed the request:
// either the backend said so (RFC 9113, section 8.7), or the request was never sent.
func isUnprocessed(err error) bool {
	if reset, ok := errors.AsType[http2.StreamError](err); ok {
		// Only a REFUSED_STREAM from the backend has a Cause. The same code without one comes from the proxy's own client,
		// through a failed read of the request body.
		return reset.Code == http2.ErrCodeRefusedStream && reset.Cause != nil
	}

	for _, known := range unprocessedErrors() {
		if errors.Is(err, known) {
			return true
		}
	}
	return false
}

// unprocessedErrors returns the errors that http.ClientConn uses for unprocessed requests. net/http does not export
// them, and their text may change in any Go release, so each one is provoked once on an in-memory connection. If a Go
// release breaks this trick, unprocessed requests fail instead of being retried, which is safe.
var unprocessedErrors = sync.OnceValue(func() []error {
	used, err := newFakeGoAwayConn()
	if err != nil {
		return nil
	}

	excludedByGoAway := used.provokeError()
	used.Close()
	closedAfterUse := used.provokeError()

	unused, err := newFakeGoAwayConn()
	if err != nil {
		return nil
	}

	unused.Close()
	closedBeforeUse := unused.provokeError()

	return []error{excludedByGoAway, closedAfterUse, closedBeforeUse}
})

// fakeGoAwayConn is an in-memory HTTP/2 connection whose server refuses every request with a GOAWAY.
type fakeGoAwayConn struct {
	*http.ClientConn
	server net.Conn
}

func newFakeGoAwayConn() (fakeGoAwayConn, error) {
	client, server := net.Pipe()
	go io.Copy(io.Discard, server) // ends when the client closes

	conn, err := newHTTP2Conn(client, 0)
	return fakeGoAwayConn{ClientConn: conn, server: server}, err
}

// provokeError sends a request, and returns its error.
func (c fakeGoAwayConn) provokeError() error {
	goAway := func() {
		frames := http2.NewFramer(c.server, nil)
		_ = frames.WriteSettings() // a pipe fails only if the client has closed it
		_ = frames.WriteGoAway(0, http2.ErrCodeNo, nil)
	}

	// Send the GOAWAY after the request's headers. Use a goroutine: goAway blocks until the client reads the frames, and
	// the client needs a lock for that which is held during the hook.
	ctx := httptrace.WithClientTrace(context.Background(), &httptrace.ClientTrace{WroteHeaders: func() { go goAway() }})

	request, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://backend/", nil)
	if err != nil {
		return err
	}

	_, err = c.RoundTrip(request)
	return err
}
