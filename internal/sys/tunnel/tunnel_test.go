package tunnel

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"strings"
	"syscall"
	"testing"
	"time"

	"minato/internal/sys/portforward"
)

// backend is a Services whose every port leads to one address.
type backend struct{ at net.Addr }

func (backend) Ports(Target) ([]Port, error) { return nil, nil }
func (b backend) Dial(ctx context.Context, t Target) (net.Conn, error) {
	return new(net.Dialer).DialContext(ctx, t.Protocol, b.at.String())
}

func clientOf(t *testing.T, h http.Handler) Client {
	api := httptest.NewTLSServer(h)
	t.Cleanup(api.Close)
	at, _ := url.Parse(api.URL)
	return Client{at, api.Client().Transport}
}

func connectTo(t *testing.T, at net.Addr) Client {
	s, mux := &Server{Services: backend{at}}, http.NewServeMux()
	mux.HandleFunc("POST /api/v1/namespaces/{ns}/services/web/connect", func(w http.ResponseWriter, r *http.Request) {
		if err := s.Serve(t.Context(), w, r, r.PathValue("ns"), "web"); err != nil {
			http.Error(w, fmt.Sprintf(`{"message": %q}`, err), http.StatusServiceUnavailable)
		}
	})
	return clientOf(t, mux)
}

func tcpBackend(t *testing.T, serve func(*net.TCPConn)) net.Addr {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { l.Close() })
	go func() {
		for c, err := l.Accept(); err == nil; c, err = l.Accept() {
			go func() {
				defer c.Close()
				serve(c.(*net.TCPConn))
			}()
		}
	}()
	return l.Addr()
}

func web(namespace, protocol string) Target {
	return Target{Namespace: namespace, Service: "web", Port: 80, Protocol: protocol}
}

func dial(t *testing.T, c Client, to Target) net.Conn {
	t.Helper()
	conn, err := c.Dial(t.Context(), to)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { conn.Close() })
	_ = conn.SetDeadline(time.Now().Add(time.Minute))
	return conn
}

func TestABackendAnswersAfterTheClientHasFinished(t *testing.T) {
	conn := dial(t, connectTo(t, tcpBackend(t, func(c *net.TCPConn) {
		all, _ := io.ReadAll(c)
		_, _ = c.Write(all)
	})), web("a", "tcp"))
	sent := bytes.Repeat([]byte("0123456789"), 1<<20)
	if _, err := conn.Write(sent); err != nil {
		t.Fatal(err)
	}
	_ = conn.(portforward.Stream).CloseWrite()
	if got, err := io.ReadAll(conn); err != nil || !bytes.Equal(got, sent) {
		t.Errorf("got %d of %d bytes, and %v", len(got), len(sent), err)
	}
}

func TestAClientSendsAfterTheBackendHasFinished(t *testing.T) {
	received := make(chan []byte, 1)
	conn := dial(t, connectTo(t, tcpBackend(t, func(c *net.TCPConn) {
		_ = c.CloseWrite()
		all, _ := io.ReadAll(c)
		received <- all
	})), web("a", "tcp"))
	if _, err := io.ReadAll(conn); err != nil {
		t.Fatal(err)
	}
	fmt.Fprint(conn, "late")
	conn.Close()
	if got := <-received; string(got) != "late" {
		t.Errorf("the backend got %q", got)
	}
}

func TestAResetOfTheBackendIsNoOrderlyEnd(t *testing.T) {
	conn := dial(t, connectTo(t, tcpBackend(t, func(c *net.TCPConn) {
		_, _ = c.Read(make([]byte, 1))
		_ = c.SetLinger(0)
	})), web("a", "tcp"))
	fmt.Fprint(conn, "x")
	if _, err := io.ReadAll(conn); !errors.Is(err, syscall.ECONNRESET) {
		t.Errorf("got %v", err)
	}
}

func TestDatagramsKeepTheirBoundsAlsoAfterATimeout(t *testing.T) {
	echo, err := net.ListenPacket("udp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer echo.Close()
	conn := dial(t, connectTo(t, echo.LocalAddr()), web("a", "udp"))
	buf := make([]byte, portforward.MaxDatagramSize)
	_ = conn.SetReadDeadline(time.Unix(1, 0))
	if _, err := conn.Read(buf); !errors.Is(err, os.ErrDeadlineExceeded) {
		t.Fatal(err)
	}
	_ = errors.Join(conn.SetReadDeadline(time.Now().Add(time.Minute)), echo.SetDeadline(time.Now().Add(time.Minute)))
	sizes := []int{1, 0, 65507, 2}
	for _, size := range sizes {
		_, _ = conn.Write(buf[:size])
		n, from, err := echo.ReadFrom(buf)
		if err != nil {
			t.Fatal(err)
		}
		_, _ = echo.WriteTo(buf[:n], from)
	}
	for _, size := range sizes {
		if n, err := conn.Read(buf); n != size || err != nil {
			t.Errorf("got %d bytes and %v, want %d", n, err, size)
		}
	}
}

func TestANamespaceCannotUseUpTheConnections(t *testing.T) {
	c := connectTo(t, tcpBackend(t, func(c *net.TCPConn) { _, _ = io.ReadAll(c) }))
	for range maxConnectionsPerNamespace {
		dial(t, c, web("a", "tcp"))
	}
	if _, err := c.Dial(t.Context(), web("a", "tcp")); err == nil || err.Error() != ErrTooManyConnections.Error() {
		t.Errorf("beyond the limit: %v", err)
	}
	dial(t, c, web("b", "tcp"))
}

func TestTheClusterHasALimitAndAnEndMakesRoom(t *testing.T) {
	s := &Server{Services: backend{&net.UnixAddr{Name: "no address"}}}
	serve := func() error {
		r := httptest.NewRequest(http.MethodPost, "/?port=80&protocol=tcp", nil)
		r.Header.Set("Upgrade", upgradeProtocol)
		return s.Serve(t.Context(), httptest.NewRecorder(), r, "a", "web")
	}
	for i := range maxConnections - 1 {
		s.adjustConnCount(fmt.Sprint(i), 1)
	}
	for range 2 {
		if err := serve(); err == nil || errors.Is(err, ErrTooManyConnections) {
			t.Errorf("got %v, want the error of Dial", err)
		}
	}
	if s.adjustConnCount("b", 1); !errors.Is(serve(), ErrTooManyConnections) {
		t.Error("the limit does not hold")
	}
}

func TestOnlyTCPAndUDPAreDialed(t *testing.T) {
	c := connectTo(t, nil) // Dial would panic
	for _, protocol := range []string{"", "sctp", "unix", "tcp6"} {
		if _, err := c.Dial(t.Context(), web("a", protocol)); err == nil || err.Error() != ErrBadRequest.Error() {
			t.Errorf("%q: %v", protocol, err)
		}
	}
}

func TestAnotherClusterIsToldFromAMissingRight(t *testing.T) {
	for resource, want := range map[string]string{"services/proxy": "only `minato up`", Subresource: "no; ask for"} {
		c := clientOf(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if r.URL.Path != "/api/v1" {
				w.WriteHeader(http.StatusForbidden)
			}
			fmt.Fprintf(w, `{"message": "no", "resources": [{"name": %q}]}`, resource)
		}))
		if _, err := c.Ports(t.Context(), web("a", "")); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("with %s: %v", resource, err)
		}
	}
}
