package proxy

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"minato/internal/model"
	"minato/internal/proxy/wire"
	"minato/internal/sys/handover"
	"minato/test/kit/poll"
)

// streamWorld is an Ingress pod whose class has one port of tcp-services, and no Ingress.
type streamWorld struct {
	*world
	class model.ProxyConfig
	addr  string
}

func startStream(t *testing.T, change func(*model.ProxyConfig), backends ...string) *streamWorld {
	return startStreamWith(t, nil, change, backends...)
}

func startStreamWith(t *testing.T, sockets *handover.Set, change func(*model.ProxyConfig),
	backends ...string) *streamWorld {
	w := &streamWorld{world: start(t, func(c *Config) {
		c.Pod, c.ProxyServicePorts, c.GracePeriod = &PodConfig{SourceRangesService: model.IngressService},
			c.Ports, time.Millisecond
		c.HandoverSockets = sockets
	})}
	w.edit(func(*model.Editor) {})
	poll.Until(t, "listening", w.Listening)
	w.addr = nobody(t)
	w.class = model.ProxyConfig{Class: "nginx", StreamSettings: model.StreamSettings{IdleTimeout: wait, MaxAttempts: 3},
		Streams: []model.Stream{{Protocol: model.TCP, Port: netip.MustParseAddrPort(w.addr).Port(), ServicePort: 80,
			Service: model.ServiceName{Namespace: "default", Name: "git"}}}}
	if change != nil {
		change(&w.class)
	}
	w.publish(backends...)
	return w
}

func (w *streamWorld) publish(backends ...string) {
	class := w.class
	w.edit(func(e *model.Editor) {
		e.SetTakenOverConfigs([]*model.ProxyConfig{&class})
		e.SetService(newService("git", backends...))
	})
}

func (w *streamWorld) dial(from string) *net.TCPConn {
	w.t.Helper()
	c, err := (&net.Dialer{LocalAddr: &net.TCPAddr{IP: net.ParseIP(from)}}).Dial("tcp", w.addr)
	if err != nil {
		w.t.Fatal(err)
	}
	w.t.Cleanup(func() { c.Close() })
	c.SetDeadline(time.Now().Add(wait))
	return c.(*net.TCPConn)
}

// finish sends a last text, and returns all that comes back.
func (w *streamWorld) finish(c *net.TCPConn, text string) string {
	w.t.Helper()
	io.WriteString(c, text)
	c.CloseWrite()
	got, err := io.ReadAll(c)
	if errors.Is(err, os.ErrDeadlineExceeded) {
		w.t.Fatal("the connection does not end")
	}
	return string(got)
}

// greeting is a backend that speaks first, like sshd, and repeats what it got only after the client's end.
func greeting(t *testing.T, name string) string {
	return streams(t, func(c net.Conn) {
		io.WriteString(c, name+"\n")
		got, _ := io.ReadAll(c)
		c.Write(got)
	})
}

func TestStreamsFollowChangesAndKeepTheirConnectionsUntilTheyAreRemoved(t *testing.T) {
	w := startStream(t, func(c *model.ProxyConfig) { c.StreamSettings.IdleTimeout = 10 * wait }, greeting(t, "old"))
	open, last := w.dial("127.0.0.1"), w.dial("127.0.0.1")
	for _, c := range []net.Conn{open, last} {
		if line, _ := bufio.NewReader(c).ReadString('\n'); line != "old\n" {
			t.Fatalf("the greeting is %q", line)
		}
	}
	w.publish(greeting(t, "new"))
	if got := w.finish(w.dial("127.0.0.1"), "push"); got != "new\npush" {
		t.Errorf("after a change of endpoints: %q", got)
	}
	w.publish()
	if got := w.finish(w.dial("127.0.0.1"), ""); got != "" {
		t.Errorf("without endpoints: %q", got)
	}
	if got := w.finish(open, "still here"); got != "still here" {
		t.Errorf("the first connection: %q", got)
	}
	w.class.Streams = nil
	w.publish()
	if c, err := net.Dial("tcp", w.addr); err == nil {
		c.Close()
		t.Error("a port that was removed is open")
	}
	expectClosed(t, last)
}

func TestStreamsTryTheNextBackend(t *testing.T) {
	for tries, want := range map[int]int{0: 4, 1: 2, 3: 4} {
		t.Run(fmt.Sprint(tries), func(t *testing.T) {
			w := startStream(t, func(c *model.ProxyConfig) {
				c.StreamSettings.MaxAttempts = tries
			}, "127.0.0.1:1", greeting(t, "up"))
			served := 0
			for range 4 {
				served += strings.Count(w.finish(w.dial("127.0.0.1"), ""), "up")
			}
			if served != want {
				t.Errorf("%d of 4 connections were served, want %d", served, want)
			}
		})
	}
}

func TestSilentStreamsEnd(t *testing.T) {
	w := startStream(t, func(c *model.ProxyConfig) {
		c.StreamSettings.IdleTimeout = 10 * time.Millisecond
	}, greeting(t, "a"))
	if _, err := io.ReadAll(w.dial("127.0.0.1")); errors.Is(err, os.ErrDeadlineExceeded) {
		t.Error("the connection stays open")
	}
}

