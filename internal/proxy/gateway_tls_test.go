package proxy

import (
	"bufio"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"syscall"
	"testing"
	"time"

	"minato/internal/model"
)

func httpsListener(hostname string, secrets ...string) string {
	text := "protocol: HTTPS, tls: {certificateRefs: [{name: " + strings.Join(secrets, "}, {name: ") + "}]}"
	if hostname != "" {
		text += ", hostname: '" + hostname + "'"
	}
	return text
}

// dialTLS connects with a server name, and with the client's certificate unless that is nil.
func (s *site) dialTLS(t *testing.T, name string, own *model.Certificate, sessions tls.ClientSessionCache) *tls.Conn {
	return tls.Client(connect(t, s.secure), &tls.Config{ServerName: name, InsecureSkipVerify: true,
		ClientSessionCache: sessions,
		GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
			if own == nil {
				return new(tls.Certificate), nil
			}
			return new(keyPair(own)), nil
		}})
}

// refused reports whether a handshake has ended without an alert.
func refused(err error) bool { return errors.Is(err, io.EOF) || errors.Is(err, syscall.ECONNRESET) }

func TestListenersShareAPortWithTLS(t *testing.T) {
	a, _ := newCertificate(t, "a.web.test")
	b, _ := newCertificate(t, "b.web.test")
	passed, _ := tlsBackend(t, "passed")
	s, target := startSite(t, nil), freeTarget(t)
	s.open(target, secretOf(t, "a", a), secretOf(t, "b", b),
		gatewayAt("g", 443, target, httpsListener("*.web.test", "a", "b"), httpsListener("own.web.test", "a"),
			"protocol: TLS, hostname: '*.pass.test', tls: {mode: Passthrough}",
			"protocol: TLS, hostname: end.test, tls: {mode: Terminate, certificateRefs: [{name: b}]}"),
		routeTo("g", "HTTPRoute", "web", to("web")), serviceAt("web", saying(t, "web")),
		routeTo("g", "TLSRoute", "pass", "{backendRefs: [{name: missing, port: 80, weight: 0}, {name: pass, port: 80}]}",
			"'*.in.pass.test'"), serviceAt("pass", passed),
		routeTo("g", "TLSRoute", "invalid", to("missing"), "invalid.pass.test"),
		routeTo("g", "TLSRoute", "end", to("end"), "end.test"),
		serviceAt("end", streams(t, func(c net.Conn) { io.WriteString(c, "plain\n") })))

	for _, name := range []string{"a.web.test", "b.web.test"} {
		c := s.dialTLS(t, name, nil, nil)
		for host, want := range map[string]string{name: "200 web", "x.y.web.test": "200 web", "own.web.test": "421",
			"end.test": "421", "no-route.pass.test": "421", "unknown.test": "404"} {
			begins(t, name+" for "+host, askOver(c, host), want)
		}
		begins(t, "certificate", c.ConnectionState().PeerCertificates[0].DNSNames[0], name)
	}
	for name, want := range map[string]string{"x.y.in.pass.test": "passed x.y.in.pass.test a.web.test",
		"end.test": "plain"} {
		got, _ := bufio.NewReader(s.dialTLS(t, name, a, nil)).ReadString('\n')
		begins(t, name, got, want)
	}
	for _, name := range []string{"", "unknown.test", "no-route.pass.test", "invalid.pass.test"} {
		if err := s.dialTLS(t, name, nil, nil).Handshake(); !refused(err) {
			t.Errorf("%q: %v", name, err)
		}
	}
}

