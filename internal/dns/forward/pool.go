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
	reloadInterval    = 5 * time.Second  // how often resolv.conf is read and idle connections are expired
	loopProbeInterval = 30 * time.Second // how often a looping upstream is probed again
)

// Pool holds the upstreams of a Rule: those that the Rule lists, and those in its resolv.conf. Create it with
// Forwarder.NewPool. It is safe for concurrent use.
type Pool struct {
	forwarder   *Forwarder
	rule        Rule
	cacheConfig *CacheConfig
	next        *Pool           // pool of the next Rule in the server block, or nil
	ctx         context.Context // canceled by Close
	cancel      context.CancelFunc

	usage       poolUsage
	openSockets atomic.Int64 // sockets that races have open
	upstreams   atomic.Pointer[[]*upstream]

	// Only reloadUpstreams uses these two fields.
	resolvConfData   []byte // contents at the last read; nil before the first load
	resolvConfFailed bool   // the last read failed

	roundRobinCounter atomic.Uint32
	loopProbeQueue    chan *upstream // upstreams that are waiting to be probed for a loop
}

// NewPool returns the Pool for a Rule. The Pool keeps its upstreams up to date until it is closed.
func (f *Forwarder) NewPool(rule Rule) *Pool {
	p := &Pool{
		forwarder:      f,
		rule:           rule,
		cacheConfig:    cmp.Or(rule.Cache, &defaultCacheConfig),
		usage:          poolUsage{waitersByClient: map[netip.Addr]int{}},
		loopProbeQueue: make(chan *upstream, 16),
	}
	p.upstreams.Store(new([]*upstream))
	p.reloadUpstreams()
	p.ctx, p.cancel = context.WithCancel(f.ctx)

	f.mu.Lock()
	defer f.mu.Unlock()
	if !f.closed { // starting a goroutine after Close would race with poolsWG.Wait
		f.poolsWG.Go(func() { p.watchUpstreams(p.ctx) })
	}
	return p
}

// SetNext links p to the Pool of the next Rule in the same server block. It must be called before the first query.
func (p *Pool) SetNext(next *Pool) { p.next = next }

// Close stops the pool's background work and closes its idle connections. Running lookups continue.
func (p *Pool) Close() { p.cancel() }

// reloadUpstreams rebuilds the list of upstreams on the first call, and whenever resolv.conf has changed. If the file
// cannot be read, it keeps the current list.
func (p *Pool) reloadUpstreams() {
	addrs, changed := p.readUpstreamAddrs()
	if !changed {
		return
	}

	cfg := &p.forwarder.cfg
	upstreams := []*upstream{}
	for i, addr := range addrs {
		if slices.Contains(addrs[:i], addr) {
			continue // duplicate
		}
		if slices.Contains(cfg.ListenAddrs, addr) && !p.rule.AllowLoop {
			cfg.Log.Warn("dns: an upstream is this server itself, so it is not used", "upstream", addr)
			continue
		}
		upstreams = append(upstreams, p.forwarder.newUpstream(addr, &p.rule))
	}

	old := p.upstreams.Swap(&upstreams)
	for _, u := range *old {
		u.closeConns()
	}
	cfg.Log.Info("dns: upstreams", "for", p.rule.String(), "addresses", addrs)
}

// readUpstreamAddrs returns the addresses from the Rule and its resolv.conf. changed is false if the result of the
// previous call still applies.
func (p *Pool) readUpstreamAddrs() (addrs []netip.AddrPort, changed bool) {
	firstLoad := p.resolvConfData == nil
	if p.rule.ResolvConf == "" {
		p.resolvConfData = []byte{} // mark the first load as done
		return p.rule.Upstreams, firstLoad
	}

	data, err := os.ReadFile(p.rule.ResolvConf)
	if err != nil && !p.resolvConfFailed { // log only the first failure in a row
		p.forwarder.cfg.Log.Warn("dns: reading the list of upstreams failed", "error", err)
	}
	p.resolvConfFailed = err != nil
	if !firstLoad && (p.resolvConfFailed || bytes.Equal(data, p.resolvConfData)) {
		return nil, false
	}
	p.resolvConfData = append([]byte{}, data...) // non-nil even for an empty file, to mark the first load as done

	addrs = slices.Clone(p.rule.Upstreams)
	addrs = slices.Insert(addrs, p.rule.ResolvConfIndex, ParseNameservers(data)...)
	return addrs, true
}

// ParseNameservers returns the nameservers in a resolv.conf file, with port 53. It skips entries that are not IP
// addresses.
func ParseNameservers(resolvConf []byte) (addrs []netip.AddrPort) {
	resolvConf = bytes.TrimPrefix(resolvConf, []byte("\ufeff")) // byte order mark
	config, err := dns.ClientConfigFromReader(bytes.NewReader(resolvConf))
	if err != nil {
		return nil
	}

	for _, server := range config.Servers {
		if addr, err := netip.ParseAddr(server); err == nil {
			addrs = append(addrs, netip.AddrPortFrom(addr, 53))
		}
	}
	return addrs
}

// watchUpstreams reloads the upstreams, expires their idle connections and probes them for loops, until ctx is done.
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
		case <-probeTicker.C: // check whether known loops have ended
			for _, u := range *p.upstreams.Load() {
				if u.loopsBack.Load() {
					p.forwarder.probeForLoop(ctx, u, p.rule.effectiveZone())
				}
			}
		case u := <-p.loopProbeQueue:
			if !p.rule.AllowLoop {
				p.forwarder.probeForLoop(ctx, u, p.rule.effectiveZone())
			}
		}
	}
}

// scheduleLoopProbe queues an upstream to be probed for a loop. It never blocks.
func (p *Pool) scheduleLoopProbe(u *upstream) {
	select {
	case p.loopProbeQueue <- u:
	default: // the queue is full
	}
}

// HasUsableUpstream reports whether the pool has an upstream that does not loop back to this server.
func (p *Pool) HasUsableUpstream() bool {
	return slices.ContainsFunc(*p.upstreams.Load(), func(u *upstream) bool { return !u.loopsBack.Load() })
}

// orderByLatency returns the upstreams in the order in which the Fastest policy tries them. Healthy upstreams come
// first in their configured order, then those that are much slower than the best one, then those that are down.
// Upstreams that loop back to this server are left out.
func (p *Pool) orderByLatency(now time.Time) []*upstream {
	bestRTT := time.Hour // longer than any real round trip
	for _, u := range *p.upstreams.Load() {
		rtt := u.estimatedRTT(now)
		if rtt > 0 && !u.loopsBack.Load() && !u.isDown(now) {
			bestRTT = min(bestRTT, rtt)
		}
	}
	slowThreshold := 4*bestRTT + 20*time.Millisecond

	var healthy, slow, down []*upstream
	for _, u := range *p.upstreams.Load() {
		switch {
		case u.loopsBack.Load():
			continue
		case u.isDown(now):
			down = append(down, u)
		case u.estimatedRTT(now) > slowThreshold:
			slow = append(slow, u)
		default:
			healthy = append(healthy, u)
		}
	}
	return slices.Concat(healthy, slow, down)
}
