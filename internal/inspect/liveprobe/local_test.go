package liveprobe

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"net/url"
	"slices"
	"sync"
	"syscall"
	"testing"

	"github.com/miekg/dns"
)

// redirected returns a Direct whose connections to the keys go to servers of the test. All others are refused.
func redirected(servers map[string]string, files *ResolverFiles) LocalProber {
	return LocalProber{Notify: func(string) {}, ResolverFiles: files, Dial: func(ctx context.Context, network,
		to string) (net.Conn, error) {
		if server, ok := servers[network+" "+to]; ok {
			return new(net.Dialer).DialContext(ctx, network, server)
		}
		return nil, &net.OpError{Op: "dial", Err: syscall.ECONNREFUSED}
	}}
}

func TestNamesAreResolvedWithTheFilesOfThePod(t *testing.T) {
	socket, err := net.ListenPacket("udp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	var serving sync.WaitGroup
	defer serving.Wait()
	defer socket.Close()
	serving.Go(func() {
		_ = dns.ActivateAndServe(nil, socket, dns.HandlerFunc(func(w dns.ResponseWriter, q *dns.Msg) { // ends by Close
			answer, question := new(dns.Msg).SetReply(q), q.Question[0]
			known := map[string]string{"web.shop.svc.": "10.96.0.1", "web.shop.": "192.0.2.1", "a.b.c.": "192.0.2.2",
				"a.b.c.svc.": "10.96.0.2"}[question.Name]
			if known == "" {
				answer.Rcode = dns.RcodeNameError
			} else if question.Qtype == dns.TypeA {
				answer.Answer = []dns.RR{&dns.A{Hdr: dns.RR_Header{Name: question.Name, Rrtype: dns.TypeA}, A: net.ParseIP(known)}}
			}
			_ = w.WriteMsg(answer)
		}))
	})
	d := redirected(map[string]string{"udp 10.96.0.10:53": socket.LocalAddr().String()}, &ResolverFiles{
		ResolvConf: "nameserver 10.96.0.9\nnameserver 10.96.0.10\nsearch shop.svc svc\noptions ndots:2\n",
		Hosts:      "# 10.0.0.1 web\n10.0.0.2 db Alias # web\n"})
	for name, want := range map[string]string{
		"web": "resolved [10.96.0.1]", "web.shop": "resolved [10.96.0.1]", "web.shop.": "resolved [192.0.2.1]",
		"a.b.c": "resolved [192.0.2.2]", "alias": "resolved [10.0.0.2]", "wbe": "not found []",
	} {
		if addrs, o := d.resolveName(t.Context(), name); fmt.Sprint(o.Outcome, " ", addrs) != want {
			t.Errorf("%s: %v %v, want %s", name, o, addrs, want)
		}
	}
	if o := d.tryConnect(t.Context(), "udp", netip.MustParseAddrPort("10.96.0.10:53")); o.Outcome != Answered {
		t.Errorf("UDP to the server: %v", o)
	}
	if _, o := redirected(nil, d.ResolverFiles).resolveName(t.Context(), "web"); o.Outcome != NoAnswer {
		t.Errorf("without a server: %v", o)
	}
}

func TestAURLIsRequestedOnceWithItsHostAndWithoutItsPassword(t *testing.T) {
	for scheme, start := range map[string]func(http.Handler) *httptest.Server{
		"http": httptest.NewServer, "https": httptest.NewTLSServer,
	} {
		requests := make(chan string, 10)
		server := start(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			requests <- r.Host + r.RequestURI + r.Header.Get("Authorization")
			http.Redirect(w, r, "/next", http.StatusFound)
		}))
		u, _ := url.Parse(scheme + "://user:secret@shop.example/cart?q=a b")
		seen, err := redirected(map[string]string{"tcp 10.96.0.7:80": server.Listener.Addr().String()}, nil).Run(t.Context(),
			Steps{Addr: clusterIP, Port: 80, Protocol: "tcp", Tries: 1, URL: u,
				Backends: []netip.AddrPort{netip.MustParseAddrPort("10.244.1.2:80")}})
		server.Close()
		if err != nil || seen.HTTPStatus != http.StatusFound || len(requests) != 1 ||
			!slices.Equal(append(seen.Tries, seen.Backends...), []Observation{{Outcome: Connected}, {Outcome: Refused}}) {
			t.Fatalf("%s: %+v after %d requests: %v", scheme, seen, len(requests), err)
		}
		if got := <-requests; got != "shop.example/cart?q=a%20b" {
			t.Errorf("%s: the server got %q", scheme, got)
		}
	}
}
