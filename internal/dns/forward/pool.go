package forward

import (
	"bytes"
	"cmp"
	"context"
	"net/netip"
	"os"
	"slices"
	"sync/atomic"
	"time"

	"github.com/miekg/dns"
)

const (
	rereadEvery  = 5 * time.Second
	reprobeEvery = 30 * time.Second
)

// Pool has the upstreams of a Rule: its own, or those in the host's resolv.conf. Create it with Forwarder.NewPool. It
// is safe for concurrent use.
type Pool struct {
	f       *Forwarder
	rule    Rule
	caching *CacheConfig
	next    *Pool           // of the next Rule in the server block; may be nil
	ctx     context.Context // ends with Close
	close   context.CancelFunc

	usage    usage
	sockets  atomic.Int64 // open for the lookups
	list     atomic.Pointer[[]*upstream]
	contents []byte         // of the file when it was last read; only for load
	unread   bool           // the file could not be read the last time; only for load
	turn     atomic.Uint32  // counter for RoundRobin
	suspects chan *upstream // to be probed for a loop
}

// NewPool returns the upstreams of a Rule, and keeps them up to date until Close is called.
func (f *Forwarder) NewPool(r Rule) *Pool {
	p := &Pool{f: f, rule: r, caching: cmp.Or(r.Cache, &defaultCaching), suspects: make(chan *upstream, 16)}
	p.usage.clients = map[netip.Addr]int{}
	p.list.Store(new([]*upstream))
	p.load()
	p.ctx, p.close = context.WithCancel(f.ctx)
	f.mu.Lock()
	defer f.mu.Unlock()
	if !f.ended { // otherwise, Close may already wait for the others
		f.pools.Go(func() { p.watch(p.ctx) })
	}
	return p
}

// SetNext names the Pool of the next Rule in the same server block. It must be called before the first question.
func (p *Pool) SetNext(next *Pool) { p.next = next }

// Close ends the updates and closes idle connections. Lookups in progress go on.
func (p *Pool) Close() { p.close() }

// load sets the list from the rule, or from the file if that has changed. After an error the list stays as it is.
func (p *Pool) load() {
	addrs, changed := p.addrs()
	if !changed {
		return
	}

	list := []*upstream{}
	for i, a := range addrs {
		if slices.Contains(addrs[:i], a) {
			continue
		}
		if slices.Contains(p.f.cfg.ListenAddrs, a) && !p.rule.AllowLoop {
			p.f.cfg.Log.Warn("dns: an upstream is this server itself, so it is not used", "upstream", a)
			continue
		}
		list = append(list, p.f.newUpstream(a, &p.rule))
	}

	for _, u := range *p.list.Swap(&list) {
		u.retire()
	}
	p.f.cfg.Log.Info("dns: upstreams", "for", p.rule.String(), "addresses", addrs)
}

func (p *Pool) addrs() (addrs []netip.AddrPort, changed bool) {
	if p.rule.ResolvConf == "" {
		changed = p.contents == nil
		p.contents = []byte{}
		return p.rule.Upstreams, changed
	}

	b, err := os.ReadFile(p.rule.ResolvConf)
	if err != nil && !p.unread {
		p.f.cfg.Log.Warn("dns: reading the list of upstreams failed", "error", err)
	}

	p.unread = err != nil
	if p.contents != nil && (p.unread || bytes.Equal(b, p.contents)) {
		return nil, false
	}

	p.contents = append([]byte{}, b...)
	return slices.Insert(slices.Clone(p.rule.Upstreams), p.rule.ResolvConfIndex, ParseNameservers(b)...), true
}

// ParseNameservers are the resolvers of a resolv.conf.
func ParseNameservers(b []byte) (out []netip.AddrPort) {
	c, err := dns.ClientConfigFromReader(bytes.NewReader(bytes.TrimPrefix(b, []byte("\ufeff"))))
	if err != nil {
		return nil
	}
	for _, s := range c.Servers {
		if a, err := netip.ParseAddr(s); err == nil {
			out = append(out, netip.AddrPortFrom(a, 53))
		}
	}
	return out
}

// watch keeps the list up to date and looks for loops until ctx ends.
func (p *Pool) watch(ctx context.Context) {
	reread := time.NewTicker(rereadEvery)
	defer reread.Stop()

	reprobe := time.NewTicker(reprobeEvery)
	defer reprobe.Stop()

	for {
		select {
		case <-ctx.Done():
			for _, u := range *p.list.Load() {
				u.retire()
			}
			return
		case <-reread.C:
			p.load()
			for _, u := range *p.list.Load() {
				u.streams.expire()
			}
		case <-reprobe.C:
			for _, u := range *p.list.Load() {
				if u.loop.Load() {
					p.f.probe(ctx, u, p.rule.apex())
				}
			}
		case u := <-p.suspects:
			if !p.rule.AllowLoop {
				p.f.probe(ctx, u, p.rule.apex())
			}
		}
	}
}

// suspect has an upstream probed for a loop soon.
func (p *Pool) suspect(u *upstream) {
	select {
	case p.suspects <- u:
	default: // probes are in progress
	}
}

// HasUsableUpstream reports whether there is an upstream to ask, leaving out those that send questions back to this
// server.
func (p *Pool) HasUsableUpstream() bool {
	return slices.ContainsFunc(*p.list.Load(), func(u *upstream) bool { return !u.loop.Load() })
}

// order returns the upstreams in the order of policy Fastest: first those that work, in the order of the list,
// then those that are much slower, then those that are down. It skips upstreams that lead back to this server.
func (p *Pool) order(now time.Time) []*upstream {
	var up, slow, down []*upstream
	best := time.Hour // nothing takes so long
	for _, u := range *p.list.Load() {
		if rtt := u.usual(now); rtt > 0 && !u.loop.Load() && !u.isDown(now) {
			best = min(best, rtt)
		}
	}

	for _, u := range *p.list.Load() {
		switch {
		case u.loop.Load():
		case u.isDown(now):
			down = append(down, u)
		case u.usual(now) > 4*best+20*time.Millisecond:
			slow = append(slow, u)
		default:
			up = append(up, u)
		}
	}
	return slices.Concat(up, slow, down)
}
