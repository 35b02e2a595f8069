package stream

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"strings"
	"testing"
	"time"

	"minato/internal/model"
	"minato/internal/proxy/tunnel"
	"minato/internal/route"
	"minato/internal/sys/connlimit"
	"minato/internal/sys/netns"
	"minato/test/kit/netnstest"
	"minato/test/kit/poll"
)

// udpWorld has the ports 53 and 54 of udp-services in a namespace of its own. It refuses the client 127.0.0.9.
type udpWorld struct {
	*Server
	t     *testing.T
	ns    netns.NS
	class *model.ProxyConfig
}

var dns = model.ServiceName{Namespace: "default", Name: "dns"}

func startUDP(t *testing.T, settings model.StreamSettings) *udpWorld {
	w := &udpWorld{t: t, ns: netnstest.NewNamespace(t, "proxy"), class: &model.ProxyConfig{Class: "nginx",
		StreamSettings: settings, Streams: []model.Stream{{Protocol: model.UDP, Port: 53, Service: dns, PortName: "dns"},
			{Protocol: model.UDP, Port: 54, Service: dns, PortName: "dns"}}}}
	dial := func(ctx context.Context, _ model.ServiceName, to model.BackendKey) (net.Conn, error) {
		return w.ns.DialContext(ctx, to.Protocol.String(), to.Backend.String())
	}
	w.Server = New(Config{Budget: connlimit.NewWithCapacity(1<<20, 1<<30, slog.Default()).Budget, Dial: dial,
		Tunnels: new(tunnel.Set),
		Netns:   w.ns, Addrs: []netip.Addr{netip.MustParseAddr("127.0.0.1")}, ConnectTimeout: poll.Timeout,
		TargetPort: func(s *route.Stream) uint16 { return s.Port }, OnChange: func() {}, Log: slog.New(slog.DiscardHandler),
		Admit: func(_ *model.ProxyConfig, peer netip.Addr, _ net.Conn) bool { return peer.String() != "127.0.0.9" }})
	ctx, cancel := context.WithCancel(t.Context())
	ended := make(chan struct{})
	go func() {
		w.Run(ctx, func() time.Duration { return 0 })
		close(ended)
	}()
	t.Cleanup(func() {
		cancel()
		if <-ended; w.open() != 0 {
			t.Errorf("%d sessions are left", w.open())
		}
	})
	return w
}

// serve replaces the backend by one that answers each datagram some times, with its name, the datagram and its source.
func (w *udpWorld) serve(name string, answers int) {
	c, err := w.ns.ListenPacket(w.t.Context(), "udp", "127.0.0.1:0")
	if err != nil {
		w.t.Fatal(err)
	}
	w.t.Cleanup(func() { c.Close() })
	go func() {
		for buf := make([]byte, maxDatagramSize); ; {
			n, from, err := c.ReadFrom(buf)
			if err != nil {
				return
			}
			for range answers {
				c.WriteTo(fmt.Appendf(nil, "%s %s %s", name, buf[:n], from), from)
			}
		}
	}()
	w.Apply(route.New(model.EmptySnapshot().Edit(func(e *model.Editor) {
		e.SetTakenOverConfigs([]*model.ProxyConfig{w.class})
		e.SetService(&model.Service{Name: dns, Ports: []model.Port{{Name: "dns", Protocol: model.UDP, Port: 53}},
			Slices: []*model.BackendSlice{{Backends: []model.Backend{{Addr: netip.MustParseAddrPort(c.LocalAddr().String()),
				Protocol: model.UDP, PortName: "dns", Ready: true, Serving: true}}}}})
	})))
}

func (w *udpWorld) dial(from string, port int) (c net.Conn) {
	err := w.ns.Do(func() (err error) {
		to := &net.UDPAddr{IP: net.IPv4(127, 0, 0, 1), Port: port}
		c, err = net.DialUDP("udp", &net.UDPAddr{IP: net.ParseIP(from)}, to)
		return err
	})
	if err != nil {
		w.t.Fatal(err)
	}
	w.t.Cleanup(func() { c.Close() })
	return c
}

