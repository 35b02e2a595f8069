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
	downAfter = 2
	downFor   = 10 * time.Second
	rttForget = 10 * time.Second // half-life of the round-trip time of an upstream that is not asked
)

// upstream is one resolver. It is safe for concurrent use.
type upstream struct {
	addr      netip.AddrPort
	connect   func(ctx context.Context, network string) (net.Conn, error)
	streams   streams
	noUDP     bool
	preferUDP bool

	asked  atomic.Bool  // it was asked at least once, so it was or will be probed for a loop
	loop   atomic.Bool  // it sends our questions back to this server
	failed atomic.Int32 // failures in a row
	beaten atomic.Int32 // calls of overtaken in a row
	down   atomic.Int64 // unix nanoseconds until which other upstreams are preferred

	checking     atomic.Bool  // health checks are in progress
	failedChecks atomic.Int64 // in a row

	rtt   atomic.Int64 // smoothed, in nanoseconds; 0: not known
	rttAt atomic.Int64 // when it was measured, in unix nanoseconds
}

func (f *Forwarder) newUpstream(a netip.AddrPort, r *Rule) *upstream {
	t, secure := r.TLS[a]
	u := &upstream{addr: a, noUDP: r.ForceTCP || secure, preferUDP: r.PreferUDP}
	u.connect = func(ctx context.Context, network string) (net.Conn, error) {
		return f.dial(ctx, network, r.SourceAddr, a)
	}

	u.streams.connect = u.connect
	u.streams.reuse = r.ConnReuse
	if secure {
		u.streams.tls = &tls.Config{
			ServerName:   cmp.Or(t.ServerName, a.Addr().String()),
			RootCAs:      t.RootCAs,
			Certificates: t.Certificates,
			MinVersion:   tls.VersionTLS12,
		}
	}
	return u
}

// took records how long an answer took, smoothed as in RFC 6298. With atLeast, d is the time without an answer.
func (u *upstream) took(d time.Duration, now time.Time, atLeast bool) {
	old := time.Duration(u.rtt.Load())
	switch {
	case atLeast && d <= old:
		return
	case old > 0:
		d = old + (d-old)/8
	}
	u.rtt.Store(int64(max(d, 1)))
	u.rttAt.Store(now.UnixNano())
}

// usual is how long the upstream usually needs for an answer, 0 when that is not known. It shrinks with time, so that a
// slow upstream gets another chance.
func (u *upstream) usual(now time.Time) time.Duration {
	idle := now.UnixNano() - u.rttAt.Load()
	return time.Duration(u.rtt.Load() >> min(max(idle, 0)/int64(rttForget), 62))
}

// note counts failures, which decide about the order of upstreams. It reports whether u has just gone down.
func (u *upstream) note(err error, now time.Time) bool {
	if err == nil {
		u.failed.Store(0)
		u.beaten.Store(0)
		u.down.Store(0)
		return false
	}
	n := u.failed.Add(1)
	if n >= downAfter {
		u.down.Store(now.Add(downFor).UnixNano())
	}
	return n == downAfter
}

// overtaken records that an upstream which was asked later has answered first. After downAfter times in a row, others
// are preferred: u may be silent, and no question waits long enough to find out.
func (u *upstream) overtaken(now time.Time) {
	if u.beaten.Add(1) >= downAfter {
		u.down.Store(now.Add(downFor).UnixNano())
	}
}

func (u *upstream) isDown(now time.Time) bool { return u.down.Load() > now.UnixNano() }

// retire closes idle connections when u is no longer in use.
func (u *upstream) retire() { u.streams.close() }
