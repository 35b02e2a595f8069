package upstream

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"
	"weak"

	"minato/internal/model"
	"minato/internal/proxy/message"
	"minato/internal/route"
)

// externalName is the name behind a pool, with the circumstances in which it was last followed. It is immutable.
type externalName struct {
	route.ExternalAddr
	plan      weak.Pointer[route.Plan] // an idle pool must not keep an old snapshot
	expiresAt time.Time
}

// refreshExternal gives a pool of an ExternalName Service or of a Server the endpoints that its name has now.
func (p *Pool) refreshExternal() error {
	for {
		current := p.external.Load()
		if current == nil {
			return nil
		}

		resolver := p.dialer.Resolver
		plan := resolver.Plan()
		if current.plan.Value() == plan && time.Now().Before(current.expiresAt) {
			return nil
		}

		keys, err := resolver.resolveBackends(p.dialer.BaseContext, resolveTarget{current.ExternalAddr, p.server}, model.TCP)
		next := &externalName{ExternalAddr: current.ExternalAddr}
		if err == nil {
			next.plan = weak.Make(plan)
			next.expiresAt = time.Now().Add(time.Second)
		}

		switch {
		case !p.setExternal(next, keys): // it has another name by now
		case err != nil:
			return message.DialError{Err: err}
		default:
			return nil
		}
	}
}

// setExternal makes the addresses of a name the endpoints of the pool. If the pool has another name by now, it changes
// nothing and returns false.
func (p *Pool) setExternal(e *externalName, keys []backendKey) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if now := p.external.Load(); now == nil || now.ExternalAddr != e.ExternalAddr {
		return false
	}
	p.setEndpointsLocked(keys)
	p.external.Store(e)
	return true
}

const (
	dnsFreshTTL    = 5 * time.Second // after which an answer of DNS is renewed in the background
	dnsStaleTTL    = time.Minute     // after which requests wait for the new one
	lookupTimeout  = 10 * time.Second
	maxCachedNames = 4096
)

// lookupCache has the recent answers of DNS. All requests for a name share one query.
type lookupCache struct {
	mu     sync.Mutex
	byHost map[string]*lookupEntry
}

type lookupEntry struct {
	addrs     []netip.Addr
	err       error
	updatedAt time.Time
	queryDone chan struct{} // closed at the end of the query; nil if there is none
}

func (d *Dialer) lookupHost(ctx context.Context, host string) ([]netip.Addr, error) {
	if a, err := netip.ParseAddr(strings.TrimSuffix(host, ".")); err == nil {
		return []netip.Addr{a}, nil
	}

	// With search domains, a namespace "com" could answer for "example.com". None can answer for a single label.
	if strings.Contains(host, ".") && !strings.HasSuffix(host, ".") {
		host += "."
	}

	cache := &d.dnsCache
	cache.mu.Lock()
	entry := cache.entryLocked(host)
	age := time.Since(entry.updatedAt)
	if age >= dnsFreshTTL && entry.queryDone == nil {
		entry.queryDone = make(chan struct{})
		go d.refreshLookup(strings.Clone(host), entry)
	}

	queryDone := entry.queryDone
	if age >= dnsStaleTTL || (age >= dnsFreshTTL && entry.err != nil) {
		cache.mu.Unlock()
		select {
		case <-queryDone:
		case <-ctx.Done():
			return nil, ctx.Err()
		}
		cache.mu.Lock()
	}
	defer cache.mu.Unlock()

	return entry.addrs, entry.err
}

// entryLocked returns the entry for a name, which may be a new one. The mutex is held.
func (c *lookupCache) entryLocked(host string) *lookupEntry {
	if c.byHost[host] == nil {
		evictIfFull(&c.byHost)
		c.byHost[strings.Clone(host)] = &lookupEntry{}
	}
	return c.byHost[host]
}

// evictIfFull prepares a map for another entry. At maxCachedNames it drops any other one, and returns that.
func evictIfFull[K comparable, V any](m *map[K]*V) (evicted *V) {
	if *m == nil {
		*m = map[K]*V{}
	}
	if len(*m) >= maxCachedNames {
		for key, v := range *m {
			delete(*m, key)
			return v
		}
	}
	return nil
}

// NewLookupFunc returns a Dialer.Lookup that asks some servers in turn, until one knows whether the name exists.
// Without servers, it asks those of resolv.conf.
func NewLookupFunc(servers []netip.AddrPort) func(context.Context, string) ([]netip.Addr, error) {
	return func(ctx context.Context, host string) (addrs []netip.Addr, err error) {
		if len(servers) == 0 {
			return net.DefaultResolver.LookupNetIP(ctx, "ip", host)
		}

		for _, server := range servers {
			resolver := net.Resolver{
				PreferGo: true,
				Dial: func(ctx context.Context, network, _ string) (net.Conn, error) {
					return new(net.Dialer).DialContext(ctx, network, server.String())
				},
			}
			queryCtx, cancel := context.WithTimeout(ctx, lookupTimeout/time.Duration(len(servers)))
			addrs, err = resolver.LookupNetIP(queryCtx, "ip", host)
			cancel()
			if isDefinitiveAnswer(err) {
				break
			}
		}
		return addrs, err
	}
}

// isDefinitiveAnswer reports whether DNS has said if a name exists.
func isDefinitiveAnswer(err error) bool {
	dnsErr, ok := errors.AsType[*net.DNSError](err)
	return err == nil || (ok && dnsErr.IsNotFound)
}

// refreshLookup asks DNS. The last addresses stay while its servers fail, but not if the name is gone.
func (d *Dialer) refreshLookup(host string, entry *lookupEntry) {
	ctx, cancel := context.WithTimeout(d.BaseContext, lookupTimeout)
	defer cancel()
	addrs, err := d.Lookup(ctx, host)
	d.dnsCache.mu.Lock()
	defer d.dnsCache.mu.Unlock()
	if isDefinitiveAnswer(err) || len(entry.addrs) == 0 {
		entry.addrs = uniqueAddrs(addrs)
		entry.err = err
	}
	close(entry.queryDone)
	entry.updatedAt = time.Now()
	entry.queryDone = nil
}

// uniqueAddrs keeps the order of the resolver, which has the addresses first to which there is a route.
func uniqueAddrs(addrs []netip.Addr) (all []netip.Addr) {
	for _, a := range addrs {
		a = a.Unmap()
		if !slices.Contains(all, a) {
			all = append(all, a)
		}
	}
	return all
}