func TestListenersValidateClients(t *testing.T) {
	server, _ := newCertificate(t, "x")
	first, _ := newCertificate(t, "first")
	second, _ := newCertificate(t, "second")
	s, target := startSite(t, nil), freeTarget(t)
	fixed := secretOf(t, "x", server) + routeTo("g", "HTTPRoute", "r", to("a")) + serviceAt("a", saying(t, "a"))
	validating := func(mode string, cas ...*model.Certificate) {
		s.open(target, fixed, trusting(cas...),
			gatewayWith("frontend: {default: {validation: {mode: "+mode+", "+caRefs+"}}}",
				"g", 443, target, httpsListener("", "x")))
	}
	sessions := tls.NewLRUClientSessionCache(1)
	s.open(target, fixed, gatewayAt("g", 443, target, httpsListener("", "x")))
	anonymous := s.dialTLS(t, "x", nil, sessions)
	begins(t, "without validation", askOver(anonymous, "x"), "200")

	validating("AllowValidOnly", first)
	begins(t, "an older connection", askOver(anonymous, "x"), "421")
	begins(t, "an older session", askOver(s.dialTLS(t, "x", nil, sessions), "x"), "closed")
	begins(t, "another CA", askOver(s.dialTLS(t, "x", second, nil), "x"), "closed")
	kept := s.dialTLS(t, "x", first, sessions)
	begins(t, "valid", askOver(kept, "x"), "200")

	validating("AllowValidOnly", second, first)
	begins(t, "with one more CA", askOver(kept, "x"), "200")

	validating("AllowValidOnly", second)
	begins(t, "a connection of the removed CA", askOver(kept, "x"), "421")
	begins(t, "a session of the removed CA", askOver(s.dialTLS(t, "x", first, sessions), "x"), "closed")

	validating("AllowInsecureFallback", second)
	for _, own := range []*model.Certificate{nil, first, second} {
		begins(t, "with the fallback", askOver(s.dialTLS(t, "x", own, nil), "x"), "200")
	}
}

func TestBackendsAreVerified(t *testing.T) {
	own, _ := newCertificate(t, "backend.test")
	stranger, _ := newCertificate(t, "backend.test")
	client, _ := newCertificate(t, "gateway")
	server := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		fmt.Fprint(w, r.TLS.ServerName, r.TLS.PeerCertificates[0].DNSNames)
	}))
	server.TLS = &tls.Config{Certificates: []tls.Certificate{keyPair(own)}, ClientAuth: tls.RequireAnyClientCert}
	server.Config.ErrorLog = slog.NewLogLogger(slog.DiscardHandler, slog.LevelInfo)
	server.StartTLS()
	defer server.Close()
	s, target := startSite(t, nil), freeTarget(t)
	fixed := gatewayWith("backend: {clientCertificateRef: {name: client}}", "g", 80, target, plainListener) +
		secretOf(t, "client", client) + routeTo("g", "HTTPRoute", "r", to("a")) +
		serviceAt("a", server.Listener.Addr().String())
	for _, c := range []struct {
		ca          *model.Certificate
		names, want string
	}{
		{own, "hostname: backend.test", "200 backend.test[gateway]"},
		{stranger, "hostname: backend.test", "502"},
		{own, "hostname: other.test", "502"},
		{own, "hostname: other.test, subjectAltNames: [{type: Hostname, hostname: backend.test}]", "200 other.test"},
		{own, "hostname: backend.test, subjectAltNames: [{type: URI, uri: 'spiffe://a/b'}]", "502"},
	} {
		s.open(target, fixed, trusting(c.ca), object("BackendTLSPolicy", "p",
			`targetRefs: [{group: "", kind: Service, name: a}], validation: {`+caRefs+", "+c.names+"}"))
		begins(t, c.names, s.get("http://x/"), c.want)
	}
}

func TestOpenConnectionsOutliveTheOnlyCertificate(t *testing.T) {
	cert, _ := newCertificate(t, "x")
	s, target := startSite(t, func(c *Config) { c.GracePeriod = time.Nanosecond }), freeTarget(t)
	rest := gatewayAt("g", 443, target, httpsListener("", "cert")) + routeTo("g", "HTTPRoute", "r", to("a")) +
		serviceAt("a", echoUpgrade(t))
	s.open(target, rest, secretOf(t, "cert", cert))
	c := s.dialTLS(t, "x", nil, nil)
	echoed, other := upgrade(t, c), freeTarget(t)
	s.apply(rest, gatewayAt("other", 80, other, plainListener))
	s.await(other, true) // the sockets have followed the change
	if err := s.dialTLS(t, "x", nil, nil).Handshake(); !refused(err) {
		t.Errorf("a new connection without a certificate: %v", err)
	}
	s.open(target, rest, secretOf(t, "cert", cert))
	io.WriteString(c, "still here\n")
	if got, err := echoed.ReadString('\n'); !strings.Contains(strings.ToLower(got), "still here") {
		t.Errorf("the WebSocket gives %q: %v", got, err)
	}
}
