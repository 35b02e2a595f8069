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
)

const (
	dnsFreshTTL   = 5 * time.Second // an older DNS answer is still used, but refreshed in the background
	dnsStaleTTL   = time.Minute     // an older DNS answer is not used; requests wait for the refresh
	lookupTimeout = 10 * time.Second
	// maxCachedNames limits both the DNS cache and the number of server pools.
	maxCachedNames = 4096
)

// dnsCache caches recent DNS answers. Concurrent requests for the same name share one query.
type dnsCache struct {
	mu     sync.Mutex
	byHost map[string]*dnsCacheEntry
}

// entryLocked returns the entry for host, and creates it if needed. The caller must hold c.mu.
func (c *dnsCache) entryLocked(host string) *dnsCacheEntry {
	if c.byHost[host] == nil {
		evictIfFull(&c.byHost)
		c.byHost[strings.Clone(host)] = &dnsCacheEntry{}
	}
	return c.byHost[host]
}

type dnsCacheEntry struct {
	addrs     []netip.Addr
	err       error
	updatedAt time.Time
	queryDone chan struct{} // closed when the running query finishes; nil if none is running
}

// lookupHost returns the addresses of host, from the DNS cache if possible.
func (d *Dialer) lookupHost(ctx context.Context, host string) ([]netip.Addr, error) {
	if a, err := netip.ParseAddr(strings.TrimSuffix(host, ".")); err == nil {
		return []netip.Addr{a}, nil
	}

	// Add a trailing dot to disable the search domains. Otherwise a Service "example" in a namespace "com" could answer
	// for "example.com". A name without a dot cannot be hijacked like this.
	if strings.Contains(host, ".") && !strings.HasSuffix(host, ".") {
		host += "."
	}

	cache := &d.dnsCache
	cache.mu.Lock()
	entry := cache.entryLocked(host)
	age := time.Since(entry.updatedAt)
	// Refresh an answer that is no longer fresh in the background, unless a query is already running.
	if age >= dnsFreshTTL && entry.queryDone == nil {
		entry.queryDone = make(chan struct{})
		go d.refreshLookup(strings.Clone(host), entry)
	}

	// Wait for the refresh only if the cached answer is unusable: missing, too old, or an outdated error.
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

// evictIfFull prepares a map for one more entry. It allocates a nil map. If the map has maxCachedNames entries, it
// deletes an arbitrary one and returns its value.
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

// NewLookupFunc returns a function for Dialer.Lookup that queries the DNS servers in order, until one gives a
// definitive answer. If servers is empty, it uses the servers in resolv.conf.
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

			// Each server gets an equal share of the total time.
			timeout := lookupTimeout / time.Duration(len(servers))
			queryCtx, cancel := context.WithTimeout(ctx, timeout)
			addrs, err = resolver.LookupNetIP(queryCtx, "ip", host)
			cancel()
			if isDefinitiveAnswer(err) {
				break
			}
		}
		return addrs, err
	}
}

// isDefinitiveAnswer reports whether a lookup either succeeded or found that the name does not exist.
func isDefinitiveAnswer(err error) bool {
	dnsErr, ok := errors.AsType[*net.DNSError](err)
	return err == nil || (ok && dnsErr.IsNotFound)
}

// refreshLookup queries DNS and updates the cache entry. It keeps the previous addresses if the DNS servers fail, but
// not if the name no longer exists.
func (d *Dialer) refreshLookup(host string, entry *dnsCacheEntry) {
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

// uniqueAddrs unmaps the addresses and removes duplicates. It keeps the resolver's order, which lists routable
// addresses first.
func uniqueAddrs(addrs []netip.Addr) []netip.Addr {
	var unique []netip.Addr
	for _, addr := range addrs {
		addr = addr.Unmap()
		if !slices.Contains(unique, addr) {
			unique = append(unique, addr)
		}
	}
	return unique
}
