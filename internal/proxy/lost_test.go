package proxy

import (
	"context"
	"errors"
	"flag"
	"io"
	"net"
	"net/http"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"
	"google.golang.org/grpc"

	"minato/internal/model"
	"minato/internal/sys/connlimit"
	"minato/test/kit/poll"
)

var ackTimeout = flag.Duration("ack-timeout", time.Second, "the proxy's own is 1m")

// lossy is a listener whose packets can be dropped without privileges.
type lossy struct {
	net.Listener
	mu      sync.Mutex
	sockets []syscall.Conn
}

func listenLossy(t *testing.T) *lossy {
	l := listenTCP(t)
	return &lossy{Listener: l, sockets: []syscall.Conn{l.(syscall.Conn)}}
}

func (l *lossy) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if err == nil {
		c.(*net.TCPConn).SetKeepAlive(false)
		l.mu.Lock()
		defer l.mu.Unlock()
		l.sockets = append(l.sockets, c.(syscall.Conn))
	}
	return c, err
}

func (l *lossy) accepted() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return len(l.sockets) - 1
}

func (l *lossy) drop(on bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, s := range l.sockets {
		dropAt(s, on)
	}
}

// dropAt demands a TTL that no packet has.
func dropAt(s syscall.Conn, on bool) {
	raw, _ := s.SyscallConn()
	raw.Control(func(fd uintptr) {
		unix.SetsockoptInt(int(fd), unix.IPPROTO_IP, unix.IP_MINTTL, map[bool]int{true: 255}[on])
	})
}

// startPatient starts a proxy whose backends may be silent for an hour. Keepalive has its usual share of ackTimeout.
func startPatient(t *testing.T) *world {
	return start(t, func(c *Config) {
		c.Timeouts.BackendIO, c.Timeouts.ClientIO, c.Timeouts.TCPAck = time.Hour, time.Hour, *ackTimeout
		c.Dial = (&net.Dialer{KeepAliveConfig: net.KeepAliveConfig{Enable: true, Idle: *ackTimeout / 4,
			Interval: *ackTimeout / 4, Count: 127}}).DialContext
	})
}

func TestAStreamEndsOnlyIfItsBackendAcknowledgesNothing(t *testing.T) {
	for name, c := range map[string]struct{ dropped, others bool }{
		"silent": {}, "dropped": {dropped: true}, "dropped, beside other calls": {true, true},
	} {
		t.Run(name, func(t *testing.T) {
			w, l := startPatient(t), listenLossy(t)
			// A fixed window spares the server's pings, whose retransmissions a dead machine would not send.
			w.serveGRPC(startGRPC(t, l, answerGRPC, grpc.StaticStreamWindowSize(1<<20)))
			ctx, cancel := context.WithTimeout(t.Context(), wait+3**ackTimeout)
			defer cancel()
			conn, message := w.dialGRPC(), []byte("a")
			stream, err := conn.NewStream(ctx, &grpc.StreamDesc{ClientStreams: true, ServerStreams: true}, "/test/echo")
			if err != nil {
				t.Fatal(err)
			}
			echo := func() {
				if err := errors.Join(stream.SendMsg(&message), stream.RecvMsg(new([]byte))); err != nil {
					t.Fatal(err)
				}
			}
			echo()
			if !c.dropped {
				time.Sleep(3 * *ackTimeout)
				echo()
				return
			}
			l.awaitAcks(t)
			l.drop(true)
			go func() {
				for c.others && ctx.Err() == nil {
					brief, cancel := context.WithTimeout(ctx, *ackTimeout/30)
					conn.Invoke(brief, "/test/echo", &message, new([]byte))
					cancel()
				}
			}()
			began := time.Now()
			if err := stream.RecvMsg(new([]byte)); err == nil || ctx.Err() != nil {
				t.Errorf("the proxy has not ended the stream: %v", err)
			}
			t.Log("it has ended after", time.Since(began))
		})
	}
}

// awaitAcks waits until the backend has nothing to retransmit, which would show that it lives.
func (l *lossy) awaitAcks(t *testing.T) {
	l.mu.Lock()
	defer l.mu.Unlock()
	raw, _ := l.sockets[1].SyscallConn()
	raw.Control(func(fd uintptr) {
		poll.Until(t, "all ACKs", func() bool {
			queued, err := unix.IoctlGetInt(int(fd), unix.SIOCOUTQ)
			return err == nil && queued == 0
		})
	})
}

func TestABackendWithAClosedWindowKeepsItsTimeouts(t *testing.T) {
	const size = 64 << 20
	w := startPatient(t)
	w.serve("x", backend(t, func(w http.ResponseWriter, r *http.Request) {
		time.Sleep(4 * *ackTimeout)
		n, _ := io.Copy(io.Discard, r.Body)
		io.WriteString(w, strconv.FormatInt(n, 10))
	}))
	client := w.client(false, nil)
	client.Timeout += 4 * *ackTimeout
	begins(t, "the upload", do(t, client, http.MethodPost, "http://x/", io.LimitReader(zeros{}, size)),
		"200 "+strconv.Itoa(size))
}

