package forward

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/miekg/dns"
)

const (
	headerLen = 12

	// ednsUDPSize is the UDP payload size that is advertised to upstreams. It avoids fragmentation on all common links
	// (DNS Flag Day 2020).
	ednsUDPSize = 1232

	// maxUDPReadSize is the size of the UDP receive buffer. It is larger than ednsUDPSize because some upstreams ignore
	// that limit. A longer reply is treated as truncated.
	maxUDPReadSize = 4096

	// truncationRetryTimeout limits an attempt to fetch the full version of a truncated answer, because a firewall may
	// silently drop that attempt.
	truncationRetryTimeout = time.Second

	// noTimeout is the timeout for a query that only its context limits.
	noTimeout = 0
)

var errMalformed = errors.New("malformed message")

// request is a Query with the options for sending it to an upstream.
type request struct {
	Query
	overTCP     bool // the client used TCP
	useEDNS     bool // send an OPT record
	clientSetAD bool // the client set the AD bit
	isRetry     bool // an earlier attempt got no answer, so do not reuse an idle connection
	noRecursion bool
}

// acceptsAnswer reports whether an answer can be given to the client. A truncated one is not good enough for a TCP
// client, which cannot retry to get the rest.
func (q request) acceptsAnswer(a *Answer) bool { return !a.Truncated || !q.overTCP }

// buildMessage returns the query message, with a random ID.
//
// The first attempt always sets the AD (authenticated data) bit, because other clients share the answer and may want
// that flag (RFC 6840, 5.7). Some upstreams drop such queries, so a retry sets the bit only if the client did.
func (q request) buildMessage() *dns.Msg {
	msg := new(dns.Msg).SetQuestion(q.fqdn(), q.Type)
	msg.CheckingDisabled = q.CheckingDisabled
	msg.RecursionDesired = !q.noRecursion
	msg.AuthenticatedData = q.clientSetAD || !q.isRetry
	if q.DNSSECOK || q.useEDNS {
		msg.SetEdns0(ednsUDPSize, q.DNSSECOK)
	}
	return msg
}

// query sends a request to the upstream and returns its reply. The first attempt uses TCP and EDNS if the client did. A
// retry starts with plain UDP, in case the upstream drops TCP or EDNS queries. A non-zero timeout limits each wait for
// a reply.
func (u *upstream) query(ctx context.Context, q request, timeout time.Duration) (*dns.Msg, error) {
	if q.isRetry {
		q.useEDNS = false
	}

	preferTCP := q.overTCP && !u.preferUDP && !q.isRetry
	if u.tcpOnly || preferTCP {
		reply, err := q.sendWithEDNSFallback(ctx, u.queryTCP, timeout)
		if err == nil || u.tcpOnly || isTimeout(err) {
			return reply, err
		}
		// TCP failed, so fall back to UDP, which may be all that the upstream supports.
	}
	return q.sendWithEDNSFallback(ctx, u.queryUDPThenTCP, timeout)
}

// transport sends a request to an upstream and returns the reply.
type transport func(ctx context.Context, q request, timeout time.Duration) (*dns.Msg, error)

// sendWithEDNSFallback sends the request, and repeats it without EDNS if the upstream rejects EDNS. DNSSEC queries are
// not repeated, because their DO bit needs EDNS.
func (q request) sendWithEDNSFallback(ctx context.Context, send transport, timeout time.Duration) (*dns.Msg, error) {
	reply, err := send(ctx, q, timeout)
	if err == nil && q.useEDNS && !q.DNSSECOK && rejectsEDNS(reply) {
		q.useEDNS = false
		return send(ctx, q, timeout)
	}
	return reply, err
}

// queryUDPThenTCP queries over UDP, and repeats the query over TCP if the reply is truncated or malformed. If that
// fails too, it returns the best result from UDP.
func (u *upstream) queryUDPThenTCP(ctx context.Context, q request, timeout time.Duration) (*dns.Msg, error) {
	reply, err := u.queryUDP(ctx, q, timeout)
	incomplete := errors.Is(err, errMalformed) || (err == nil && reply.Truncated)
	if !incomplete {
		return reply, err
	}

	// A truncated answer is useless to a TCP client, so wait longer for the full answer, except on a retry.
	tcpTimeout := truncationRetryTimeout
	if q.overTCP && !q.isRetry {
		tcpTimeout = raceTimeout - truncationRetryTimeout
	}
	tcpCtx, cancel := context.WithTimeout(ctx, tcpTimeout)
	defer cancel()
	if full, err := u.queryTCP(tcpCtx, q, timeout); err == nil {
		return full, nil
	}

	// The answer may fit into the larger UDP packet that EDNS allows.
	if !q.useEDNS {
		q.useEDNS = true
		larger, err := u.queryUDP(ctx, q, truncationRetryTimeout)
		if err == nil && isBetterThanTruncated(larger, reply) {
			return larger, nil
		}
	}
	return reply, err
}

// isBetterThanTruncated reports whether reply is complete, or at least has more records than an earlier truncated
// reply. truncated is nil if the earlier reply was malformed.
func isBetterThanTruncated(reply, truncated *dns.Msg) bool {
	complete := !reply.Truncated && isConclusiveRcode(reply.Rcode)
	return complete || (truncated != nil && len(reply.Answer) > len(truncated.Answer))
}

func isTimeout(err error) bool {
	netErr, ok := errors.AsType[net.Error](err)
	return ok && netErr.Timeout()
}

