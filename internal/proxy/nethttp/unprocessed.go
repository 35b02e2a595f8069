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
		// The backend has refused the stream. A reset from the client, seen while reading its body, can have the same code
		// but has no Cause.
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
// them, and their text may change in any Go release, so each one is provoked once on an in-memory connection. If
// net/http stops returning identical values, such requests fail, but none is sent twice.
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

// fakeGoAwayConn is an in-memory connection whose server answers a request with a GOAWAY that excludes it.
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

	// Send the GOAWAY once the request is out. The hook runs under a lock that the client needs to acknowledge the
	// settings, so it must not wait for goAway.
	ctx := httptrace.WithClientTrace(context.Background(), &httptrace.ClientTrace{WroteHeaders: func() { go goAway() }})

	request, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://backend/", nil)
	if err != nil {
		return err
	}

	_, err = c.RoundTrip(request)
	return err
}
