//go:build linux

package nginx

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"crypto/tls"
	"flag"
	"fmt"
	"io"
	"log"
	"maps"
	"net"
	"net/http"
	"strings"
	"sync"
	"testing"
	"time"

	"minato/internal/model"
	"minato/internal/proxy"
	"minato/internal/sys/netns"
)

var show = flag.Bool("show", false, "print all outcomes, and the findings and the log of minato")

const (
	proxyAddr   = "172.30.0.11"
	clientAddr  = "203.0.113.7"
	machineAddr = "192.0.2.9" // a backend outside of the cluster, at port 8080
)

// side is ingress-nginx or minato, with backends that speak HTTP/1.1, HTTP/2 without TLS, and HTTPS.
type side struct {
	ns       netns.NS
	decoders map[string]func(io.Reader) io.Reader

	addr      string // of the proxy
	proxy     *proxy.Server
	snapshot  *model.Snapshot
	accessLog lockedBuffer // of minato

	mu       sync.Mutex // guards the fields below, which are about the current request
	answers  answers
	received outcome
}

// answers are by the name of a Service. Other Services answer 200 with their name.
type answers map[string]answer

// answer is the response of a backend.
type answer struct {
	status  int      // 0: 200
	header  []string // "Name: value"; Content-Type is text/plain unless it is given
	body    string
	chunked bool
	raw     string        // instead of the above: bytes after which the connection is closed
	delay   time.Duration // before the response
	then    *answer       // for the following requests to this Service
}

func newSide(t *testing.T, ns netns.NS, addr string, c installation, objects cluster) *side {
	s := &side{ns: ns, addr: addr, decoders: c.decoders, received: outcome{}}
	services := map[int]string{8080: machineAddr}
	for n, service := range objects.pods {
		if service != refusingService {
			services[firstPodPort+n] = service
		}
	}
	secure := c.backendTLS
	if secure == nil {
		secure = &tls.Config{Certificates: []tls.Certificate{*serverKeys().pair()}, ClientAuth: tls.RequestClientCert}
	}
	backends := &http.Server{Protocols: new(http.Protocols), ErrorLog: log.New(io.Discard, "", 0),
		ConnContext: func(ctx context.Context, c net.Conn) context.Context { return context.WithValue(ctx, connKey{}, c) },
		Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			conn := r.Context().Value(connKey{}).(*eitherConn)
			s.record(services[conn.LocalAddr().(*net.TCPAddr).Port], conn, r).write(w, r)
		})}
	backends.Protocols.SetHTTP1(true)
	backends.Protocols.SetUnencryptedHTTP2(true)
	for port := range services {
		l, err := ns.Listen(t.Context(), "tcp4", fmt.Sprint(map[int]string{8080: machineAddr}[port], ":", port))
		check(t, err)
		go backends.Serve(eitherListener{l, secure}) // until it is closed
	}
	t.Cleanup(func() { backends.Close() })
	return s
}

// record adds a request to the outcome, and returns the answer to it.
func (s *side) record(service string, conn *eitherConn, r *http.Request) answer {
	body, _ := io.ReadAll(r.Body)
	s.mu.Lock()
	defer s.mu.Unlock()
	a, scripted := s.answers[service]
	if !scripted {
		a.body = service
	}
	name := service
	for n := 2; s.received[name+" request"] != ""; n++ {
		if name = fmt.Sprint(service, "#", n); a.then != nil {
			a = *a.then
		}
	}
	s.received[name+" request"] = r.Method + " " + r.RequestURI + " " + r.Proto
	header := r.Header.Clone()
	header["Host"], header["Transfer-Encoding"] = []string{r.Host}, r.TransferEncoding
	s.received.addHeader(name+" header ", header)
	if len(body) > 0 {
		s.received[name+" body"] = string(body)
	}
	if c, secure := conn.stream.(*tls.Conn); secure {
		state := c.ConnectionState()
		s.received[name+" tls"] = "name=" + state.ServerName
		if len(state.PeerCertificates) > 0 {
			s.received[name+" tls"] += " client=" + state.PeerCertificates[0].Subject.CommonName
		}
	}
	return a
}

func (a answer) write(w http.ResponseWriter, r *http.Request) {
	select {
	case <-time.After(a.delay):
	case <-r.Context().Done():
	}
	if a.raw != "" {
		if conn, _, err := http.NewResponseController(w).Hijack(); err == nil {
			io.WriteString(conn, a.raw)
			conn.Close()
		}
		return
	}
	w.Header().Set("Content-Type", "text/plain")
	if !a.chunked {
		w.Header().Set("Content-Length", fmt.Sprint(len(a.body)))
	}
	maps.Copy(w.Header(), parseHeader(a.header))
	if w.WriteHeader(cmp.Or(a.status, http.StatusOK)); a.chunked {
		http.NewResponseController(w).Flush()
	}
	io.WriteString(w, a.body)
}

func parseHeader(lines []string) http.Header {
	header := http.Header{}
	for _, line := range lines {
		name, value, _ := strings.Cut(line, ":")
		header.Add(name, strings.TrimSpace(value))
	}
	return header
}

type connKey struct{}

// eitherListener accepts connections with and without TLS.
type eitherListener struct {
	net.Listener
	secure *tls.Config
}

func (l eitherListener) Accept() (net.Conn, error) {
	conn, err := l.Listener.Accept()
	return &eitherConn{Conn: conn, secure: l.secure}, err
}

// eitherConn decides by the first byte whether it terminates TLS.
type eitherConn struct {
	net.Conn
	secure *tls.Config
	once   sync.Once
	stream net.Conn
}

func (c *eitherConn) open() net.Conn {
	c.once.Do(func() {
		const handshake = 22
		reader := bufio.NewReader(c.Conn)
		c.stream = peekedConn{c.Conn, reader}
		if first, _ := reader.Peek(1); bytes.Equal(first, []byte{handshake}) {
			c.stream = tls.Server(c.stream, c.secure)
		}
	})
	return c.stream
}

func (c *eitherConn) Read(p []byte) (int, error)  { return c.open().Read(p) }
func (c *eitherConn) Write(p []byte) (int, error) { return c.open().Write(p) }

type peekedConn struct {
	net.Conn
	reader *bufio.Reader
}

func (c peekedConn) Read(p []byte) (int, error) { return c.reader.Read(p) }

type lockedBuffer struct {
	mu   sync.Mutex
	text strings.Builder
}

func (b *lockedBuffer) Write(p []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.text.Write(p)
}

func (b *lockedBuffer) String() string {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.text.String()
}

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
