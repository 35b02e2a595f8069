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

// probeForLoop checks whether an upstream forwards queries back to this server, where they would loop until they time
// out. It queries a random name that nobody can guess (CVE-2026-26018), and checks whether that query arrives here. It
// stores the result in u.looping.
//
// The name is inside the zone that the upstream serves, because the server of a stub domain may legitimately forward
// all other names back here.
func (f *Forwarder) probeForLoop(ctx context.Context, u *upstream, zone string) {
	var random [16]byte
	rand.Read(random[:])
	text := fmt.Sprintf("%x.%x.%s", random[:8], random[8:], strings.TrimSuffix(zone, "."))
	name, ok := dns.ParseName(text)
	if !ok { // too long
		return
	}

	var loopedBack atomic.Bool // set by DetectLoop
	f.runningLoopProbes.Store(name, &loopedBack)
	defer f.runningLoopProbes.Delete(name)

	ctx, cancel := context.WithTimeout(ctx, attemptTimeout)
	defer cancel()
	_, err := u.query(ctx, request{Query: Query{Name: name, Type: mdns.TypeHINFO}}, noTimeout)

	wasLooping := u.loopsBack.Load()
	switch {
	case loopedBack.Load() && !wasLooping:
		f.cfg.Log.Warn("dns: an upstream sends questions back to this server, so it is not used until that ends",
			"upstream", u.addr)
		u.loopsBack.Store(true)
	case !loopedBack.Load() && wasLooping && err == nil: // the upstream answered the probe itself
		f.cfg.Log.Info("dns: an upstream no longer sends questions back, so it is used again", "upstream", u.addr)
		u.loopsBack.Store(false)
	}
}

// DetectLoop reports whether a query for a wire name is one of this server's loop probes, sent back by an upstream. The
// server must call it for every HINFO query.
func (f *Forwarder) DetectLoop(name []byte) bool {
	loopedBack, ok := f.runningLoopProbes.Load(string(name))
	if ok {
		loopedBack.(*atomic.Bool).Store(true)
	}
	return ok
}
