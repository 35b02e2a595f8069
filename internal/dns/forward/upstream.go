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
	maxConsecutiveFailures = 2
	downTimeout            = 10 * time.Second
	rttHalfLife            = 10 * time.Second // half-life of the round-trip time of an upstream that is not asked
)

// upstream is one resolver. It is safe for concurrent use.
type upstream struct {
	addr      netip.AddrPort
	connect   func(ctx context.Context, network string) (net.Conn, error)
	conns     connPool
	tcpOnly   bool
	preferUDP bool

	everQueried atomic.Bool  // it was asked at least once, so it was or will be probed for a loop
	looping     atomic.Bool  // it sends our questions back to this server
	failures    atomic.Int32 // failures in a row
	lostRaces   atomic.Int32 // calls of overtaken in a row
	downUntil   atomic.Int64 // unix nanoseconds until which other upstreams are preferred

	healthCheckRunning atomic.Bool  // health checks are in progress
	failedHealthChecks atomic.Int64 // in a row

	rtt           atomic.Int64 // smoothed, in nanoseconds; 0: not known
	rttMeasuredAt atomic.Int64 // when it was measured, in unix nanoseconds
}

func (f *Forwarder) newUpstream(addr netip.AddrPort, rule *Rule) *upstream {
	tlsConfig, useTLS := rule.TLS[addr]
	u := &upstream{addr: addr, tcpOnly: rule.ForceTCP || useTLS, preferUDP: rule.PreferUDP}
	u.connect = func(ctx context.Context, network string) (net.Conn, error) {
		return f.dial(ctx, network, rule.SourceAddr, addr)
	}

	u.conns.connect = u.connect
	u.conns.reuse = rule.ConnReuse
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

// recordRTT records how long an answer took, smoothed as in RFC 6298. With atLeast, d is the time without an answer.
func (u *upstream) recordRTT(d time.Duration, now time.Time, atLeast bool) {
	old := time.Duration(u.rtt.Load())
	switch {
	case atLeast && d <= old:
		return
	case old > 0:
		d = old + (d-old)/8
	}
	u.rtt.Store(int64(max(d, 1)))
	u.rttMeasuredAt.Store(now.UnixNano())
}

// estimatedRTT is how long the upstream usually needs for an answer, 0 when that is not known. It shrinks with time, so that a
// slow upstream gets another chance.
func (u *upstream) estimatedRTT(now time.Time) time.Duration {
	idle := now.UnixNano() - u.rttMeasuredAt.Load()
	return time.Duration(u.rtt.Load() >> min(max(idle, 0)/int64(rttHalfLife), 62))
}

// recordOutcome counts failures, which decide about the order of upstreams. It reports whether u has just gone down.
func (u *upstream) recordOutcome(err error, now time.Time) bool {
	if err == nil {
		u.failures.Store(0)
		u.lostRaces.Store(0)
		u.downUntil.Store(0)
		return false
	}
	n := u.failures.Add(1)
	if n >= maxConsecutiveFailures {
		u.downUntil.Store(now.Add(downTimeout).UnixNano())
	}
	return n == maxConsecutiveFailures
}

// recordLostRace records that an upstream which was asked later has answered first. After maxConsecutiveFailures times in a row, others
// are preferred: u may be silent, and no question waits long enough to find out.
func (u *upstream) recordLostRace(now time.Time) {
	if u.lostRaces.Add(1) >= maxConsecutiveFailures {
		u.downUntil.Store(now.Add(downTimeout).UnixNano())
	}
}

func (u *upstream) isDown(now time.Time) bool { return u.downUntil.Load() > now.UnixNano() }

// closeConns closes idle connections when u is no longer in use.
func (u *upstream) closeConns() { u.conns.close() }
