package proxy

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/quic-go/quic-go"
	"github.com/quic-go/quic-go/http3"
	"github.com/quic-go/quic-go/quicvarint"

	"minato/internal/model"
	"minato/internal/sys/connlimit"
	"minato/test/kit/poll"
)

// rejected reports whether a client was told that it may send its request again.
func rejected(err error) bool {
	if s, ok := errors.AsType[*quic.StreamError](err); ok {
		return s.ErrorCode == quic.StreamErrorCode(http3.ErrCodeRequestRejected)
	}
	h, ok := errors.AsType[*http3.Error](err)
	return ok && h.ErrorCode == http3.ErrCodeRequestRejected
}

// beginHead opens a stream, and sends only the start of a HEADERS frame.
func beginHead(t *testing.T, c *quic.Conn) *quic.Stream {
	s, err := c.OpenStream()
	if err == nil {
		_, err = s.Write(quicvarint.Append([]byte{1}, 30<<10))
	}
	if err != nil {
		t.Fatal(err)
	}
	return s
}

func TestUnfinishedHeadsOfHTTP3UseUpOnlyTheShareOfTheirClient(t *testing.T) {
	limits := connlimit.NewWithCapacity(1<<10, 16<<20, slog.New(slog.DiscardHandler))
	s := startSite(t, func(c *Config) { c.Budget = limits.Budget })
	s.apply(classSite(t, saying(t, "web"), withHTTP3))
	greedy := mustDialQUIC(t, s.secure)
	var last *quic.Stream
	for range 100 {
		last = beginHead(t, greedy)
	}
	if _, err := last.Read(make([]byte, 1)); !rejected(err) {
		t.Fatalf("the last stream gets %v", err)
	}
	other, err := dialQUICFrom(t, "127.0.1.7", s.secure)
	if err != nil {
		t.Fatal(err)
	}
	begins(t, "another client", do(t, overQUIC(other), http.MethodGet, "https://a.test/", nil), "200 web")
	for i := range 20 {
		c, err := dialQUICFrom(t, fmt.Sprint("127.0.2.", i+1), s.secure)
		if err != nil {
			t.Fatal(err)
		}
		defer c.CloseWithError(0, "")
		for range 100 {
			last = beginHead(t, c)
		}
		last.Read(make([]byte, 1)) // until it is rejected
	}
	if _, ok := limits.Budget.AcquireMemory(connlimit.ClaimOwner{Client: netip.MustParseAddr("192.0.2.1")}, 1); !ok {
		t.Error("twenty clients of HTTP/3 leave nothing for the clients of TCP")
	}
	greedy.CloseWithError(0, "")
	poll.Until(t, "the share is free again", func() bool { return tryQUIC(t, s.secure, "a.test", nil) == "200 web" })
}

func answerEndlessly(w http.ResponseWriter, r *http.Request) {
	w.(http.Flusher).Flush()
	<-r.Context().Done()
}

func TestARunningRequestOfHTTP3LeavesTheShareOfHeadsFree(t *testing.T) {
	budget := connlimit.NewWithCapacity(1<<10, 16<<20, slog.New(slog.DiscardHandler)).Budget
	s := startSite(t, func(c *Config) { c.Budget = budget })
	s.apply(classSite(t, backend(t, answerEndlessly), withHTTP3))
	res, err := overQUIC(mustDialQUIC(t, s.secure)).Get("https://a.test/")
	if err != nil {
		t.Fatal(err)
	}
	defer res.Body.Close()
	for i := 0; i < 1<<10 && !budget.IsOverFairShare("(HTTP/3)"); i++ { // until no more is free than the heads hold
		budget.AcquireMemory(connlimit.ClaimOwner{Namespace: fmt.Sprint(i)}, 16<<10)
	}
	if !budget.IsOverFairShare("empty") {
		t.Error("the heads hold more than a namespace without requests")
	}
}

func TestTheEndOfAResponseThatTheClientDoesNotTakeIsGivenUp(t *testing.T) {
	s := startSite(t, func(c *Config) { c.Timeouts.ClientIO, c.Timeouts.Idle = time.Second, time.Second })
	s.apply(classSite(t, backend(t, func(w http.ResponseWriter, r *http.Request) {
		long := strings.Repeat("a", 3000)
		if r.URL.Path == "/0" {
			w.Header().Set("Link", long)
			w.WriteHeader(http.StatusEarlyHints)
		}
		fmt.Fprint(w, long)
	}), withHTTP3))
	awaitUDP(t, s.secure, true)
	var all []*quic.Conn
	for range 25 { // the budget flushes a few of the responses itself
		c, err := quic.DialAddr(t.Context(), s.secure,
			&tls.Config{ServerName: "a.test", InsecureSkipVerify: true, NextProtos: []string{http3.NextProtoH3}},
			&quic.Config{InitialStreamReceiveWindow: 100, KeepAlivePeriod: 100 * time.Millisecond})
		if err != nil {
			t.Fatal(err)
		}
		all = append(all, c)
		client := (&http3.Transport{}).NewClientConn(c)
		for i := range 4 {
			stream, err := client.OpenRequestStream(t.Context())
			if err == nil {
				err = stream.SendRequestHeader(httptest.NewRequest(http.MethodGet, fmt.Sprint("https://a.test/", i), nil))
			}
			if err != nil || stream.Close() != nil {
				t.Fatal("send a request: ", err)
			}
		}
	}
	for _, c := range all {
		awaitFarewell(t, c) // a connection with a request is never idle
	}
}

