package forward

import (
	"context"
	"crypto/rand"
	"fmt"
	"strings"
	"sync/atomic"

	mdns "github.com/miekg/dns"

	"minato/internal/dns"
)

// probeForLoop finds out whether an upstream sends our questions back to this server, where they would loop until the time is
// over. It asks for a random name that nobody can guess (CVE-2026-26018), and looks whether that question arrives here.
// The name is in the zone for which the upstream is asked, because a stub domain's server may send all others here.
func (f *Forwarder) probeForLoop(ctx context.Context, u *upstream, zone string) {
	var b [16]byte
	rand.Read(b[:])
	name, ok := dns.ParseName(fmt.Sprintf("%x.%x.%s", b[:8], b[8:], strings.TrimSuffix(zone, ".")))
	if !ok { // too long
		return
	}

	var loopedBack atomic.Bool
	f.probes.Store(name, &loopedBack)
	defer f.probes.Delete(name)

	ctx, cancel := context.WithTimeout(ctx, attemptTimeout)
	defer cancel()

	_, err := u.query(ctx, request{Query: Query{Name: name, Type: mdns.TypeHINFO}}, 0)
	switch was := u.looping.Load(); {
	case loopedBack.Load() && !was:
		f.cfg.Log.Warn("dns: an upstream sends questions back to this server, so it is not used until that ends",
			"upstream", u.addr)
		u.looping.Store(true)
	case !loopedBack.Load() && was && err == nil:
		f.cfg.Log.Info("dns: an upstream no longer sends questions back, so it is used again", "upstream", u.addr)
		u.looping.Store(false)
	}
}

// DetectLoop must be called for every question of type HINFO. It reports whether the question is one of our own probes,
// which an upstream has sent back.
func (f *Forwarder) DetectLoop(name []byte) bool {
	back, ok := f.probes.Load(string(name))
	if ok {
		back.(*atomic.Bool).Store(true)
	}
	return ok
}
