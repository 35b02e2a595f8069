package proxy

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/netip"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/quic-go/quic-go"
	"github.com/quic-go/quic-go/http3"

	"minato/internal/model"
	"minato/internal/sys/connlimit"
	"minato/internal/sys/netns"
	"minato/test/kit/poll"
)

const withHTTP3 = "use-http3: 'true'"

// awaitUDP waits until the server has a UDP port, or has given it up.
func awaitUDP(t *testing.T, addr string, want bool) {
	t.Helper()
	poll.Until(t, fmt.Sprintf("UDP at %s: %t", addr, want), func() bool {
		listens, err := netns.NS{}.IsListening(netip.MustParseAddrPort(addr), syscall.IPPROTO_UDP)
		return err == nil && listens == want
	})
}

// dialQUIC makes one connection, with the client's certificate unless that is nil.
func dialQUIC(t *testing.T, addr, name string, own *model.Certificate, sessions tls.ClientSessionCache) (*quic.Conn,
	error) {
	config := &tls.Config{ServerName: name, InsecureSkipVerify: true, NextProtos: []string{http3.NextProtoH3},
		ClientSessionCache: sessions}
	if own != nil {
		config.Certificates = []tls.Certificate{keyPair(own)}
	}
	ctx, cancel := context.WithTimeout(t.Context(), wait)
	defer cancel()
	c, err := quic.DialAddrEarly(ctx, addr, config, &quic.Config{HandshakeIdleTimeout: wait, MaxIdleTimeout: wait})
	if err == nil {
		t.Cleanup(func() { c.CloseWithError(0, "") })
	}
	return c, err
}

// overQUIC returns a client that uses only one connection.
func overQUIC(c *quic.Conn) *http.Client {
	return &http.Client{Transport: (&http3.Transport{DisableCompression: true}).NewClientConn(c), Timeout: wait}
}

func mustDialQUIC(t *testing.T, addr string) *quic.Conn {
	t.Helper()
	awaitUDP(t, addr, true)
	c, err := dialQUIC(t, addr, "a.test", nil, nil)
	if err != nil {
		t.Fatal(err)
	}
	return c
}

// tryQUIC returns the status and the body for a request over a new connection, or "refused".
func tryQUIC(t *testing.T, addr, name string, own *model.Certificate) string {
	c, err := dialQUIC(t, addr, name, own, nil)
	if err != nil {
		return "refused"
	}
	res, err := overQUIC(c).Get("https://" + name)
	if err != nil {
		return "refused"
	}
	defer res.Body.Close()
	body, _ := io.ReadAll(res.Body)
	return fmt.Sprintf("%d %s", res.StatusCode, body)
}

func (s *site) altSvc(t *testing.T, url string) string {
	res, err := s.client(true, nil).Get(url)
	if err != nil {
		t.Fatal(err)
	}
	res.Body.Close()
	return res.Header.Get("Alt-Svc")
}

func TestHTTP3IsOfferedOnlyOnRequest(t *testing.T) {
	s, target, web := startSite(t, nil), freeTarget(t), saying(t, "web")
	shared, gateway := s.secure, secureSite(t, target, web)
	for addr, with := range map[string]func(string) string{
		at(target): func(data string) string { return withParameters(gateway, data) },
		shared:     func(data string) string { return classSite(t, web, data) },
	} {
		s.secure = addr
		s.apply(with(withHTTP3))
		c := mustDialQUIC(t, addr)
		begins(t, "over HTTP/3", do(t, overQUIC(c), http.MethodGet, "https://a.test/", nil), "200 web")
		if got := s.altSvc(t, "https://a.test/"); got != `h3=":443"; ma=3600` {
			t.Errorf("Alt-Svc is %q", got)
		}
		s.apply(with(""))
		awaitFarewell(t, c)
		awaitUDP(t, addr, false)
		if got := s.altSvc(t, "https://a.test/"); got != "" {
			t.Errorf("without the key, Alt-Svc is %q", got)
		}
	}
}

