package liveprobe

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/miekg/dns"
)

// ResolverFiles holds the content of a pod's /etc/resolv.conf and /etc/hosts.
type ResolverFiles struct{ ResolvConf, Hosts string }

// resolveName looks up a name as libc does: first in the hosts file, then with each search domain. It gives up at the
// first query that no server answers.
func (p LocalProber) resolveName(ctx context.Context, name string) ([]netip.Addr, Observation) {
	if p.ResolverFiles == nil {
		return resolveLocally(ctx, name)
	}
	if addrs := lookupHostsFile(p.ResolverFiles.Hosts, name); len(addrs) > 0 {
		return addrs, Observation{Outcome: Resolved, Detail: "by /etc/hosts"}
	}

	conf, err := dns.ClientConfigFromReader(strings.NewReader(p.ResolverFiles.ResolvConf))
	if err != nil || len(conf.Servers) == 0 {
		return nil, Observation{Outcome: NoAnswer, Detail: "/etc/resolv.conf names no server"}
	}

	missing := Observation{Outcome: NotFound}
	for _, fqdn := range conf.NameList(name) {
		var addrs []netip.Addr
		for _, qtype := range []uint16{dns.TypeA, dns.TypeAAAA} {
			answer := p.queryServers(ctx, conf.Servers, new(dns.Msg).SetQuestion(fqdn, qtype))
			if answer == nil && len(addrs) == 0 {
				return nil, DNSTimeoutObservation(conf.Servers)
			}
			// Only the AAAA query went unanswered, so use the IPv4 addresses.
			if answer == nil {
				break
			}

			// Remember an error such as SERVFAIL, in case no later name resolves.
			if answer.Rcode != dns.RcodeSuccess && answer.Rcode != dns.RcodeNameError {
				missing.Detail = dns.RcodeToString[answer.Rcode] + " for " + strings.TrimSuffix(fqdn, ".")
			}

			for _, record := range answer.Answer {
				if record.Header().Rrtype != qtype {
					continue
				}
				if a, err := netip.ParseAddr(dns.Field(record, 1)); err == nil {
					addrs = append(addrs, a.Unmap())
				}
			}
		}

		if len(addrs) > 0 {
			return addrs, Observation{Outcome: Resolved}
		}
	}
	return nil, missing
}

// queryServers returns the response of the first server that answers, or nil. A truncated response is retried over TCP.
func (p LocalProber) queryServers(ctx context.Context, servers []string, q *dns.Msg) *dns.Msg {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	const maxServers = 3 // the C library ignores further ones
	for _, server := range servers[:min(len(servers), maxServers)] {
		a, err := netip.ParseAddr(server)
		if err != nil {
			continue
		}

		for _, protocol := range []string{"udp", "tcp"} {
			c, err := p.dialWithTimeout(ctx, protocol, netip.AddrPortFrom(a, 53))
			if err != nil {
				break
			}
			client := &dns.Client{Timeout: ConnectTimeout}
			answer, _, err := client.ExchangeWithConn(q, &dns.Conn{Conn: c})
			if err != nil {
				break
			}
			if !answer.Truncated {
				return answer
			}
		}
	}
	return nil
}

func lookupHostsFile(hosts, name string) (addrs []netip.Addr) {
	for line := range strings.Lines(strings.ToLower(hosts)) {
		line, _, _ = strings.Cut(line, "#")
		if f := strings.Fields(line); len(f) > 1 && slices.Contains(f[1:], name) {
			if a, err := netip.ParseAddr(f[0]); err == nil {
				addrs = append(addrs, a.Unmap())
			}
		}
	}
	return addrs
}

// resolveLocally looks up a name with this machine's resolver.
func resolveLocally(ctx context.Context, name string) ([]netip.Addr, Observation) {
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()

	addrs, err := net.DefaultResolver.LookupNetIP(ctx, "ip", name)
	if dnsErr, ok := errors.AsType[*net.DNSError](err); ok && dnsErr.IsNotFound {
		return nil, Observation{Outcome: NotFound}
	}
	if err != nil {
		return nil, Observation{Outcome: NoAnswer, Detail: err.Error()}
	}

	for i, a := range addrs {
		addrs[i] = a.Unmap()
	}
	return addrs, Observation{Outcome: Resolved}
}
