package proxy

import (
	"bufio"
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"strings"
	"testing"
	"time"

	"minato/internal/model"
	"minato/internal/route"
	"minato/test/kit/poll"
)

func passing(i *model.Ingress) { i.Passthrough = true }

func keyPair(c *model.Certificate) tls.Certificate {
	return tls.Certificate{Certificate: c.Chain, PrivateKey: c.Key.Reveal()}
}

// tlsBackend ends TLS for x with its own certificate. It says its name, the server name (SNI) and the name in the
// client's certificate, and then sends back each line.
func tlsBackend(t *testing.T, name string) (addr string, trust *x509.CertPool) {
	t.Helper()
	certificate, trust := newCertificate(t, "x")
	config := &tls.Config{Certificates: []tls.Certificate{keyPair(certificate)}, ClientAuth: tls.RequireAnyClientCert}
	return streams(t, func(c net.Conn) {
		secure := tls.Server(c, config)
		defer secure.Close()
		if secure.Handshake() != nil {
			return
		}
		state := secure.ConnectionState()
		fmt.Fprintf(secure, "%s %s %s\n", name, state.ServerName, state.PeerCertificates[0].DNSNames[0])
		for r := bufio.NewReader(secure); ; {
			line, err := r.ReadString('\n')
			if err != nil || line == "end\n" {
				return
			}
			io.WriteString(secure, "echo "+line)
		}
	}), trust
}

// tlsClient is a connection to x through the proxy.
type tlsClient struct {
	*tls.Conn
	t *testing.T
	r *bufio.Reader
}

// dialX connects with a certificate for "me". It sends the prefix before the handshake.
func (w *world) dialX(t *testing.T, trust *x509.CertPool, prefix string) tlsClient {
	t.Helper()
	raw, err := net.Dial("tcp", w.secure)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { raw.Close() })
	raw.SetDeadline(time.Now().Add(wait))
	io.WriteString(raw, prefix)
	me, _ := newCertificate(t, "me")
	c := tls.Client(raw, &tls.Config{ServerName: "x", RootCAs: trust, Certificates: []tls.Certificate{keyPair(me)}})
	return tlsClient{c, t, bufio.NewReader(c)}
}

// expect reads a line.
func (c tlsClient) expect(want string) {
	c.t.Helper()
	if got, err := c.r.ReadString('\n'); got != want+"\n" {
		c.t.Errorf("got %q (%v), want %q", got, err, want)
	}
}

func TestABackendEndsTLS(t *testing.T) {
	w := start(t, nil)
	at, trust := tlsBackend(t, "a")
	w.change(w.serve("x", nobody(t), at), passing)
	w.serve("y", saying(t, "y"))
	for range 8 { // until the first backend was tried
		c := w.dialX(t, trust, "")
		c.expect("a x me")
		io.WriteString(c, "hello\n")
		c.expect("echo hello")
		c.Close()
	}
	if got := w.get("https://y/"); got != "200 y" {
		t.Errorf("another host at the same port: %s", got)
	}
	poll.Until(t, "both ends to be closed", func() bool { return w.chain.Metrics.ActiveRequests() == 0 })
}

func TestConnectionsWithPassthroughOutliveTheirBackend(t *testing.T) {
	w := start(t, nil)
	a, trustA := tlsBackend(t, "a")
	b, trustB := tlsBackend(t, "b")
	w.change(w.serve("x", a), passing)
	old := w.dialX(t, trustA, "")
	old.expect("a x me")
	w.edit(func(e *model.Editor) { e.SetService(newService("x", b)) })
	w.dialX(t, trustB, "").expect("b x me")
	io.WriteString(old, "still\n")
	old.expect("echo still")
	w.edit(func(e *model.Editor) { e.SetService(newService("x")) })
	if err := w.dialX(t, trustB, "").Handshake(); err == nil {
		t.Error("a connection without a backend")
	}
}

func TestAConnectionWithPassthroughEndsWithItsRoute(t *testing.T) {
	w := start(t, func(c *Config) { c.Timeouts.BackendIO = 10 * wait })
	at, trust := tlsBackend(t, "a")
	w.serve("y", saying(t, "y")) // so that it goes on listening
	i := w.change(w.serve("x", at), passing)
	c := w.dialX(t, trust, "")
	c.expect("a x me")
	w.edit(func(e *model.Editor) { e.DeleteIngress(i.Name) })
	expectClosed(t, c.r)
}

