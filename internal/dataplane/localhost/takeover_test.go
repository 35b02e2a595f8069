package localhost_test

import (
	"context"
	"io"
	"log/slog"
	"path/filepath"
	"testing"
	"time"

	"minato/internal/dataplane/localhost"
	"minato/internal/model"
	"minato/internal/sys/handover"
	"minato/test/kit/netnstest"
	"minato/test/kit/poll"
)

// takeover replaces the server of a world by another one, as two processes would. It calls meanwhile in between.
func takeover(
	t *testing.T, w *world, old *handover.Set, held func(model.ServiceName) bool, meanwhile func(),
) (next *handover.Set) {
	t.Helper()
	path := filepath.Join(t.TempDir(), "s")
	ended := make(chan struct{})
	serving, cancel := context.WithCancel(t.Context())
	t.Cleanup(func() { cancel(); <-ended })
	stop, closed := w.stop, w.s.Closed()
	go func() {
		defer close(ended)
		if _, err := old.AwaitSuccessor(serving, path, func() {}, func() { stop(); <-closed }); err != nil {
			t.Error(err)
		}
	}()
	deadline := time.Now().Add(poll.Timeout)
	next, err := handover.Inherit(t.Context(), path)
	for ; err != nil && time.Now().Before(deadline); next, err = handover.Inherit(t.Context(), path) {
		time.Sleep(time.Millisecond)
	}
	if err != nil {
		t.Fatal(err)
	}
	s := localhost.New(localhost.Config{Netns: w.ns, Sockets: next, Log: slog.New(slog.DiscardHandler)})
	w.run(s)
	if err := s.Publish(t.Context(), w.snap, held); err != nil {
		t.Fatal(err)
	}
	meanwhile()
	if err := next.NotifyReady(); err != nil {
		t.Fatal(err)
	}
	return next
}

func TestClientsOfUDPAreAnsweredDuringAndAfterATakeover(t *testing.T) {
	sockets := handover.New()
	w := newWorldOf(t, localhost.Config{Sockets: sockets})
	w.server(addr4 + ":30080")
	w.must(func(e *model.Editor) { e.SetService(service("dns", model.UDP)) })
	c := w.client(here4)
	c.ask("before")
	for range 3 {
		sockets = takeover(t, w, sockets, nothing, func() { c.ask("meanwhile") })
		c.ask("after")
	}
}

func TestAPortStaysOpenIfTheNewProcessCannotProgramItsService(t *testing.T) {
	sockets := handover.New()
	w := newWorldOf(t, localhost.Config{Sockets: sockets})
	netnstest.ServeTCP(t, w.ns, "web", addr4+":30080")
	w.must(func(e *model.Editor) { e.SetService(service("web", model.TCP)) })

	takeover(t, w, sockets, func(model.ServiceName) bool { return true }, func() {})
	netnstest.MustEcho(t, w.ns, "tcp", here4)
}

func TestATakeoverCutsNoConnectionThatEnds(t *testing.T) {
	sockets := handover.New()
	w := newWorldOf(t, localhost.Config{Sockets: sockets})
	l, err := w.ns.Listen(t.Context(), "tcp", addr4+":30080")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	w.must(func(e *model.Editor) { e.SetService(service("web", model.TCP)) })
	c, err := w.ns.DialContext(t.Context(), "tcp", here4)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	endpoint, err := l.Accept()
	if err != nil {
		t.Fatal(err)
	}
	takeover(t, w, sockets, nothing, func() {})
	_, _ = io.WriteString(endpoint, "answer")
	endpoint.Close()
	_ = c.SetReadDeadline(time.Now().Add(poll.Timeout))
	if text, err := io.ReadAll(c); string(text) != "answer" || err != nil {
		t.Errorf("read %q, %v", text, err)
	}
}