// ask sends a text, unless it is empty, and returns the next answer.
func (w *udpWorld) ask(c net.Conn, text string) (answer, source string) {
	w.t.Helper()
	if text != "" {
		c.Write([]byte(text))
	}
	c.SetDeadline(time.Now().Add(poll.Timeout))
	buf := make([]byte, maxDatagramSize)
	n, err := c.Read(buf)
	if err != nil {
		w.t.Fatal(err)
	}
	space := strings.LastIndexByte(string(buf[:n]), ' ')
	return string(buf[:space]), string(buf[space+1 : n])
}

func (w *udpWorld) open() int {
	w.sessions.mu.Lock()
	defer w.sessions.mu.Unlock()
	return w.sessions.count
}

func TestASessionEndsWithTheExpectedResponses(t *testing.T) {
	for _, c := range []struct{ expected, sent, open int }{{1, 1, 0}, {2, 2, 0}, {2, 1, 1}} {
		w := startUDP(t, model.StreamSettings{IdleTimeout: time.Hour, ExpectedUDPResponses: c.expected})
		w.serve("a", c.sent)
		client, large := w.dial("127.0.0.2", 53), strings.Repeat("x", 60_000)
		client.Write([]byte(large))
		for range c.sent {
			if got, _ := w.ask(client, ""); got != "a "+large {
				t.Errorf("%+v: got %d bytes", c, len(got))
			}
		}
		if w.open() != c.open {
			t.Errorf("%+v: %d sessions are open", c, w.open())
		}
	}
}

func TestASessionKeepsItsBackendUntilThatIsGone(t *testing.T) {
	w := startUDP(t, model.StreamSettings{IdleTimeout: time.Hour, ExpectedUDPResponses: 100})
	w.serve("old", 1)
	client := w.dial("127.0.0.2", 53)
	_, first := w.ask(client, "1")
	if got, source := w.ask(client, "2"); got != "old 2" || source != first {
		t.Errorf("got %q from %s, after %s", got, source, first)
	}
	w.serve("new", 1)
	if got, _ := w.ask(client, "3"); got != "new 3" || w.open() != 1 {
		t.Errorf("got %q, with %d sessions", got, w.open())
	}
}

func TestAFloodTakesNoSessionOfAnotherPort(t *testing.T) {
	w := startUDP(t, model.StreamSettings{IdleTimeout: time.Hour, ExpectedUDPResponses: 100})
	w.sessions.maxSessions = 5
	w.serve("a", 1)
	quiet := w.dial("127.0.0.2", 54)
	_, before := w.ask(quiet, "1")
	for range 20 {
		w.ask(w.dial("127.0.0.3", 53), "flood")
	}
	if _, after := w.ask(quiet, "2"); after != before || w.open() != 5 {
		t.Errorf("the source was %s and is %s, with %d sessions", before, after, w.open())
	}
}

func TestRefusedClientsGetNoSession(t *testing.T) {
	w := startUDP(t, model.StreamSettings{IdleTimeout: time.Hour, ExpectedUDPResponses: 100})
	w.serve("a", 1)
	w.dial("127.0.0.9", 53).Write([]byte("refused"))
	if w.ask(w.dial("127.0.0.2", 53), "admitted"); w.open() != 1 {
		t.Errorf("%d sessions are open", w.open())
	}
}

func TestSilentSessionsEnd(t *testing.T) {
	w := startUDP(t, model.StreamSettings{IdleTimeout: time.Hour, ExpectedUDPResponses: 100})
	w.serve("a", 1)
	client := w.dial("127.0.0.2", 53)
	w.ask(client, "1")
	w.sessions.mu.Lock()
	s := w.sessions.sockets[0].byClient[netip.MustParseAddrPort(client.LocalAddr().String())]
	w.sessions.mu.Unlock()
	long := time.Now().Add(-2 * time.Hour)
	s.lastActiveAt.Store(&long)
	for deadline := time.Now().Add(poll.Timeout); w.open() > 0; time.Sleep(time.Millisecond) {
		if s.backend.SetReadDeadline(long); time.Now().After(deadline) { // as if the hour had passed
			t.Fatal("the session stays")
		}
	}
}