func TestHTTP3PassesTheSameFilters(t *testing.T) {
	log := make(lines, 10)
	s, target := startSite(t, func(c *Config) { c.AccessLog, c.AccessLogWriter = "json", log }), freeTarget(t)
	s.open(target, withParameters(secureSite(t, target, backend(t, func(w http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		fmt.Fprintln(w, r.Method, r.URL.Path, r.Header.Get("X-Forwarded-For"), r.ContentLength, len(body))
	})), withHTTP3))
	c, large := overQUIC(mustDialQUIC(t, s.secure)), strings.Repeat("x", 3<<20)
	for _, r := range []struct {
		method, path string
		body         io.Reader
		want         string
	}{
		{"GET", "/a/../b", nil, "200 GET /b 127.0.0.1 0 0"},
		{"POST", "/", strings.NewReader(large), "200 POST / 127.0.0.1 3145728 3145728"},
		{"PUT", "/", io.MultiReader(strings.NewReader("abc")), "200 PUT / 127.0.0.1 -1 3"},
		{"GET", "/..%5Cb", nil, "400"},
	} {
		begins(t, r.method+" "+r.path, do(t, c, r.method, "https://a.test"+r.path, r.body), r.want)
		if line := <-log; !strings.Contains(line, `"protocol":"HTTP/3.0"`) {
			t.Errorf("the log has %s", line)
		}
	}
}

func TestHTTP3ReachesOnlyTheRoutesOfItsGateway(t *testing.T) {
	s := startSite(t, nil)
	held, own := takeTarget(t)
	other := freeTarget(t)
	held.Close()
	cert, _ := newCertificate(t, "a.test", "b.test")
	passed, _ := tlsBackend(t, "passed")
	gateway := func(target uint16, host string) string {
		return secretOf(t, "a", cert) + routeTo("g", "HTTPRoute", "r", to("web"), host) + serviceAt("web", saying(t, host)) +
			routeTo("g", "TLSRoute", "t", to("pass"), "pass.test", "end.test") + serviceAt("pass", passed) +
			withParameters(gatewayAt("g", 443, target, httpsListener("", "a"),
				"protocol: TLS, hostname: pass.test, tls: {mode: Passthrough}",
				"protocol: TLS, hostname: end.test, tls: {mode: Terminate, certificateRefs: [{name: a}]}"), withHTTP3)
	}
	s.open(own, gateway(own, "a.test"), inNamespace("b", gateway(other, "b.test")))
	awaitUDP(t, at(own), true)
	awaitUDP(t, at(other), true)
	begins(t, "at the other Gateway", tryQUIC(t, at(other), "b.test", nil), "200 b.test")
	for name, want := range map[string]string{"a.test": "200 a.test", "b.test": "404", "pass.test": "refused",
		"end.test": "refused"} {
		begins(t, name, tryQUIC(t, at(own), name, nil), want)
	}
}

func TestHTTP3AsksForClientCertificates(t *testing.T) {
	s, target := startSite(t, nil), freeTarget(t)
	good, _ := newCertificate(t, "a.test")
	bad, _ := newCertificate(t, "a.test")
	s.open(target, secretOf(t, "a", good), trusting(good), routeTo("g", "HTTPRoute", "r", to("web")),
		serviceAt("web", saying(t, "web")), withParameters(gatewayWith("frontend: {default: {validation: {"+caRefs+"}}}",
			"g", 443, target, httpsListener("", "a")), withHTTP3))
	awaitUDP(t, s.secure, true)
	for own, want := range map[*model.Certificate]string{good: "200 web", bad: "refused", nil: "refused"} {
		begins(t, "the answer", tryQUIC(t, s.secure, "a.test", own), want)
	}
}

