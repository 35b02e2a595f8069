//go:build linux

package fakeapi

import (
	"net"
	"net/http"
	"testing"

	"minato/internal/sys/netns"
	"minato/test/kit/poll"
)

// Endpoint is an address at which an API is served.
type Endpoint struct {
	URL, Kubeconfig string
	server          *http.Server
}

// Serve serves an API on a machine until the test ends. The API is a Server, or a handler in front of one. Port 0
// chooses a free port.
func Serve(t testing.TB, machine netns.NS, address string, api http.Handler) *Endpoint {
	t.Helper()
	listener := Listen(t, machine, address)
	e := &Endpoint{URL: "http://" + listener.Addr().String(), server: &http.Server{Handler: api}}
	e.Kubeconfig = WriteKubeconfig(t, e.URL)
	go e.server.Serve(listener) // returns after Stop
	t.Cleanup(e.Stop)
	return e
}

// Stop closes the address and all its connections.
func (e *Endpoint) Stop() { e.server.Close() }

// Listen opens an address that may have been in use a moment ago. A child of a parallel test can still have the old
// socket, between its fork and its exec.
func Listen(t testing.TB, machine netns.NS, address string) (listener net.Listener) {
	t.Helper()
	poll.OK(t, func() (err error) {
		listener, err = machine.Listen(t.Context(), "tcp", address)
		return err
	})
	return listener
}
