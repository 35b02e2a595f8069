package forward

import (
	"log/slog"
	"net/netip"
	"testing"

	mdns "github.com/miekg/dns"

	"minato/test/kit/dnstest"
)

var discard = slog.New(slog.DiscardHandler)

// start runs a DNS server that forwards all questions, as package server does.
func start(t testing.TB, r Rule) (p *Pool, at string) {
	t.Helper()
	f := New(Config{Log: discard})
	p = f.NewPool(r)
	server := dnstest.Start(t, func(w mdns.ResponseWriter, m *mdns.Msg) {
		name := make([]byte, 255)
		n, err := mdns.PackDomainName(mdns.CanonicalName(m.Question[0].Name), name, 0, nil, false)
		if err != nil {
			panic(err)
		}
		q, answer := Query{Name: string(name[:n]), Type: m.Question[0].Qtype}, make(chan *Answer, 1)
		if a := p.LookupCache(q); a != nil {
			answer <- a
		} else {
			p.Resolve(q, Client{Addr: netip.MustParseAddrPort(w.RemoteAddr().String()).Addr()},
				func(a *Answer) { answer <- a })
		}
		a := <-answer
		reply := new(mdns.Msg).SetRcode(m, a.Rcode)
		if reply.Answer, err = a.Records(); err != nil {
			panic(err)
		}
		w.WriteMsg(reply)
	})
	t.Cleanup(func() {
		f.Cancel()
		f.Close()
	})
	return p, server.Addr.String()
}

// forwarding is start with upstreams for all names.
func forwarding(t testing.TB, us ...*dnstest.Upstream) string {
	t.Helper()
	var r Rule
	for _, u := range us {
		r.Upstreams = append(r.Upstreams, u.Addr)
	}
	_, at := start(t, r)
	return at
}