// naming serves HTTP/1.1 and HTTP/2. It answers with its name, but never for the path /slow.
func naming(t *testing.T, l net.Listener, name string) string {
	s := &http.Server{Protocols: new(http.Protocols), Handler: http.HandlerFunc(func(w http.ResponseWriter,
		r *http.Request) {
		if r.URL.Path == "/slow" {
			<-r.Context().Done()
		}
		io.WriteString(w, name)
	})}
	s.Protocols.SetHTTP1(true)
	s.Protocols.SetUnencryptedHTTP2(true)
	go s.Serve(l)
	t.Cleanup(func() { s.Close() })
	return l.Addr().String()
}

// askBriefly sends a request with a short deadline.
func askBriefly(c http.Client, url string) (answered bool) {
	c.Timeout = 200 * time.Millisecond
	res, err := c.Get(url)
	if err == nil {
		res.Body.Close()
	}
	return err == nil
}

func TestABackendWhosePacketsAreDroppedIsAvoidedUntilItReturns(t *testing.T) {
	for name, annotations := range map[string]map[string]string{
		"gRPC": {"backend-protocol": "GRPC"}, "HTTP/1.1 with a hash": {"upstream-hash-by": "$request_id"},
	} {
		t.Run(name, func(t *testing.T) {
			var report atomic.Pointer[model.BackendFailure]
			l, w := listenLossy(t), start(t, func(c *Config) {
				c.Timeouts.Connect, c.Timeouts.BackendIO = shortTimeout, time.Hour
				c.OnBackendFailure = func(f model.BackendFailure) { report.Store(&f) }
			})
			w.change(w.serve("x", naming(t, l, "lossy"), naming(t, listenTCP(t), "other")),
				func(i *model.Ingress) { *i.EditPolicy() = annotated(t, annotations) })
			client := w.client(true, nil)
			ask := func() string { return do(t, client, http.MethodGet, "https://x/", nil) }
			poll.Until(t, "a first response", func() bool { return ask() == "200 lossy" })
			l.drop(true)
			poll.Until(t, "a report", func() bool { askBriefly(*client, "https://x/"); return report.Load() != nil })
			if f := report.Load(); f.Backend.String() != l.Addr().String() || f.Route.Name != "i-x" ||
				!strings.Contains(f.Text, "Service default/x is avoided") {
				t.Errorf("the report is %+v", f)
			}
			retries := w.metric("retries_total i-x default")
			for range 50 {
				begins(t, "while it is gone", ask(), "200 other")
			}
			if n := w.metric("retries_total i-x default") - retries; n > 0 {
				t.Errorf("%d requests have tried it", n)
			}
			l.drop(false)
			poll.Until(t, "its return", func() bool { return ask() == "200 lossy" })
		})
	}
}

// A firewall that has lost its state drops only the connections that exist.
func TestAStalledConnectionGetsNoNewRequests(t *testing.T) {
	l, w := listenLossy(t), start(t, func(c *Config) { c.Timeouts.BackendIO, c.Timeouts.TCPAck = time.Hour, time.Hour })
	w.serveGRPC(naming(t, l, "a"))
	client := w.client(true, nil)
	begins(t, "before", do(t, client, http.MethodGet, "https://x/", nil), "200 a")
	l.drop(true)
	dropAt(l.Listener.(syscall.Conn), false)
	for range 25 { // the last begins after five seconds at least
		if askBriefly(*client, "https://x/") {
			break
		}
	}
	begins(t, "afterwards", do(t, client, http.MethodGet, "https://x/", nil), "200 a")
}

func TestShortDeadlinesDoNotEjectAHealthyBackend(t *testing.T) {
	var probed atomic.Bool
	l := listenLossy(t)
	w := start(t, func(c *Config) {
		c.OnBackendFailure = func(f model.BackendFailure) { t.Error(f.Text) }
		c.Dial = func(ctx context.Context, network, address string) (net.Conn, error) {
			conn, err := new(net.Dialer).DialContext(ctx, network, address)
			if err != nil {
				return nil, err
			}
			return connlimit.WithCloseHook(conn.(connlimit.Socket), func() { probed.Store(true) }), nil // HTTP/2 keeps its own
		}
	})
	w.serveGRPC(naming(t, l, "slow"))
	client := w.client(true, nil)
	poll.Until(t, "a probe", func() bool { askBriefly(*client, "https://x/slow"); return probed.Load() })
	w.edit(func(e *model.Editor) {
		e.SetService(newService("x", l.Addr().String(), naming(t, listenTCP(t), "other")))
	})
	for range 60 {
		if do(t, client, http.MethodGet, "https://x/", nil) == "200 slow" {
			return
		}
	}
	t.Error("the backend gets no requests")
}
