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

// Resolver resolves the name of an ExternalName Service, or the host of a URL, to backend addresses.
type Resolver struct {
	Dialer        *Dialer
	ClusterDomain string       // such as "cluster.local"
	ProxyAddrs    []netip.Addr // the proxy's own IP addresses
	Plan          func() *route.Plan
	// LocalListenAddr returns the address on which this proxy serves port 80 or 443 of an IngressClass, or the zero value
	// if it does not serve that port.
	LocalListenAddr func(class string, port uint16) netip.AddrPort
	// IsProxyAddr reports whether at is an address where clients reach the proxies of an IngressClass.
	IsProxyAddr func(class string, at netip.AddrPort) bool

	serverPools serverPools
}

// resolveTarget is a host and port to resolve, together with the Server settings that affect the result.
type resolveTarget struct {
	route.ExternalAddr
	Server // zero for an ExternalName Service
}

var errNoAddress = errors.New("it has no address that an Ingress may use")

// resolveBackends resolves a name to the backends that an Ingress may connect to. It is the only place where names
// become addresses. Callers dial these addresses and never the name, so a later DNS answer cannot bypass the checks.
//
// An Ingress in another namespace cannot capture the traffic by claiming the name as its host. Only hosts in the
// target's own namespace are considered.
func (r *Resolver) resolveBackends(
	ctx context.Context, target resolveTarget, protocol model.Protocol,
) ([]backendKey, error) {
	plan := r.Plan()
	useSearchDomains := target.URL == "" // true for an ExternalName Service, false for a URL
	resolution := plan.Resolve(target.ExternalAddr, protocol, r.ClusterDomain, useSearchDomains)

	// Connect straight to the proxy's own listener if the name is a host that it serves. That applies to the host of the
	// client's request, and to the hosts of Ingresses in the target's namespace.
	var localAddr netip.AddrPort
	if target.Namespace != "" {
		localAddr = r.LocalListenAddr(target.Class, target.Port)
	}
	namespaceHasHost := !resolution.IsService &&
		plan.ClassView(target.Class).HasHost(target.Namespace, table.NormalizeHost(target.Host))
	if localAddr.IsValid() && (target.HostIsFromRequest || namespaceHasHost) {
		return []backendKey{{Addr: localAddr}}, nil
	}
	if target.HostIsFromRequest && !namespaceHasHost {
		// The proxy's listener is closed, as during a shutdown. Do not fall back to DNS: the name comes from the client,
		// which could then choose the server.
		return nil, fmt.Errorf("connect to %s: %w", target.ExternalAddr, errNoAddress)
	}

	addrs, err := r.resolveAddrs(ctx, resolution)
	if err != nil {
		return nil, err
	}

	// If the name resolves to the ingress proxy, connect to the local listener. Never connect to minato's internal ports.
	var backends []backendKey
	for _, addr := range addrs {
		if localAddr.IsValid() && r.IsProxyAddr(target.Class, addr) {
			return []backendKey{{Addr: localAddr}}, nil
		}
		if protocol == model.TCP && plan.IsInternalPort(addr, slices.Contains(r.ProxyAddrs, addr.Addr())) {
			continue
		}
		backends = append(backends, backendKey{Addr: addr, verifyTLS: target.VerifyTLS && !resolution.IsService})
	}

	if len(backends) == 0 {
		return nil, fmt.Errorf("connect to %s: %w", target.ExternalAddr, errNoAddress)
	}
	return r.keepPreferredFamily(backends), nil
}

// resolveAddrs returns the addresses that the plan found inside the cluster. For a host outside the cluster, it queries
// DNS and drops the addresses that are not allowed as upstreams.
func (r *Resolver) resolveAddrs(ctx context.Context, resolution route.Resolution) ([]netip.AddrPort, error) {
	if resolution.External.Host == "" {
		return resolution.Addrs, nil
	}

	addrs, err := r.Dialer.lookupHost(ctx, resolution.External.Host)
	var allowed []netip.AddrPort
	for _, addr := range addrs {
		if model.IsAllowedUpstreamAddr(addr) {
			allowed = append(allowed, netip.AddrPortFrom(addr.Unmap(), resolution.External.Port))
		}
	}
	return allowed, err
}

// keepPreferredFamily reduces backends to one IP family. It prefers IPv4, as ingress-nginx does, unless the proxy has
// only IPv6 addresses.
func (r *Resolver) keepPreferredFamily(backends []backendKey) []backendKey {
	isUsableIPv4 := func(addr netip.Addr) bool { return addr.Is4() && !addr.IsLoopback() }
	preferIPv6 := slices.ContainsFunc(r.ProxyAddrs, netip.Addr.Is6) && !slices.ContainsFunc(r.ProxyAddrs, isUsableIPv4)

	isPreferred := func(key backendKey) bool { return key.Addr.Addr().Is6() == preferIPv6 }
	if !slices.ContainsFunc(backends, isPreferred) {
		return backends
	}
	return slices.DeleteFunc(backends, func(key backendKey) bool { return !isPreferred(key) })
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
