package server

import (
	"context"
	"errors"
	"net/netip"

	"github.com/miekg/dns"

	"minato/internal/sys/netns"
)

// LookupAddrs looks up the addresses of a fully qualified name at a DNS server, as a client in a network namespace
// does. A name that does not exist has none; an error means that there was no answer.
func LookupAddrs(ctx context.Context, ns netns.NS, server netip.AddrPort, name string) (addrs []netip.Addr, err error) {
	conn, err := ns.DialContext(ctx, "tcp", server.String()) // over TCP no answer is too long
	if err != nil {
		return nil, err
	}
	defer conn.Close()

	for _, qtype := range []uint16{dns.TypeA, dns.TypeAAAA} {
		question := new(dns.Msg).SetQuestion(dns.Fqdn(name), qtype)
		answer, _, err := new(dns.Client).ExchangeWithConnContext(ctx, question, &dns.Conn{Conn: conn})
		switch {
		case err != nil:
			return nil, err
		case answer.Rcode == dns.RcodeNameError:
			return nil, nil
		case answer.Rcode != dns.RcodeSuccess:
			return nil, errors.New(dns.RcodeToString[answer.Rcode])
		}

		for _, r := range answer.Answer {
			var a netip.Addr
			switch r := r.(type) {
			case *dns.A:
				a, _ = netip.AddrFromSlice(r.A)
			case *dns.AAAA:
				a, _ = netip.AddrFromSlice(r.AAAA)
			}
			if a.IsValid() {
				addrs = append(addrs, a.Unmap())
			}
		}
	}
	return addrs, nil
}
