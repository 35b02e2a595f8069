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
	reloadInterval    = 5 * time.Second
	loopProbeInterval = 30 * time.Second
)

// Pool has the upstreams of a Rule: its own, or those in the host's resolv.conf. Create it with Forwarder.NewPool. It
// is safe for concurrent use.
type Pool struct {
	forwarder   *Forwarder
	rule        Rule
	cacheConfig *CacheConfig
	next        *Pool           // of the next Rule in the server block; may be nil
	ctx         context.Context // ends with Close
	cancel      context.CancelFunc

	usage             poolUsage
	openSockets       atomic.Int64 // open for the lookups
	upstreams         atomic.Pointer[[]*upstream]
	resolvConfData    []byte         // of the file when it was last read; only for load
	resolvConfFailed  bool           // the file could not be read the last time; only for load
	roundRobinCounter atomic.Uint32  // counter for RoundRobin
	loopProbes        chan *upstream // to be probed for a loop
}

// NewPool returns the upstreams of a Rule, and keeps them up to date until Close is called.
func (f *Forwarder) NewPool(r Rule) *Pool {
	p := &Pool{forwarder: f, rule: r, cacheConfig: cmp.Or(r.Cache, &defaultCacheConfig), loopProbes: make(chan *upstream, 16)}
	p.usage.waitersByClient = map[netip.Addr]int{}
	p.upstreams.Store(new([]*upstream))
	p.reloadUpstreams()
	p.ctx, p.cancel = context.WithCancel(f.ctx)
	f.mu.Lock()
	defer f.mu.Unlock()
	if !f.closed { // otherwise, Close may already wait for the others
		f.poolsWG.Go(func() { p.watchUpstreams(p.ctx) })
	}
	return p
}

// SetNext names the Pool of the next Rule in the same server block. It must be called before the first question.
func (p *Pool) SetNext(next *Pool) { p.next = next }

// Close ends the updates and closes idle connections. Lookups in progress go on.
func (p *Pool) Close() { p.cancel() }

// reloadUpstreams sets the list from the rule, or from the file if that has changed. After an error the list stays as it is.
func (p *Pool) reloadUpstreams() {
	addrs, changed := p.readUpstreamAddrs()
	if !changed {
		return
	}

	list := []*upstream{}
	for i, a := range addrs {
		if slices.Contains(addrs[:i], a) {
			continue
		}
		if slices.Contains(p.forwarder.cfg.ListenAddrs, a) && !p.rule.AllowLoop {
			p.forwarder.cfg.Log.Warn("dns: an upstream is this server itself, so it is not used", "upstream", a)
			continue
		}
		list = append(list, p.forwarder.newUpstream(a, &p.rule))
	}

	for _, u := range *p.upstreams.Swap(&list) {
		u.closeConns()
	}
	p.forwarder.cfg.Log.Info("dns: upstreams", "for", p.rule.String(), "addresses", addrs)
}

func (p *Pool) readUpstreamAddrs() (addrs []netip.AddrPort, changed bool) {
	if p.rule.ResolvConf == "" {
		changed = p.resolvConfData == nil
		p.resolvConfData = []byte{}
		return p.rule.Upstreams, changed
	}

	b, err := os.ReadFile(p.rule.ResolvConf)
	if err != nil && !p.resolvConfFailed {
		p.forwarder.cfg.Log.Warn("dns: reading the list of upstreams failed", "error", err)
	}

	p.resolvConfFailed = err != nil
	if p.resolvConfData != nil && (p.resolvConfFailed || bytes.Equal(b, p.resolvConfData)) {
		return nil, false
	}

	p.resolvConfData = append([]byte{}, b...)
	return slices.Insert(slices.Clone(p.rule.Upstreams), p.rule.ResolvConfIndex, ParseNameservers(b)...), true
}

// ParseNameservers are the resolvers of a resolv.conf.
func ParseNameservers(resolvConf []byte) (addrs []netip.AddrPort) {
	c, err := dns.ClientConfigFromReader(bytes.NewReader(bytes.TrimPrefix(resolvConf, []byte("\ufeff"))))
	if err != nil {
		return nil
	}
	for _, s := range c.Servers {
		if a, err := netip.ParseAddr(s); err == nil {
			addrs = append(addrs, netip.AddrPortFrom(a, 53))
		}
	}
	return addrs
}

// watchUpstreams keeps the list up to date and looks for loops until ctx ends.
func (p *Pool) watchUpstreams(ctx context.Context) {
	reloadTicker := time.NewTicker(reloadInterval)
	defer reloadTicker.Stop()

	probeTicker := time.NewTicker(loopProbeInterval)
	defer probeTicker.Stop()

	for {
		select {
		case <-ctx.Done():
			for _, u := range *p.upstreams.Load() {
				u.closeConns()
			}
			return
		case <-reloadTicker.C:
			p.reloadUpstreams()
			for _, u := range *p.upstreams.Load() {
				u.conns.closeExpired()
			}
		case <-probeTicker.C:
			for _, u := range *p.upstreams.Load() {
				if u.looping.Load() {
					p.forwarder.probeForLoop(ctx, u, p.rule.effectiveZone())
				}
			}
		case u := <-p.loopProbes:
			if !p.rule.AllowLoop {
				p.forwarder.probeForLoop(ctx, u, p.rule.effectiveZone())
			}
		}
	}
}

// scheduleLoopProbe has an upstream probed for a loop soon.
func (p *Pool) scheduleLoopProbe(u *upstream) {
	select {
	case p.loopProbes <- u:
	default: // probes are in progress
	}
}

// HasUsableUpstream reports whether there is an upstream to ask, leaving out those that send questions back to this
// server.
func (p *Pool) HasUsableUpstream() bool {
	return slices.ContainsFunc(*p.upstreams.Load(), func(u *upstream) bool { return !u.looping.Load() })
}

// orderByLatency returns the upstreams in the order of policy Fastest: first those that work, in the order of the list,
// then those that are much slower, then those that are down. It skips upstreams that lead back to this server.
func (p *Pool) orderByLatency(now time.Time) []*upstream {
	var up, slow, down []*upstream
	best := time.Hour // nothing takes so long
	for _, u := range *p.upstreams.Load() {
		if rtt := u.estimatedRTT(now); rtt > 0 && !u.looping.Load() && !u.isDown(now) {
			best = min(best, rtt)
		}
	}

	for _, u := range *p.upstreams.Load() {
		switch {
		case u.looping.Load():
		case u.isDown(now):
			down = append(down, u)
		case u.estimatedRTT(now) > 4*best+20*time.Millisecond:
			slow = append(slow, u)
		default:
			up = append(up, u)
		}
	}
	return slices.Concat(up, slow, down)
}
