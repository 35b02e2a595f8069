package upstream

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"

	"minato/internal/model"
	"minato/internal/route"
	"minato/internal/route/table"
)

// Resolver finds the backends behind a name: that of an ExternalName Service, or the host of a URL.
type Resolver struct {
	Dialer        *Dialer
	ClusterDomain string       // of the cluster
	ProxyAddrs    []netip.Addr // of the proxy
	Plan          func() *route.Plan
	// LocalListenAddr returns where this proxy takes the requests of a class for port 80 or 443; the zero value if it does
	// not.
	LocalListenAddr func(class string, port uint16) netip.AddrPort
	// IsProxyAddr reports whether clients reach the proxies of a class at an address.
	IsProxyAddr func(class string, at netip.AddrPort) bool

	servers serverPools
}

// target is a name, with the circumstances that decide where it leads.
type target struct {
	route.ExternalAddr
	Server // zero for an ExternalName Service
}

var errNoAddress = errors.New("it has no address that an Ingress may use")

// resolve is the only place where a name becomes addresses. Callers connect to these and never to the name, so no
// later answer of DNS gets past the checks. No Ingress of another namespace has a say: a name leads to this proxy only
// if the namespace itself has that host, or if DNS says so.
func (n *Resolver) resolve(ctx context.Context, t target, protocol model.Protocol) ([]backendKey, error) {
	plan := n.Plan()
	l := plan.Resolve(t.ExternalAddr, protocol, n.ClusterDomain, t.URL == "")
	var own netip.AddrPort
	if t.Namespace != "" {
		own = n.LocalListenAddr(t.Class, t.Port)
	}

	switch ownHost := !l.IsService && plan.ClassView(t.Class).HasHost(t.Namespace, table.NormalizeHost(t.Host)); {
	case own.IsValid() && (t.IsRequestHost || ownHost):
		return []backendKey{{Addr: own}}, nil
	case t.IsRequestHost && !ownHost: // the proxy is closing, and a client must not name a server of its own
		return nil, fmt.Errorf("connect to %s: %w", t.ExternalAddr, errNoAddress)
	}

	addrs, err := n.addresses(ctx, l)
	if err != nil {
		return nil, err
	}

	var found []backendKey
	for _, a := range addrs {
		switch {
		case own.IsValid() && n.IsProxyAddr(t.Class, a):
			return []backendKey{{Addr: own}}, nil
		case protocol != model.TCP || !plan.IsInternalPort(a, slices.Contains(n.ProxyAddrs, a.Addr())):
			found = append(found, backendKey{Addr: a, verified: t.VerifyTLS && !l.IsService})
		}
	}

	if len(found) == 0 {
		return nil, fmt.Errorf("connect to %s: %w", t.ExternalAddr, errNoAddress)
	}
	return n.ofOneFamily(found), nil
}

// addresses asks DNS, unless the cluster has the answer.
func (n *Resolver) addresses(ctx context.Context, l route.Resolution) (found []netip.AddrPort, err error) {
	if l.External.Host == "" {
		return l.Addrs, nil
	}
	addrs, err := n.Dialer.lookUp(ctx, l.External.Host)
	for _, a := range addrs {
		if model.IsAllowedUpstreamAddr(a) {
			found = append(found, netip.AddrPortFrom(a.Unmap(), l.External.Port))
		}
	}
	return found, err
}

// ofOneFamily prefers IPv4, as ingress-nginx does, unless the proxy has only IPv6.
func (n *Resolver) ofOneFamily(all []backendKey) []backendKey {
	ipv6 := slices.ContainsFunc(n.ProxyAddrs, netip.Addr.Is6) &&
		!slices.ContainsFunc(n.ProxyAddrs, func(a netip.Addr) bool { return a.Is4() && !a.IsLoopback() })
	if !slices.ContainsFunc(all, func(k backendKey) bool { return k.Addr.Addr().Is6() == ipv6 }) {
		return all
	}
	return slices.DeleteFunc(all, func(k backendKey) bool { return k.Addr.Addr().Is6() != ipv6 })
}

// ResolveExternalName returns the addresses for the name of an ExternalName Service.
func (n *Resolver) ResolveExternalName(
	ctx context.Context, e route.ExternalAddr, p model.Protocol,
) (all []netip.AddrPort, err error) {
	keys, err := n.resolve(ctx, target{ExternalAddr: e}, p)
	for _, k := range keys {
		all = append(all, k.Addr)
	}
	return all, err
}
