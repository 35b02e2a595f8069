package forward

import (
	"cmp"
	"context"
	"crypto/tls"
	"net"
	"net/netip"
	"sync/atomic"
	"time"
)

const (
	maxConsecutiveFailures = 2                // an upstream counts as down after this many failed or overtaken queries
	downTimeout            = 10 * time.Second // how long an upstream counts as down
	rttHalfLife            = 10 * time.Second // how fast the RTT estimate of an unused upstream decays
)

// upstream is one DNS server that queries are forwarded to. It is safe for concurrent use.
type upstream struct {
	addr      netip.AddrPort
	connect   func(ctx context.Context, network string) (net.Conn, error)
	conns     connPool
	tcpOnly   bool
	preferUDP bool

	everQueried         atomic.Bool // the first query triggers a check for a forwarding loop
	loopsBack           atomic.Bool // the upstream forwards queries back to this server
	consecutiveFailures atomic.Int32
	lostRaces           atomic.Int32 // consecutive queries that another upstream, asked later, answered first
	downUntil           atomic.Int64 // other upstreams are preferred until this time, in Unix nanoseconds

	healthCheckRunning atomic.Bool
	failedHealthChecks atomic.Int64 // reset by a successful check

	rtt           atomic.Int64 // smoothed round-trip time in nanoseconds; 0 if unknown
	rttMeasuredAt atomic.Int64 // in Unix nanoseconds
}

func (f *Forwarder) newUpstream(addr netip.AddrPort, rule *Rule) *upstream {
	tlsConfig, useTLS := rule.TLS[addr]
	u := &upstream{addr: addr, tcpOnly: rule.ForceTCP || useTLS, preferUDP: rule.PreferUDP}
	u.connect = func(ctx context.Context, network string) (net.Conn, error) {
		return f.dial(ctx, network, rule.SourceAddr, addr)
	}

	u.conns.connect = u.connect
	u.conns.reuseLimits = rule.ConnReuse
	if useTLS {
		u.conns.tlsConfig = &tls.Config{
			ServerName:   cmp.Or(tlsConfig.ServerName, addr.Addr().String()),
			RootCAs:      tlsConfig.RootCAs,
			Certificates: tlsConfig.Certificates,
			MinVersion:   tls.VersionTLS12,
		}
	}
	return u
}

// recordRTT adds a sample to the smoothed round-trip time, as in RFC 6298.
func (u *upstream) recordRTT(sample time.Duration, now time.Time) {
	smoothed := sample
	if old := time.Duration(u.rtt.Load()); old > 0 {
		smoothed = old + (sample-old)/8
	}
	u.rtt.Store(int64(max(smoothed, 1)))
	u.rttMeasuredAt.Store(now.UnixNano())
}

// recordUnanswered records how long a query waited without an answer. That is only a lower bound for the round-trip
// time, so it can raise the estimate but never lower it.
func (u *upstream) recordUnanswered(waited time.Duration, now time.Time) {
	if waited > time.Duration(u.rtt.Load()) {
		u.recordRTT(waited, now)
	}
}

// estimatedRTT returns the upstream's expected round-trip time, or 0 if it is unknown. The estimate decays while the
// upstream is unused, so that a slow one eventually gets another chance.
func (u *upstream) estimatedRTT(now time.Time) time.Duration {
	age := max(now.UnixNano()-u.rttMeasuredAt.Load(), 0)
	halfLives := min(age/int64(rttHalfLife), 62)
	return time.Duration(u.rtt.Load() >> halfLives)
}

// recordOutcome updates the failure counts, which affect the order in which upstreams are tried. It reports whether
// this failure has just made the upstream count as down.
func (u *upstream) recordOutcome(err error, now time.Time) (wentDown bool) {
	if err == nil {
		u.consecutiveFailures.Store(0)
		u.lostRaces.Store(0)
		u.downUntil.Store(0)
		return false
	}

	failures := u.consecutiveFailures.Add(1)
	if failures >= maxConsecutiveFailures {
		u.downUntil.Store(now.Add(downTimeout).UnixNano())
	}
	return failures == maxConsecutiveFailures
}

// recordLostRace records that u was overtaken by an upstream that was queried later. Repeated losses mark u as down.
// Otherwise a dead upstream would go unnoticed, because each race ends before the query to u times out.
func (u *upstream) recordLostRace(now time.Time) {
	lostRaces := u.lostRaces.Add(1)
	if lostRaces >= maxConsecutiveFailures {
		u.downUntil.Store(now.Add(downTimeout).UnixNano())
	}
}

func (u *upstream) isDown(now time.Time) bool { return u.downUntil.Load() > now.UnixNano() }

// closeConns closes the idle connections of an upstream that is no longer used.
func (u *upstream) closeConns() { u.conns.close() }