func TestConnectionsWithPassthroughEndAWhileAfterTheServer(t *testing.T) {
	w := start(t, func(c *Config) { c.GracePeriod = 500 * time.Millisecond })
	at, trust := tlsBackend(t, "a")
	w.change(w.serve("x", at), passing)
	c := w.dialX(t, trust, "")
	c.expect("a x me")
	stopping := time.Now()
	w.stop()
	if took := time.Since(stopping); took < w.cfg.GracePeriod {
		t.Errorf("it had only %s", took)
	}
	if _, err := c.r.ReadByte(); err == nil {
		t.Error("the connection is still there")
	}
}

// TestAConnectionWithPassthroughEndsWithItsBackend: a client that never closes its side cannot keep it.
func TestAConnectionWithPassthroughEndsWithItsBackend(t *testing.T) {
	w := start(t, func(c *Config) { c.Timeouts.ClientIO, c.GracePeriod = 5*time.Second, time.Hour })
	at, trust := tlsBackend(t, "a")
	w.change(w.serve("x", at), passing)
	c := w.dialX(t, trust, "")
	c.expect("a x me")
	io.WriteString(c, "end\n")
	w.stop()
}

// TestARequestForAHostWithPassthroughNeedsItsOwnConnection: browsers use one connection for several hosts if its
// certificate is for all of them.
func TestARequestForAHostWithPassthroughNeedsItsOwnConnection(t *testing.T) {
	w := start(t, nil)
	i := w.serve("x", saying(t, "x"))
	w.serve("y", saying(t, "y"))
	eachProtocol(t, func(t *testing.T, http2 bool) {
		x, y := w.client(http2, nil), w.client(http2, nil)
		ask := func(c *http.Client, connection, host string) string {
			r, err := http.NewRequestWithContext(t.Context(), http.MethodGet, "https://"+connection+"/", nil)
			if err != nil {
				t.Fatal(err)
			}
			r.Host = host
			res, err := c.Do(r)
			if err != nil {
				t.Fatal(err)
			}
			defer res.Body.Close()
			io.Copy(io.Discard, res.Body)
			return fmt.Sprint(res.StatusCode, " close=", res.Close)
		}
		w.change(i, func(*model.Ingress) {})
		if got := ask(x, "x", "x") + ask(y, "y", "x"); got != strings.Repeat("200 close=false", 2) {
			t.Errorf("before: %s", got)
		}
		w.change(i, passing)
		if got := ask(y, "y", "x"); got != "421 close=false" {
			t.Errorf("on the connection of another host: %s", got)
		}
		if got := ask(y, "y", "y"); got != "200 close=false" {
			t.Errorf("the other host: %s", got)
		}
		if got := ask(x, "x", "x"); !strings.HasPrefix(got, "421") || !http2 && got != "421 close=true" {
			t.Errorf("on a connection that is older than the passthrough: %s", got)
		}
		if got := w.get("http://x/"); got != "200 x" {
			t.Errorf("without TLS: %s", got)
		}
	})
}

func TestAddressesAreCheckedBeforePassthrough(t *testing.T) {
	var lines bytes.Buffer
	w := start(t, func(c *Config) {
		c.ProxyProtocol = []netip.Prefix{netip.MustParsePrefix("127.0.0.0/8")}
		c.AccessLog, c.AccessLogWriter = route.LogCombined, &lines
	})
	at, trust := tlsBackend(t, "a")
	w.change(w.serve("x", at), func(i *model.Ingress) {
		i.Passthrough = true
		i.EditPolicy().Access = &model.AccessControl{Allow: []netip.Prefix{netip.MustParsePrefix("1.1.1.1/32")}}
	})
	welcome := w.dialX(t, trust, "PROXY TCP4 1.1.1.1 2.2.2.2 1000 443\r\n")
	welcome.expect("a x me")
	welcome.Close()
	poll.Until(t, "the connection to end", func() bool { return w.chain.Metrics.ActiveRequests() == 0 })
	if err := w.dialX(t, trust, "PROXY TCP4 3.3.3.3 2.2.2.2 1000 443\r\n").Handshake(); err == nil {
		t.Error("another address is let in")
	}
	poll.Until(t, "the connection to end", func() bool { return metrics(t, w.Server)["requests_total i-x default 4xx"] == 1 })
	w.stop()
	for _, want := range []string{`1.1.1.1 - - [`, `"- - TLS" 200 0 "-" "-"`, `3.3.3.3 - - [`, `"- - TLS" 403 0 "-" "-"`} {
		if !strings.Contains(lines.String(), want) {
			t.Errorf("the access log lacks %s:\n%s", want, &lines)
		}
	}
}