// rejectsEDNS reports whether reply is the error that a server without EDNS support sends for an OPT record.
func rejectsEDNS(reply *dns.Msg) bool {
	return (reply.Rcode == dns.RcodeFormatError || reply.Rcode == dns.RcodeNotImplemented) && reply.IsEdns0() == nil
}

// queryUDP sends one query over UDP. Each query gets a new socket with a random port, and a random ID, so that replies
// are hard to spoof.
func (u *upstream) queryUDP(ctx context.Context, q request, timeout time.Duration) (*dns.Msg, error) {
	conn, err := u.connect(ctx, "udp")
	if err != nil {
		return nil, fmt.Errorf("connect to upstream %s: %w", u.addr, err)
	}
	defer conn.Close()

	reply, err := q.exchange(ctx, conn, timeout)
	if err != nil {
		return nil, fmt.Errorf("ask upstream %s over UDP: %w", u.addr, err)
	}
	return reply, nil
}

// queryTCP sends a query over TCP, or over TLS if that is configured for the upstream.
func (u *upstream) queryTCP(ctx context.Context, q request, timeout time.Duration) (*dns.Msg, error) {
	reply, err := u.conns.query(ctx, q, timeout)
	if err != nil {
		return nil, fmt.Errorf("ask upstream %s over TCP: %w", u.addr, err)
	}
	return reply, nil
}

// dialUpstream connects to an upstream from the network namespace that can reach it. If source is zero, the kernel
// chooses the source address.
func (c Config) dialUpstream(
	ctx context.Context, network string, source netip.Addr, addr netip.AddrPort,
) (net.Conn, error) {
	ns := c.Netns
	containsUpstream := func(cidr netip.Prefix) bool { return cidr.Contains(addr.Addr().Unmap()) }
	if slices.ContainsFunc(c.ClusterCIDRs, containsUpstream) {
		ns = c.ClusterNetns
	}

	var dialer net.Dialer
	if source.IsValid() {
		local := netip.AddrPortFrom(source, 0)
		if network == "udp" {
			dialer.LocalAddr = net.UDPAddrFromAddrPort(local)
		} else {
			dialer.LocalAddr = net.TCPAddrFromAddrPort(local)
		}
	}

	var conn net.Conn
	err := ns.Do(func() (err error) {
		conn, err = dialer.DialContext(ctx, network, addr.String())
		return err
	})
	return conn, err
}

// exchange sends the request on conn and waits for the reply, until the timeout passes or ctx is done. It ignores
// replies to other queries, which may be late or spoofed.
func (q request) exchange(ctx context.Context, conn net.Conn, timeout time.Duration) (*dns.Msg, error) {
	if timeout > 0 {
		conn.SetDeadline(time.Now().Add(timeout))
	}

	// When ctx ends, a deadline in the past interrupts the blocked read or write.
	stopInterrupt := context.AfterFunc(ctx, func() { conn.SetDeadline(time.Unix(1, 0)) })
	defer stopInterrupt()

	query := q.buildMessage()
	dnsConn := dns.Conn{Conn: conn, UDPSize: maxUDPReadSize}
	if err := dnsConn.WriteMsg(query); err != nil {
		return nil, err
	}

	for {
		var header dns.Header
		wire, err := dnsConn.ReadMsgHeader(&header)
		if errors.Is(err, dns.ErrShortRead) {
			continue // too short to be a DNS message
		}
		if err != nil {
			return nil, err
		}

		// Unpack fills in the header even for a malformed message. Check first that the reply is for this query, so that an
		// unrelated malformed packet is ignored.
		reply := new(dns.Msg)
		err = reply.Unpack(wire)
		switch {
		case isHeaderOnlyError(reply, query):
			return new(dns.Msg).SetRcode(query, reply.Rcode), nil
		case !isReplyTo(reply, query):
			continue
		case err != nil && reply.Truncated: // truncated in the middle of a record
			return &dns.Msg{MsgHdr: reply.MsgHdr, Question: reply.Question}, nil
		case err != nil:
			return nil, fmt.Errorf("%w: %w", errMalformed, err)
		case len(reply.Answer) < int(header.Ancount) && !reply.Truncated: // Unpack does not report missing records
			return nil, fmt.Errorf("%w: %d of %d answer records", errMalformed, len(reply.Answer), header.Ancount)
		default:
			return reply, nil
		}
	}
}

// isHeaderOnlyError reports whether reply is an error without a question section. Servers send these for queries that
// they cannot parse or do not serve. Accepting them is safe, because only the response code is used, and none of these
// codes says whether a name exists.
func isHeaderOnlyError(reply, query *dns.Msg) bool {
	if !reply.Response || reply.Id != query.Id || len(reply.Question) != 0 {
		return false
	}

	switch reply.Rcode {
	case dns.RcodeFormatError, dns.RcodeServerFailure, dns.RcodeNotImplemented, dns.RcodeRefused:
		return true
	}
	return false
}

// isReplyTo reports whether reply has the same ID and question as query.
func isReplyTo(reply, query *dns.Msg) bool {
	if !reply.Response || reply.Id != query.Id || len(reply.Question) != 1 {
		return false
	}
	got, want := reply.Question[0], query.Question[0]
	return strings.EqualFold(got.Name, want.Name) && got.Qtype == want.Qtype && got.Qclass == want.Qclass
}