func TestStreamsSpeakTheProxyProtocol(t *testing.T) {
	const header = "PROXY TCP4 192.0.2.7 192.0.2.1 4000 22\r\n"
	for name, c := range map[string]struct {
		decode, encode bool
		trusted        string // with enable-real-ip
		send, want     string // PEER stands for the port of the client
	}{
		"neither":           {false, false, "", header + "x", "a\n" + header + "x"},
		"decode":            {true, false, "", header + "x", "a\nx"},
		"header is missing": {true, false, "", "SSH-2.0-client\r\n", ""},
		"encode":            {false, true, "", "x", "a\nPROXY TCP4 127.0.0.2 127.0.0.1 PEER PORT\r\nx"},
		"both":              {true, true, "127.0.0.2/32", header + "x", "a\nPROXY TCP4 192.0.2.7 127.0.0.1 4000 PORT\r\nx"},
		"not trusted":       {true, true, "10.0.0.0/8", header + "x", "a\nPROXY TCP4 127.0.0.2 127.0.0.1 PEER PORT\r\nx"},
		"no enable-real-ip": {true, true, "", header + "x", "a\nPROXY TCP4 127.0.0.2 127.0.0.1 PEER PORT\r\nx"},
	} {
		t.Run(name, func(t *testing.T) {
			w := startStream(t, func(class *model.ProxyConfig) {
				class.Streams[0].AcceptProxyProtocol, class.Streams[0].SendProxyProtocol = c.decode, c.encode
				if class.TrustedProxies.Ranges = []netip.Prefix{netip.MustParsePrefix("0.0.0.0/0")}; c.trusted != "" {
					class.ClientIPKeys, class.TrustedProxies.Ranges[0] = []string{"enable-real-ip"}, netip.MustParsePrefix(c.trusted)
				}
			}, greeting(t, "a"))
			client := w.dial("127.0.0.2")
			want := strings.NewReplacer("PEER", fmt.Sprint(wire.ToAddrPort(client.LocalAddr()).Port()),
				"PORT", fmt.Sprint(w.class.Streams[0].Port)).Replace(c.want)
			if got := w.finish(client, c.send); got != want {
				t.Errorf("got %q, want %q", got, want)
			}
		})
	}
}

func TestStreamsHaveTheSourceRangesOfTheirService(t *testing.T) {
	w := startStream(t, nil, greeting(t, "a"))
	w.edit(func(e *model.Editor) {
		e.SetService(&model.Service{Name: model.IngressService,
			SourceRanges: []netip.Prefix{netip.MustParsePrefix("127.0.0.2/32")}})
	})
	for from, want := range map[string]string{"127.0.0.2": "a\n", "127.0.0.3": ""} {
		if got := w.finish(w.dial(from), ""); got != want {
			t.Errorf("from %s: %q", from, got)
		}
	}
}

func TestAStreamWaitsForItsPort(t *testing.T) {
	var other net.Listener
	w := startStream(t, func(c *model.ProxyConfig) {
		var err error
		if other, err = net.Listen("tcp", netip.AddrPortFrom(loopback, c.Streams[0].Port).String()); err != nil {
			t.Fatal(err)
		}
	}, greeting(t, "a"))
	if problem := w.Problem(); !strings.Contains(problem, "of class nginx is not served") {
		t.Errorf("the problem is %q", problem)
	}
	other.Close()
	poll.Until(t, "the port", func() bool { return w.Problem() == "" })
	if got := w.finish(w.dial("127.0.0.1"), ""); got != "a\n" {
		t.Errorf("got %q", got)
	}
}

func TestASuccessorTakesOverTheSocketsOfStreams(t *testing.T) {
	udp, path, sockets := nobody(t), filepath.Join(t.TempDir(), "handover"), handover.New()
	w := startStreamWith(t, sockets, func(c *model.ProxyConfig) {
		c.Streams = append(c.Streams, model.Stream{Protocol: model.UDP, Port: netip.MustParseAddrPort(udp).Port()})
	}, greeting(t, "old"))
	ctx, cancel := context.WithCancel(t.Context())
	var serving sync.WaitGroup
	defer serving.Wait()
	defer cancel()
	serving.Go(func() { sockets.AwaitSuccessor(ctx, path, func() {}, func() {}) })
	poll.Until(t, "the socket for a successor", func() bool { _, err := os.Stat(path); return err == nil })
	inherited, err := handover.Inherit(t.Context(), path)
	if err != nil {
		t.Fatal(err)
	}
	defer inherited.Close()
	cfg := w.cfg
	cfg.HandoverSockets = inherited
	next, err := New(cfg)
	if err != nil {
		t.Fatal(err)
	}
	if err := next.Publish(ctx, w.snapshot, nil); err != nil || next.Problem() != "" {
		t.Errorf("the successor does not get the ports, which are in use: %v %s", err, next.Problem())
	}
	cancel()
	next.Run(ctx)
}

func TestStreamsOfANodeAreOnlyForItsService(t *testing.T) {
	w := &streamWorld{world: start(t, nil)}
	// The port of the stream decides its target, which another test may have.
	for port := uint16(22); w.addr == ""; port++ {
		w.class = model.ProxyConfig{Class: "nginx", StreamSettings: model.StreamSettings{IdleTimeout: wait},
			Streams: []model.Stream{{Protocol: model.TCP, Port: port,
				Service: model.ServiceName{Namespace: "default", Name: "git"}}}}
		if w.publish(greeting(t, "a")); w.Problem() == "" || port == 30 {
			target := model.StreamTargetPort(w.snapshot.TakenOverConfigs, "nginx", w.class.Streams[0], false)
			w.addr = netip.AddrPortFrom(loopback, target).String()
		}
	}
	w.edit(func(e *model.Editor) {
		e.SetNode(&model.Node{Name: "other", Addrs: []netip.Addr{netip.MustParseAddr("127.0.0.2")}})
	})
	for from, want := range map[string]string{"127.0.0.2": "a\n", "127.0.0.3": ""} {
		if got := w.finish(w.dial(from), ""); got != want {
			t.Errorf("from %s: %q", from, got)
		}
	}
}