func TestTheTimeoutsOfParametersHoldForHTTP3(t *testing.T) {
	s, target := startSite(t, nil), freeTarget(t)
	s.open(target, withParameters(secureSite(t, target, saying(t, "web")),
		withHTTP3+", keep-alive: '1', client-header-timeout: '1'"))
	c := mustDialQUIC(t, s.secure)
	_, err := beginHead(t, c).Read(make([]byte, 1))
	if reset, _ := errors.AsType[*quic.StreamError](err); reset == nil ||
		reset.ErrorCode != quic.StreamErrorCode(http3.ErrCodeRequestIncomplete) {
		t.Errorf("an unfinished head gets %v", err)
	}
	awaitFarewell(t, c)
}

// awaitFarewell waits until the server has closed a connection, and has said so.
func awaitFarewell(t *testing.T, c *quic.Conn) {
	t.Helper()
	poll.Until(t, "the end of the connection", func() bool { return c.Context().Err() != nil })
	if _, told := errors.AsType[*quic.ApplicationError](context.Cause(c.Context())); !told {
		t.Errorf("the connection has ended with %v", context.Cause(c.Context()))
	}
}

func TestAnEndlessResponseDoesNotKeepHTTP3On(t *testing.T) {
	s, target := startSite(t, nil), freeTarget(t)
	gateway := secureSite(t, target, backend(t, answerEndlessly))
	s.open(target, withParameters(gateway, withHTTP3))
	c := mustDialQUIC(t, s.secure)
	client := overQUIC(c)
	client.Timeout = 0
	res, err := client.Get("https://a.test/")
	if err != nil {
		t.Fatal(err)
	}
	defer res.Body.Close()
	s.apply(withParameters(gateway, ""))
	awaitFarewell(t, c)
	awaitUDP(t, s.secure, false)
}

func TestAPodReportsThatItsServiceLacksTheUDPPort(t *testing.T) {
	s := startSite(t, func(c *Config) {
		c.Pod = &PodConfig{ProxyService: model.ServiceName{Namespace: "default", Name: "front"}}
	})
	for ports, lacks := range map[string]bool{"": true, ", {name: b, port: 443, protocol: UDP}": false} {
		s.apply(classSite(t, saying(t, "web"), withHTTP3), "---\n{apiVersion: v1, kind: Service, metadata: {name: front}, "+
			"spec: {clusterIP: 10.96.0.9, ports: [{name: a, port: 443}"+ports+"]}}\n")
		if got := s.Problem(); strings.Contains(got, "has no UDP port 443") != lacks {
			t.Errorf("with the further ports %q, the problem is %q", ports, got)
		}
	}
}

func TestAConnectionOfHTTP3EndsThatAChangedGatewayWouldRefuse(t *testing.T) {
	s, target := startSite(t, nil), freeTarget(t)
	cert, _ := newCertificate(t, "a.test")
	with := func(tls string) []string {
		return []string{secretOf(t, "a", cert), trusting(cert), routeTo("g", "HTTPRoute", "r", to("web")),
			serviceAt("web", saying(t, "web")),
			withParameters(gatewayWith(tls, "g", 443, target, httpsListener("", "a")), withHTTP3)}
	}
	s.open(target, with("")...)
	c := mustDialQUIC(t, s.secure)
	client := overQUIC(c)
	begins(t, "before", do(t, client, http.MethodGet, "https://a.test/", nil), "200 web")
	s.apply(with("frontend: {default: {validation: {" + caRefs + "}}}")...)
	begins(t, "afterwards", do(t, client, http.MethodGet, "https://a.test/", nil), "421")
	awaitFarewell(t, c)
}

func TestAnUploadOverHTTP3IsToldToContinue(t *testing.T) {
	s := startSite(t, nil)
	s.apply(classSite(t, saying(t, "web"), withHTTP3))
	stream, err := (&http3.Transport{}).NewClientConn(mustDialQUIC(t, s.secure)).OpenRequestStream(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	r, _ := http.NewRequest(http.MethodPost, "https://a.test/", nil)
	r.Header.Set("Expect", "100-continue")
	r.ContentLength, r.Body = 3, http.NoBody
	if err := stream.SendRequestHeader(r); err != nil {
		t.Fatal(err)
	}
	if res, err := stream.ReadResponse(); err != nil || res.StatusCode != http.StatusContinue {
		t.Errorf("got %v, %v", res, err)
	}
}
