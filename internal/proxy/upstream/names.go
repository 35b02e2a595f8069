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

// Names finds the backends behind a name: that of an ExternalName Service, or the host of a URL.
type Names struct {
	Dialer *Dialer
	Domain string       // of the cluster
	Addrs  []netip.Addr // of the proxy
	Plan   func() *route.Plan
	// Own returns where this proxy takes the requests of a class for port 80 or 443; the zero value if it does not.
	Own func(class string, port uint16) netip.AddrPort
	// LeadsHere reports whether clients reach the proxies of a class at an address.
	LeadsHere func(class string, at netip.AddrPort) bool

	servers serverPools
}

// target is a name, with the circumstances that decide where it leads.
type target struct {
	route.External
	Server // zero for an ExternalName Service
}

var errNoAddress = errors.New("it has no address that an Ingress may use")

// resolve is the only place where a name becomes addresses. Callers connect to these and never to the name, so no
// later answer of DNS gets past the checks. No Ingress of another namespace has a say: a name leads to this proxy only
// if the namespace itself has that host, or if DNS says so.
func (n *Names) resolve(ctx context.Context, t target, protocol model.Protocol) ([]backendKey, error) {
	plan := n.Plan()
	l := plan.Locate(t.External, protocol, n.Domain, t.URL == "")
	var own netip.AddrPort
	if t.Namespace != "" {
		own = n.Own(t.Class, t.Port)
	}
	switch ownHost := !l.Service && plan.At(t.Class).HasHost(t.Namespace, table.Hostname(t.Host)); {
	case own.IsValid() && (t.Requested || ownHost):
		return []backendKey{{Addr: own}}, nil
	case t.Requested && !ownHost: // the proxy is closing, and a client must not name a server of its own
		return nil, fmt.Errorf("connect to %s: %w", t.External, errNoAddress)
	}
	addrs, err := n.addresses(ctx, l)
	if err != nil {
		return nil, err
	}
	var found []backendKey
	for _, a := range addrs {
		switch {
		case own.IsValid() && n.LeadsHere(t.Class, a):
			return []backendKey{{Addr: own}}, nil
		case protocol != model.TCP || !plan.Inner(a, slices.Contains(n.Addrs, a.Addr())):
			found = append(found, backendKey{Addr: a, verified: t.Verify && !l.Service})
		}
	}
	if len(found) == 0 {
		return nil, fmt.Errorf("connect to %s: %w", t.External, errNoAddress)
	}
	return n.ofOneFamily(found), nil
}

// addresses asks DNS, unless the cluster has the answer.
func (n *Names) addresses(ctx context.Context, l route.Located) (found []netip.AddrPort, err error) {
	if l.Outside.Host == "" {
		return l.Addrs, nil
	}
	addrs, err := n.Dialer.lookUp(ctx, l.Outside.Host)
	for _, a := range addrs {
		if model.MayReach(a) {
			found = append(found, netip.AddrPortFrom(a.Unmap(), l.Outside.Port))
		}
	}
	return found, err
}

// ofOneFamily prefers IPv4, as ingress-nginx does, unless the proxy has only IPv6.
func (n *Names) ofOneFamily(all []backendKey) []backendKey {
	ipv6 := slices.ContainsFunc(n.Addrs, netip.Addr.Is6) &&
		!slices.ContainsFunc(n.Addrs, func(a netip.Addr) bool { return a.Is4() && !a.IsLoopback() })
	if !slices.ContainsFunc(all, func(k backendKey) bool { return k.Addr.Addr().Is6() == ipv6 }) {
		return all
	}
	return slices.DeleteFunc(all, func(k backendKey) bool { return k.Addr.Addr().Is6() != ipv6 })
}

// External returns the addresses for the name of an ExternalName Service.
func (n *Names) External(ctx context.Context, e route.External, p model.Protocol) (all []netip.AddrPort, err error) {
	keys, err := n.resolve(ctx, target{External: e}, p)
	for _, k := range keys {
		all = append(all, k.Addr)
	}
	return all, err
}
