package forward

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"net"
	"net/http/httptest"
	"net/netip"
	"slices"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	mdns "github.com/miekg/dns"
)

// simulation is a Forwarder with a fake clock and upstreams in memory. Times in it are exact on every machine.
type simulation struct {
	t *testing.T
	f *Forwarder

	mu     sync.Mutex
	mocks  []mock
	seen   []seen
	opened int // connections over TCP
}

// mock is an upstream. It refuses connections for which it has no handler.
type mock struct {
	udp, tcp mdns.HandlerFunc
	tls      *tls.Config
}

// seen is a question that a mock has received.
type seen struct {
	mock    int
	network string
	*mdns.Msg
}

func mockAddr(i int) netip.AddrPort {
	return netip.AddrPortFrom(netip.AddrFrom4([4]byte{198, 51, 100, byte(i)}), 53)
}

// certificate returns the settings of both ends of a connection over TLS.
func certificate(t *testing.T) (server *tls.Config, client TLSConfig) {
	t.Helper()
	web := httptest.NewTLSServer(nil)
	defer web.Close()
	client = TLSConfig{ServerName: "example.com", RootCAs: x509.NewCertPool()}
	client.RootCAs.AddCert(web.Certificate())
	return &tls.Config{Certificates: web.TLS.Certificates, SessionTicketsDisabled: true}, client
}

func simulate(t *testing.T, name string, test func(*simulation)) {
	t.Helper()
	t.Run(name, func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			s := &simulation{t: t, f: New(Config{Log: discard})}
			s.f.dial = s.dial
			defer synctest.Sleep(time.Hour) // until the slowest mock has answered
			defer s.f.Close()
			test(s)
		})
	})
}

// pool adds upstreams, and returns a Pool that asks them. Mocks are numbered in the order in which they are added.
func (s *simulation) pool(r Rule, mocks ...mock) *Pool {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, m := range mocks {
		r.Upstreams = append(r.Upstreams, mockAddr(len(s.mocks)))
		s.mocks = append(s.mocks, m)
	}
	return s.f.NewPool(r)
}

// replace changes how an upstream answers.
func (s *simulation) replace(i int, m mock) {
	synctest.Wait()
	s.mu.Lock()
	defer s.mu.Unlock()
	s.mocks[i] = m
}

func (s *simulation) dial(ctx context.Context, network string, _ netip.Addr, to netip.AddrPort) (net.Conn, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	i := int(to.Addr().As4()[3])
	handle := s.mocks[i].udp
	if network == "tcp" {
		handle = s.mocks[i].tcp
		s.opened++
	}
	if handle == nil || ctx.Err() != nil {
		return nil, syscall.ECONNREFUSED
	}
	client, server := net.Pipe()
	if config := s.mocks[i].tls; config != nil {
		server = tls.Server(server, config)
	}
	go func() {
		for c := (&mdns.Conn{Conn: server}); ; {
			q, err := c.ReadMsg()
			if err != nil {
				return
			}
			s.mu.Lock()
			s.seen = append(s.seen, seen{i, network, q})
			s.mu.Unlock()
			go handle(pipeWriter{conn: c}, q)
		}
	}()
	return client, nil
}

type pipeWriter struct {
	mdns.ResponseWriter
	conn *mdns.Conn
}

func (w pipeWriter) WriteMsg(m *mdns.Msg) error { return w.conn.WriteMsg(m) }

func (w pipeWriter) Write(b []byte) (int, error) { return w.conn.Write(b) }

// received returns the questions of a type that the mocks have received.
func (s *simulation) received(qtype uint16) []seen {
	synctest.Wait()
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.DeleteFunc(slices.Clone(s.seen), func(q seen) bool { return q.Question[0].Qtype != qtype })
}

// wantAsked checks which mocks were asked for addresses so far, in their order.
func (s *simulation) wantAsked(want ...int) {
	s.t.Helper()
	var got []int
	for _, q := range s.received(mdns.TypeA) {
		got = append(got, q.mock)
	}
	if !slices.Equal(got, want) {
		s.t.Errorf("upstreams %v were asked, want %v", got, want)
	}
}

// ask asks for an address as package server does. It returns "ADDRESS TTL", or else the response code.
func (s *simulation) ask(p *Pool, name string) (string, time.Duration) {
	return s.askAs(Client{}, p, name)
}

// lookUp asks the cache, and then the upstreams.
func lookUp(p *Pool, client Client, q Query) *Answer {
	if a := p.LookupCache(q); a != nil {
		return a
	}
	answer := make(chan *Answer, 1)
	p.Resolve(q, client, func(a *Answer) { answer <- a })
	return <-answer
}

func addressOf(name string) Query {
	wire := make([]byte, 255)
	n, _ := mdns.PackDomainName(name, wire, 0, nil, false)
	return Query{Name: string(wire[:n]), Type: mdns.TypeA}
}

func (s *simulation) askAs(client Client, p *Pool, name string) (string, time.Duration) {
	began := time.Now()
	a := lookUp(p, client, addressOf(name))
	records, err := a.Records()
	if err != nil {
		s.t.Error(err)
	}
	for _, rr := range records {
		if addr, ok := rr.(*mdns.A); ok {
			return fmt.Sprint(addr.A, " ", addr.Hdr.Ttl), time.Since(began)
		}
	}
	return mdns.RcodeToString[a.Rcode], time.Since(began)
}

// want checks an answer and the time that it takes.
func (s *simulation) want(p *Pool, name, answer string, after time.Duration) {
	s.t.Helper()
	if got, took := s.ask(p, name); got != answer || took != after {
		s.t.Errorf("%s: got %s after %s, want %s after %s", name, got, took, answer, after)
	}
	synctest.Wait()
}
