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

// external is the name behind a pool, with the circumstances in which it was last followed. It is immutable.
type external struct {
	route.ExternalAddr
	plan  weak.Pointer[route.Plan] // an idle pool must not keep an old snapshot
	until time.Time
}

// followName gives a pool of an ExternalName Service or of a Server the endpoints that its name has now.
func (p *Pool) followName() error {
	for {
		last := p.external.Load()
		if last == nil {
			return nil
		}

		names := p.dialer.Resolver
		plan := names.Plan()
		if last.plan.Value() == plan && time.Now().Before(last.until) {
			return nil
		}

		keys, err := names.resolve(p.dialer.BaseContext, target{last.ExternalAddr, p.server}, model.TCP)
		next := &external{ExternalAddr: last.ExternalAddr}
		if err == nil {
			next.plan = weak.Make(plan)
			next.until = time.Now().Add(time.Second)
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
func (p *Pool) setExternal(e *external, keys []backendKey) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if now := p.external.Load(); now == nil || now.ExternalAddr != e.ExternalAddr {
		return false
	}
	p.setEndpoints(keys)
	p.external.Store(e)
	return true
}

const (
	freshFor      = 5 * time.Second // after which an answer of DNS is renewed in the background
	usableFor     = time.Minute     // after which requests wait for the new one
	lookupTimeout = 10 * time.Second
	maxNames      = 4096
)

// lookupCache has the recent answers of DNS. All requests for a name share one query.
type lookupCache struct {
	mu     sync.Mutex
	byHost map[string]*lookup
}

type lookup struct {
	addrs   []netip.Addr
	err     error
	at      time.Time
	running chan struct{} // closed at the end of the query; nil if there is none
}

func (d *Dialer) lookUp(ctx context.Context, host string) ([]netip.Addr, error) {
	if a, err := netip.ParseAddr(strings.TrimSuffix(host, ".")); err == nil {
		return []netip.Addr{a}, nil
	}

	// With search domains, a namespace "com" could answer for "example.com". None can answer for a single label.
	if strings.Contains(host, ".") && !strings.HasSuffix(host, ".") {
		host += "."
	}

	c := &d.cache
	c.mu.Lock()
	l := c.entry(host)
	age := time.Since(l.at)
	if age >= freshFor && l.running == nil {
		l.running = make(chan struct{})
		go d.renew(strings.Clone(host), l)
	}

	running := l.running
	if age >= usableFor || (age >= freshFor && l.err != nil) {
		c.mu.Unlock()
		select {
		case <-running:
		case <-ctx.Done():
			return nil, ctx.Err()
		}
		c.mu.Lock()
	}
	defer c.mu.Unlock()

	return l.addrs, l.err
}

// entry returns the entry for a name, which may be a new one. The mutex is held.
func (c *lookupCache) entry(host string) *lookup {
	if c.byHost[host] == nil {
		makeRoom(&c.byHost)
		c.byHost[strings.Clone(host)] = &lookup{}
	}
	return c.byHost[host]
}

// makeRoom prepares a map for another entry. At maxNames it drops any other one, and returns that.
func makeRoom[K comparable, V any](m *map[K]*V) (dropped *V) {
	if *m == nil {
		*m = map[K]*V{}
	}
	if len(*m) >= maxNames {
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
			turn, cancel := context.WithTimeout(ctx, lookupTimeout/time.Duration(len(servers)))
			addrs, err = resolver.LookupNetIP(turn, "ip", host)
			cancel()
			if answered(err) {
				break
			}
		}
		return addrs, err
	}
}

// answered reports whether DNS has said if a name exists.
func answered(err error) bool {
	dns, ok := errors.AsType[*net.DNSError](err)
	return err == nil || (ok && dns.IsNotFound)
}

// renew asks DNS. The last addresses stay while its servers fail, but not if the name is gone.
func (d *Dialer) renew(host string, l *lookup) {
	ctx, cancel := context.WithTimeout(d.BaseContext, lookupTimeout)
	defer cancel()
	addrs, err := d.Lookup(ctx, host)
	d.cache.mu.Lock()
	defer d.cache.mu.Unlock()
	if answered(err) || len(l.addrs) == 0 {
		l.addrs = distinct(addrs)
		l.err = err
	}
	close(l.running)
	l.at = time.Now()
	l.running = nil
}

// distinct keeps the order of the resolver, which has the addresses first to which there is a route.
func distinct(addrs []netip.Addr) (all []netip.Addr) {
	for _, a := range addrs {
		a = a.Unmap()
		if !slices.Contains(all, a) {
			all = append(all, a)
		}
	}
	return all
}