func TestHTTP3ResumesSessionsWithoutEarlyData(t *testing.T) {
	s, target, sessions := startSite(t, nil), freeTarget(t), tls.NewLRUClientSessionCache(1)
	s.open(target, withParameters(secureSite(t, target, saying(t, "web")), withHTTP3))
	awaitUDP(t, s.secure, true)
	poll.Until(t, "a resumed session", func() bool {
		c, err := dialQUIC(t, s.secure, "a.test", nil, sessions)
		if err != nil {
			t.Fatal(err)
		}
		begins(t, "the answer", do(t, overQUIC(c), http.MethodGet, "https://a.test/", nil), "200 web")
		if c.ConnectionState().Used0RTT {
			t.Fatal("the server has accepted early data")
		}
		return c.ConnectionState().TLS.DidResume
	})
}

func TestHTTP3CountsForTheLimitOfConnections(t *testing.T) {
	limits := connlimit.NewWithCapacity(1<<10, 1<<30, slog.New(slog.DiscardHandler))
	s, target := startSite(t, func(c *Config) { c.Budget = limits.Budget }), freeTarget(t)
	s.open(target, withParameters(secureSite(t, target, saying(t, "web")), withHTTP3))
	idle := mustDialQUIC(t, s.secure)
	begins(t, "before", do(t, overQUIC(idle), http.MethodGet, "https://a.test/", nil), "200 web")
	var others []*connlimit.QUICSlot
	poll.Until(t, "the idle connection makes room", func() bool {
		for {
			from := netip.AddrFrom4([4]byte{192, 0, 2, byte(len(others))})
			slot := limits.Budget.AdmitQUIC(from, func() {})
			if slot == nil {
				return idle.Context().Err() != nil
			}

			slot.FinishHandshake(time.Now())
			slot.BeginRequest()
			others = append(others, slot)
		}
	})
	begins(t, "at the limit", tryQUIC(t, s.secure, "a.test", nil), "refused")
	for _, slot := range others[:4] { // a late packet of the refused client may begin a handshake, and take one
		slot.Release()
	}
	begins(t, "below it", tryQUIC(t, s.secure, "a.test", nil), "200 web")
}

func TestAStoppingProxyFinishesItsRequestsOverHTTP3(t *testing.T) {
	s, target := startSite(t, func(c *Config) { c.GracePeriod = wait }), freeTarget(t)
	proceed, large := make(chan struct{}), strings.Repeat("x", 1<<20)
	s.open(target, withParameters(secureSite(t, target, backend(t, func(w http.ResponseWriter, _ *http.Request) {
		w.(http.Flusher).Flush()
		<-proceed
		io.WriteString(w, large)
	})), withHTTP3))
	client := overQUIC(mustDialQUIC(t, s.secure))
	res, err := client.Get("https://a.test/")
	if err != nil {
		t.Fatal(err)
	}
	go s.stop()
	poll.Until(t, "new clients are refused", func() bool {
		_, err := dialQUIC(t, s.secure, "a.test", nil, nil)
		refusal, _ := errors.AsType[*quic.TransportError](err)
		return refusal != nil && refusal.ErrorCode == quic.ConnectionRefused
	})
	if _, err := client.Get("https://a.test/"); !rejected(err) {
		t.Errorf("a further request gets %v", err)
	}
	close(proceed)
	if body, err := io.ReadAll(res.Body); string(body) != large {
		t.Errorf("got %d bytes, %v", len(body), err)
	}
	res.Body.Close()
}

func TestATakenUDPPortIsReportedAndNotOffered(t *testing.T) {
	s, target := startSite(t, nil), freeTarget(t)
	taken, err := net.ListenPacket("udp", at(target))
	if err != nil {
		t.Fatal(err)
	}
	defer taken.Close()
	s.open(target, withParameters(secureSite(t, target, saying(t, "web")), withHTTP3))
	poll.Until(t, "the problem", func() bool { return strings.Contains(s.Problem(), "HTTP/3 is not served") })
	if got := s.altSvc(t, "https://a.test/"); got != "" {
		t.Errorf("Alt-Svc is %q", got)
	}
	taken.Close()
	poll.Until(t, "the offer", func() bool { return s.altSvc(t, "https://a.test/") != "" && s.Problem() == "" })
}
