package server

import (
	"context"
	"errors"
	"net/netip"

	"github.com/miekg/dns"

	"minato/internal/sys/netns"
)

// LookupAddrs queries a DNS server for the IPv4 and IPv6 addresses of a fully qualified name, as a client in the
// network namespace ns. A name that does not exist has no addresses, and is not an error.
func LookupAddrs(ctx context.Context, ns netns.NS, server netip.AddrPort, name string) (addrs []netip.Addr, err error) {
	conn, err := ns.DialContext(ctx, "tcp", server.String()) // TCP avoids truncated answers
	if err != nil {
		return nil, err
	}
	defer conn.Close()

	for _, qtype := range []uint16{dns.TypeA, dns.TypeAAAA} {
		query := new(dns.Msg).SetQuestion(dns.Fqdn(name), qtype)
		reply, _, err := new(dns.Client).ExchangeWithConnContext(ctx, query, &dns.Conn{Conn: conn})
		switch {
		case err != nil:
			return nil, err
		case reply.Rcode == dns.RcodeNameError:
			return nil, nil
		case reply.Rcode != dns.RcodeSuccess:
			return nil, errors.New(dns.RcodeToString[reply.Rcode])
		}

		for _, rr := range reply.Answer {
			if addr, ok := recordAddr(rr); ok {
				addrs = append(addrs, addr.Unmap())
			}
		}
	}
	return addrs, nil
}

// recordAddr returns the address in an A or AAAA record.
func recordAddr(rr dns.RR) (addr netip.Addr, ok bool) {
	switch rr := rr.(type) {
	case *dns.A:
		return netip.AddrFromSlice(rr.A)
	case *dns.AAAA:
		return netip.AddrFromSlice(rr.AAAA)
	}
	return netip.Addr{}, false
}
