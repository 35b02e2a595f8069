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
	headerLen      = 12
	ednsUDPSize    = 1232 // of answers; such a packet needs no fragments on any usual link (DNS Flag Day 2020)
	maxUDPReadSize = 4096 // of a UDP packet, because some upstreams ignore ednsUDPSize; a longer one counts as truncated

	// truncationRetryTimeout limits an attempt to get the rest of a truncated answer, because a firewall may drop it.
	truncationRetryTimeout = time.Second
)

var errMalformed = errors.New("malformed message")

// request is a question on its way to upstreams.
type request struct {
	Query
	overTCP     bool // the client has asked over TCP
	edns        bool // with an OPT record
	ad          bool // the client has set the AD bit
	isRetry     bool // it was asked before without an answer, so kept connections may be dead
	noRecursion bool
}

// acceptsAnswer reports whether an answer ends the search. A client over TCP has no other way to get the rest.
func (q request) acceptsAnswer(a *Answer) bool { return !a.Truncated || !q.overTCP }

// buildMessage returns the query with a random id. It has the AD bit, because the answer is shared with clients that want
// to know (RFC 6840, 5.7). Some upstreams drop such queries, so a retry has the client's own bit.
func (q request) buildMessage() *dns.Msg {
	m := new(dns.Msg).SetQuestion(q.fqdn(), q.Type)
	m.CheckingDisabled = q.CheckingDisabled
	m.RecursionDesired = !q.noRecursion
	m.AuthenticatedData = q.ad || !q.isRetry
	if q.DNSSEC || q.edns {
		m.SetEdns0(ednsUDPSize, q.DNSSEC)
	}
	return m
}

// query sends the query as the client has: over the same transport, and with or without EDNS. The upstream may drop TCP
// or EDNS, so a retry starts without them. A timeout that is not 0 limits each wait for an answer.
func (u *upstream) query(ctx context.Context, q request, timeout time.Duration) (*dns.Msg, error) {
	q.edns = q.edns && !q.isRetry
	if u.tcpOnly || (q.overTCP && !u.preferUDP && !q.isRetry) {
		m, err := q.sendWithEDNSFallback(ctx, u.queryTCP, timeout)
		if err == nil || u.tcpOnly || isTimeout(err) { // otherwise, the upstream may serve UDP only
			return m, err
		}
	}
	return q.sendWithEDNSFallback(ctx, u.queryUDPThenTCP, timeout)
}

// transport sends a query to an upstream, and returns the answer.
type transport func(ctx context.Context, q request, timeout time.Duration) (*dns.Msg, error)

// sendWithEDNSFallback repeats a query without EDNS if the upstream rejects that. The DO bit needs EDNS, and is never dropped.
func (q request) sendWithEDNSFallback(ctx context.Context, send transport, timeout time.Duration) (*dns.Msg, error) {
	m, err := send(ctx, q, timeout)
	if err == nil && q.edns && !q.DNSSEC && rejectsEDNS(m) {
		q.edns = false
		return send(ctx, q, timeout)
	}
	return m, err
}

// queryUDPThenTCP asks again over TCP if the answer is truncated or cut off. If that fails, a truncated answer stands.
func (u *upstream) queryUDPThenTCP(ctx context.Context, q request, timeout time.Duration) (*dns.Msg, error) {
	m, err := u.queryUDP(ctx, q, timeout)
	if !errors.Is(err, errMalformed) && (err != nil || !m.Truncated) {
		return m, err
	}

	limit := truncationRetryTimeout
	if q.overTCP && !q.isRetry {
		limit = raceTimeout - truncationRetryTimeout
	}

	streamCtx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()

	if whole, err := u.queryTCP(streamCtx, q, timeout); err == nil {
		return whole, nil
	}

	if !q.edns { // it may fit into a larger packet
		q.edns = true
		if more, err := u.queryUDP(ctx, q, truncationRetryTimeout); err == nil && isBetterThanTruncated(more, m) {
			return more, nil
		}
	}
	return m, err
}

// isBetterThanTruncated reports whether an answer is better than a truncated one, which is nil if it was malformed.
func isBetterThanTruncated(m, truncated *dns.Msg) bool {
	whole := !m.Truncated && isConclusiveRcode(m.Rcode)
	return whole || (truncated != nil && len(m.Answer) > len(truncated.Answer))
}

func isTimeout(err error) bool {
	e, ok := errors.AsType[net.Error](err)
	return ok && e.Timeout()
}

