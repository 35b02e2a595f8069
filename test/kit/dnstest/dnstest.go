// Package dnstest has small DNS servers and clients for tests.
package dnstest

import (
	"fmt"
	"math/rand/v2"
	"net"
	"net/netip"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/miekg/dns"
)

// Upstream is a DNS server on loopback that counts the questions.
type Upstream struct {
	Addr  netip.AddrPort
	Asked atomic.Int32
}

// Dead is an Upstream where nothing listens.
func Dead() *Upstream { return &Upstream{Addr: netip.MustParseAddrPort("127.0.0.1:1")} }

// Start runs an Upstream over UDP and TCP on one port until the test ends.
func Start(t testing.TB, handle dns.HandlerFunc) *Upstream {
	t.Helper()
	pc, l := BothFree(t)
	u := &Upstream{Addr: pc.LocalAddr().(*net.UDPAddr).AddrPort()}
	counted := dns.HandlerFunc(func(w dns.ResponseWriter, q *dns.Msg) {
		if q.Question[0].Qtype != dns.TypeHINFO { // a probe for loops
			u.Asked.Add(1)
		}
		handle(w, q)
	})
	Serve(t, &dns.Server{PacketConn: pc, Handler: counted})
	Serve(t, &dns.Server{Listener: l, Handler: counted})
	return u
}

// Serve runs s until the test ends. It returns when s has started: a Shutdown before that is an error, and s would then
// serve for ever.
func Serve(t testing.TB, s *dns.Server) {
	t.Helper()
	started, done := make(chan bool), make(chan error, 1)
	s.NotifyStartedFunc = func() { close(started) }
	go func() { done <- s.ActivateAndServe() }()
	select {
	case <-started:
	case err := <-done:
		t.Fatalf("the DNS server does not start: %v", err)
	}
	t.Cleanup(func() { s.Shutdown(); <-done })
}

// Answering replies with one A record.
func Answering(addr string, ttl int) dns.HandlerFunc {
	return func(w dns.ResponseWriter, q *dns.Msg) {
		m := new(dns.Msg).SetReply(q)
		if q.Question[0].Qtype == dns.TypeA {
			rr, err := dns.NewRR(fmt.Sprintf("%s %d IN A %s", q.Question[0].Name, ttl, addr))
			if err != nil {
				panic(err)
			}
			m.Answer = append(m.Answer, rr)
		}
		w.WriteMsg(m)
	}
}

// Rcode replies with a response code.
func Rcode(code int) dns.HandlerFunc {
	return func(w dns.ResponseWriter, q *dns.Msg) { w.WriteMsg(new(dns.Msg).SetRcode(q, code)) }
}

// Silent does not reply.
func Silent(dns.ResponseWriter, *dns.Msg) {}

// BothFree listens over UDP and TCP on one loopback port. It is below those that the kernel gives to clients, so it
// stays free for a moment when these are closed.
func BothFree(t testing.TB) (net.PacketConn, net.Listener) {
	t.Helper()
	for range 100 {
		at := fmt.Sprintf("127.0.0.1:%d", 10_000+rand.IntN(20_000))
		pc, err := net.ListenPacket("udp", at)
		if err != nil {
			continue
		}
		if l, err := net.Listen("tcp", at); err == nil {
			return pc, l
		}
		pc.Close()
	}
	t.Fatal("no port is free over both UDP and TCP")
	return nil, nil
}

// Question returns a question.
func Question(name string, qtype uint16) *dns.Msg { return new(dns.Msg).SetQuestion(name, qtype) }

// Exchange asks a server.
func Exchange(t testing.TB, network, server string, m *dns.Msg) *dns.Msg {
	t.Helper()
	c := dns.Client{Net: network, Timeout: time.Minute, UDPSize: 4096}
	r, _, err := c.Exchange(m, server)
	if err != nil {
		t.Fatalf("%s %v: %v", network, m.Question, err)
	}
	return r
}

// WantA checks that a reply has one record, with this address.
func WantA(t testing.TB, r *dns.Msg, addr string) {
	t.Helper()
	if len(r.Answer) == 1 {
		if a, ok := r.Answer[0].(*dns.A); ok && a.A.String() == addr {
			return
		}
	}
	t.Errorf("want an A record %s, got:\n%v", addr, r)
}

// Brief is a reply in one line: its response code and its answers.
func Brief(m *dns.Msg) string {
	out := dns.RcodeToString[m.Rcode]
	for _, rr := range m.Answer {
		out += " | " + strings.Join(strings.Fields(rr.String()), " ")
	}
	return out
}
