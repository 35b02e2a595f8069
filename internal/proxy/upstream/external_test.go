package upstream

import (
	"context"
	"errors"
	"io"
	"net"
	"net/http"
	"net/netip"
	"sync/atomic"
	"testing"
	"time"

	"github.com/miekg/dns"

	"minato/internal/model"
	"minato/internal/proxy/message"
	"minato/internal/route"
	"minato/internal/route/table"
	"minato/test/kit/netnstest"
)

// outside has a pool for nas.example:8080, in a namespace without a link. A server there answers at every address of
// the namespace with that address.
type outside struct {
	pool    *Pool
	answer  string // of DNS: an address, "gone" or "failure"
	queries atomic.Int32
	served  atomic.Int32
}

func startOutside(t *testing.T) *outside {
	ns, o := netnstest.NewNamespace(t, "proxy"), &outside{}
	for _, a := range []string{"192.0.2.1/32", "192.0.2.2/32", "169.254.0.9/32"} {
		netnstest.Run(t, ns, "ip", "addr", "add", a, "dev", "lo")
	}
	l, err := ns.Listen(t.Context(), "tcp", ":8080")
	if err != nil {
		t.Fatal(err)
	}
	server := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		o.served.Add(1)
		w.Header().Set("At", r.Context().Value(http.LocalAddrContextKey).(net.Addr).String())
	})}
	go server.Serve(l)
	t.Cleanup(func() { server.Close() })
	plan := route.New(model.EmptySnapshot())
	d := &Dialer{Dial: ns.DialContext, BaseContext: t.Context(), ConnectTimeout: time.Minute, IOTimeout: time.Minute,
		Lookup: func(context.Context, string) ([]netip.Addr, error) {
			o.queries.Add(1)
			if a, err := netip.ParseAddr(o.answer); err == nil {
				return []netip.Addr{a}, nil
			}
			return nil, &net.DNSError{IsNotFound: o.answer == "gone"}
		}}
	d.Resolver = &Resolver{Dialer: d, Plan: func() *route.Plan { return plan }}
	o.pool = newPool(d, model.Upstream{})
	o.pool.applyPlan(&route.Pool{Name: table.PoolName{}, External: route.ExternalAddr{Host: "nas.example", Port: 8080}})
	t.Cleanup(func() { o.pool.applyPlan(nil) })
	return o
}

// resolveTo changes the answer of DNS, and lets the earlier one expire.
func (o *outside) resolveTo(answer string) {
	c := &o.pool.dialer.dnsCache
	c.mu.Lock()
	defer c.mu.Unlock()
	o.answer, c.entryLocked("nas.example.").updatedAt = answer, time.Time{}
	o.pool.externalName.Store(&externalName{ExternalAddr: o.pool.externalName.Load().ExternalAddr})
}

func (o *outside) get(t *testing.T) (at string, err error) {
	var call Call
	defer call.End()
	var res message.Response
	req := &message.Request{Method: "GET", Host: "a", Path: "/"}
	if err := call.RoundTrip(t.Context(), o.pool, req, &res); err != nil {
		return "", err
	}
	defer res.Body.Close()
	if res.Body.Stream != nil {
		io.Copy(io.Discard, res.Body.Stream)
	}
	return res.Header.Clone().Get("At"), nil
}

func TestExternalNamesFollowDNS(t *testing.T) {
	o := startOutside(t)
	for _, step := range []struct{ answer, want string }{
		{"192.0.2.1", "192.0.2.1:8080"}, {"192.0.2.2", "192.0.2.2:8080"}, {"failure", "192.0.2.2:8080"}, {"gone", ""},
		{"::ffff:192.0.2.1", "192.0.2.1:8080"},
	} {
		o.resolveTo(step.answer)
		if at, err := o.get(t); at != step.want || (err != nil) != (step.want == "") {
			t.Errorf("DNS says %s: the request went to %q: %v", step.answer, at, err)
		}
	}
}

func TestAnswersOfDNSAreKept(t *testing.T) {
	o := startOutside(t)
	o.resolveTo("192.0.2.1")
	l := o.pool.dialer.dnsCache.entryLocked("nas.example.")
	o.get(t)
	l.updatedAt = time.Now().Add(time.Hour) // however slow the test is
	o.pool.externalName.Store(&externalName{ExternalAddr: o.pool.externalName.Load().ExternalAddr})
	if o.get(t); o.queries.Load() != 1 || o.served.Load() != 2 {
		t.Errorf("%d queries for %d requests", o.queries.Load(), o.served.Load())
	}
}

func TestAChangedAnswerDoesNotLeadToTheMachineItself(t *testing.T) {
	o := startOutside(t)
	for _, answer := range []string{"127.0.0.1", "127.9.9.9", "::1", "::ffff:127.0.0.1", "0.0.0.0", "::", "169.254.0.9"} {
		o.resolveTo("192.0.2.1")
		if _, err := o.get(t); err != nil {
			t.Fatal(err)
		}
		o.resolveTo(answer)
		before := o.served.Load()
		if _, err := o.get(t); !errors.Is(err, errNoAddress) || o.served.Load() != before {
			t.Errorf("%s was tried: %v", answer, err)
		}
	}
}

func TestTheGivenDNSServersAreAskedInTurn(t *testing.T) {
	serve := func(code int) netip.AddrPort {
		c, err := net.ListenPacket("udp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { c.Close() })
		go dns.ActivateAndServe(nil, c, dns.HandlerFunc(func(w dns.ResponseWriter, q *dns.Msg) {
			m := new(dns.Msg).SetRcode(q, code)
			if a, _ := dns.NewRR("nas.test. A 192.0.2.1"); code == dns.RcodeSuccess && q.Question[0].Qtype == dns.TypeA {
				m.Answer = []dns.RR{a}
			}
			w.WriteMsg(m)
		}))
		return netip.MustParseAddrPort(c.LocalAddr().String())
	}
	for first, want := range map[int]int{dns.RcodeServerFailure: 1, dns.RcodeNameError: 0} {
		got, err := NewLookupFunc([]netip.AddrPort{serve(first), serve(dns.RcodeSuccess)})(t.Context(), "nas.test.")
		if len(got) != want {
			t.Errorf("after %s: got %v, %v", dns.RcodeToString[first], got, err)
		}
	}
}
