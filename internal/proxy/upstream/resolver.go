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

// resolveTarget is a name, with the circumstances that decide where it leads.
type resolveTarget struct {
	route.ExternalAddr
	Server // zero for an ExternalName Service
}

var errNoAddress = errors.New("it has no address that an Ingress may use")

// resolveBackends is the only place where a name becomes addresses. Callers connect to these and never to the name, so no
// later answer of DNS gets past the checks. No Ingress of another namespace has a say: a name leads to this proxy only
// if the namespace itself has that host, or if DNS says so.
func (r *Resolver) resolveBackends(ctx context.Context, target resolveTarget, protocol model.Protocol) ([]backendKey, error) {
	plan := r.Plan()
	resolution := plan.Resolve(target.ExternalAddr, protocol, r.ClusterDomain, target.URL == "")
	var localAddr netip.AddrPort
	if target.Namespace != "" {
		localAddr = r.LocalListenAddr(target.Class, target.Port)
	}

	switch ownHost := !resolution.IsService && plan.ClassView(target.Class).HasHost(target.Namespace, table.NormalizeHost(target.Host)); {
	case localAddr.IsValid() && (target.IsRequestHost || ownHost):
		return []backendKey{{Addr: localAddr}}, nil
	case target.IsRequestHost && !ownHost: // the proxy is closing, and a client must not name a server of its own
		return nil, fmt.Errorf("connect to %s: %w", target.ExternalAddr, errNoAddress)
	}

	addrs, err := r.resolveAddrs(ctx, resolution)
	if err != nil {
		return nil, err
	}

	var backends []backendKey
	for _, addr := range addrs {
		switch {
		case localAddr.IsValid() && r.IsProxyAddr(target.Class, addr):
			return []backendKey{{Addr: localAddr}}, nil
		case protocol != model.TCP || !plan.IsInternalPort(addr, slices.Contains(r.ProxyAddrs, addr.Addr())):
			backends = append(backends, backendKey{Addr: addr, verifyTLS: target.VerifyTLS && !resolution.IsService})
		}
	}

	if len(backends) == 0 {
		return nil, fmt.Errorf("connect to %s: %w", target.ExternalAddr, errNoAddress)
	}
	return r.keepPreferredFamily(backends), nil
}

// resolveAddrs asks DNS, unless the cluster has the answer.
func (r *Resolver) resolveAddrs(ctx context.Context, resolution route.Resolution) (allowed []netip.AddrPort, err error) {
	if resolution.External.Host == "" {
		return resolution.Addrs, nil
	}
	addrs, err := r.Dialer.lookupHost(ctx, resolution.External.Host)
	for _, a := range addrs {
		if model.IsAllowedUpstreamAddr(a) {
			allowed = append(allowed, netip.AddrPortFrom(a.Unmap(), resolution.External.Port))
		}
	}
	return allowed, err
}

// keepPreferredFamily prefers IPv4, as ingress-nginx does, unless the proxy has only IPv6.
func (r *Resolver) keepPreferredFamily(backends []backendKey) []backendKey {
	ipv6 := slices.ContainsFunc(r.ProxyAddrs, netip.Addr.Is6) &&
		!slices.ContainsFunc(r.ProxyAddrs, func(a netip.Addr) bool { return a.Is4() && !a.IsLoopback() })
	if !slices.ContainsFunc(backends, func(k backendKey) bool { return k.Addr.Addr().Is6() == ipv6 }) {
		return backends
	}
	return slices.DeleteFunc(backends, func(k backendKey) bool { return k.Addr.Addr().Is6() != ipv6 })
}

// ResolveExternalName returns the addresses for the name of an ExternalName Service.
func (r *Resolver) ResolveExternalName(
	ctx context.Context, name route.ExternalAddr, protocol model.Protocol,
) (addrs []netip.AddrPort, err error) {
	keys, err := r.resolveBackends(ctx, resolveTarget{ExternalAddr: name}, protocol)
	for _, k := range keys {
		addrs = append(addrs, k.Addr)
	}
	return addrs, err
}