func rejectsEDNS(m *dns.Msg) bool {
	return (m.Rcode == dns.RcodeFormatError || m.Rcode == dns.RcodeNotImplemented) && m.IsEdns0() == nil
}

// queryUDP asks once. Every question has a socket of its own with a random port, and a random id, so that answers are
// hard to forge.
func (u *upstream) queryUDP(ctx context.Context, q request, timeout time.Duration) (*dns.Msg, error) {
	conn, err := u.connect(ctx, "udp")
	if err != nil {
		return nil, fmt.Errorf("connect to upstream %s: %w", u.addr, err)
	}
	defer conn.Close()
	m, err := q.exchange(ctx, conn, timeout)
	if err != nil {
		return nil, fmt.Errorf("ask upstream %s over UDP: %w", u.addr, err)
	}
	return m, nil
}

func (u *upstream) queryTCP(ctx context.Context, q request, timeout time.Duration) (*dns.Msg, error) {
	m, err := u.conns.query(ctx, q, timeout)
	if err != nil {
		return nil, fmt.Errorf("ask upstream %s over TCP: %w", u.addr, err)
	}
	return m, nil
}

// dialUpstream opens a socket in the namespace from which the upstream can be reached. from may be zero.
func (c Config) dialUpstream(ctx context.Context, network string, from netip.Addr, to netip.AddrPort) (net.Conn, error) {
	ns := c.Netns
	if slices.ContainsFunc(c.ClusterCIDRs, func(p netip.Prefix) bool { return p.Contains(to.Addr().Unmap()) }) {
		ns = c.ClusterNetns
	}

	var d net.Dialer
	switch local := netip.AddrPortFrom(from, 0); {
	case !from.IsValid():
	case network == "udp":
		d.LocalAddr = net.UDPAddrFromAddrPort(local)
	default:
		d.LocalAddr = net.TCPAddrFromAddrPort(local)
	}

	var conn net.Conn
	err := ns.Do(func() (err error) {
		conn, err = d.DialContext(ctx, network, to.String())
		return err
	})
	return conn, err
}

// exchange asks on a connection and waits for the answer until ctx ends. It ignores answers to other questions, which
// may be late or forged.
func (q request) exchange(ctx context.Context, conn net.Conn, timeout time.Duration) (*dns.Msg, error) {
	if timeout > 0 {
		conn.SetDeadline(time.Now().Add(timeout))
	}
	defer context.AfterFunc(ctx, func() { conn.SetDeadline(time.Unix(1, 0)) })()

	query := q.buildMessage()
	c := dns.Conn{Conn: conn, UDPSize: maxUDPReadSize}
	if err := c.WriteMsg(query); err != nil {
		return nil, err
	}

	for {
		var header dns.Header
		wire, err := c.ReadMsgHeader(&header)
		if errors.Is(err, dns.ErrShortRead) {
			continue
		} else if err != nil {
			return nil, err
		}

		reply := new(dns.Msg)
		err = reply.Unpack(wire)
		switch {
		case isHeaderOnlyError(reply, query):
			return new(dns.Msg).SetRcode(query, reply.Rcode), nil
		case !isReplyTo(reply, query):
		case err != nil && reply.Truncated: // in the middle of a record
			return &dns.Msg{MsgHdr: reply.MsgHdr, Question: reply.Question}, nil
		case err != nil:
			return nil, fmt.Errorf("%w: %w", errMalformed, err)
		case len(reply.Answer) < int(header.Ancount) && !reply.Truncated: // Unpack accepts a cut between two records
			return nil, fmt.Errorf("%w: %d of %d answer records", errMalformed, len(reply.Answer), header.Ancount)
		default:
			return reply, nil
		}
	}
}

// isHeaderOnlyError reports whether m is an error without a question, as servers send for a query that they cannot parse or do
// not serve. Only its response code is used, and none of these says anything about a name.
func isHeaderOnlyError(reply, sent *dns.Msg) bool {
	return reply.Response && reply.Id == sent.Id && len(reply.Question) == 0 && slices.Contains(
		[]int{dns.RcodeFormatError, dns.RcodeServerFailure, dns.RcodeNotImplemented, dns.RcodeRefused}, reply.Rcode)
}

// isReplyTo reports whether m has the id and the question that were sent.
func isReplyTo(reply, sent *dns.Msg) bool {
	if !reply.Response || reply.Id != sent.Id || len(reply.Question) != 1 {
		return false
	}
	got, want := reply.Question[0], sent.Question[0]
	return strings.EqualFold(got.Name, want.Name) && got.Qtype == want.Qtype && got.Qclass == want.Qclass
}
