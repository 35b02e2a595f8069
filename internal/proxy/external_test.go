package proxy

import (
	"net"
	"net/netip"
	"testing"

	"minato/internal/model"
)

// publish opens a port whose connections go to ServeConn, and returns its address.
func (w *world) publish(t *testing.T, useTLS bool) string {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	done := make(chan struct{})
	t.Cleanup(func() { l.Close(); <-done })

	go func() {
		defer close(done)
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			if !w.ServeConn(c, useTLS) {
				c.Close()
			}
		}
	}()
	return l.Addr().String()
}

func TestAConnectionFromAnotherListenerKeepsItsClient(t *testing.T) {
	w := start(t, nil)
	w.serve("x", saying(t, "app"))
	w.edit(func(e *model.Editor) {
		svc := newService("")
		svc.Name, svc.SourceRanges = model.IngressService, []netip.Prefix{netip.MustParsePrefix("127.0.1.0/24")}
		e.SetService(svc)
	})

	for _, useTLS := range []bool{plainPort, tlsPort} {
		addr := w.publish(t, useTLS)
		for from, want := range map[string]bool{"127.0.1.7": true, "127.0.2.7": false} {
			if got := servedFrom(t, from, addr, "", "x", useTLS); got != want {
				t.Errorf("from %s, with TLS %t: served %t", from, useTLS, got)
			}
		}
	}
}

func TestConnectionsFromAnotherListenerAreServedUntilItReleasesTheShutdown(t *testing.T) {
	w := start(t, nil)
	w.serve("x", saying(t, "app"))
	addr := w.publish(t, plainPort)

	release := w.DelayShutdown()
	stopped := make(chan struct{})
	go func() { w.stop(); close(stopped) }()
	for range 20 {
		if !servedFrom(t, "127.0.0.1", addr, "", "x", plainPort) {
			t.Error("a connection was not served before the release")
		}
	}

	release()
	<-stopped
	if servedFrom(t, "127.0.0.1", addr, "", "x", plainPort) {
		t.Error("a connection was served after the shutdown")
	}
}
