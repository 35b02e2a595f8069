package proxy

import (
	"bufio"
	"errors"
	"io"
	"net"
	"net/http"
	"testing"

	"minato/internal/model"
	"minato/test/kit/poll"
)

// backendsOf lists the proxy's connections to the backends of a Service.
func (w *world) backendsOf(service string) (all []model.Connection) {
	s := newService(service)
	w.BackendConns().List(map[model.ServiceName]*model.Service{s.Name: s}, nil,
		func(c model.Connection) { all = append(all, c) })
	return all
}

// expectDrained ends the one connection of a Service, after its backend has been removed. The client must notice.
func (w *world) expectDrained(service string, client io.Reader) error {
	w.t.Helper()
	poll.Until(w.t, "one connection to the backend", func() bool { return len(w.backendsOf(service)) == 1 })
	w.edit(func(e *model.Editor) { e.SetService(newService(service, nobody(w.t))) })
	w.BackendConns().CloseConnections(w.backendsOf(service), func([]model.Connection, error) {})
	_, err := io.ReadAll(client)
	if timeout, ok := errors.AsType[net.Error](err); ok && timeout.Timeout() {
		w.t.Errorf("the client still waits: %v", err)
	}
	return err
}

func TestAWebSocketEndsOnlyWithItsOwnService(t *testing.T) {
	w, shared := start(t, nil), echoUpgrade(t)
	open := func() (net.Conn, *bufio.Reader) {
		c, err := net.Dial("tcp", w.plain)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { c.Close() })
		return c, upgrade(t, c)
	}
	w.serve("y", shared)
	i := w.serve("x", shared)
	_, drained := open()
	w.change(i, func(i *model.Ingress) {
		i.Rules = []model.IngressRule{{Host: "x",
			Paths: []model.IngressPath{{Path: "/", Backend: model.IngressBackend{Service: "y", Port: 80}}}}}
	})
	other, echoes := open()
	w.expectDrained("x", drained)
	io.WriteString(other, "still\n")
	if line, err := echoes.ReadString('\n'); line != "echo still\n" {
		t.Errorf("through the other Service: %q %v", line, err)
	}
	other.Close()
	poll.Until(t, "the closed connection to be forgotten", func() bool { return len(w.backendsOf("y")) == 0 })
}

func TestADrainedResponseDoesNotLookComplete(t *testing.T) {
	w := start(t, nil)
	for _, http2 := range []bool{false, true} {
		w.serve("x", backend(t, func(out http.ResponseWriter, r *http.Request) {
			io.WriteString(out, "data: 1\n\n")
			http.NewResponseController(out).Flush()
			<-r.Context().Done()
		}))
		res, err := w.client(http2, nil).Get("https://x/")
		if err != nil {
			t.Fatal(err)
		}
		if w.expectDrained("x", res.Body) == nil {
			t.Errorf("HTTP/2 %t: the response has ended without an error", http2)
		}
		res.Body.Close()
	}
}

func TestAConnectionOfTCPServicesIsDrained(t *testing.T) {
	w := startStream(t, func(c *model.ProxyConfig) { c.StreamSettings.IdleTimeout = 10 * wait },
		streams(t, func(c net.Conn) { io.Copy(io.Discard, c) }))
	w.expectDrained("git", w.dial("127.0.0.1"))
}
