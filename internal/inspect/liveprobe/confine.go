package liveprobe

import (
	"context"
	"errors"
	"net/netip"

	"minato/internal/inspect/explain"
)

var errOutsideCluster = errors.New("the address is not known to belong to the cluster")

// confinedProber probes the targets of redirects, and refuses to leave the cluster. A backend chooses those URLs, so it
// could otherwise abuse the client's network access to reach any host.
type confinedProber struct {
	requestFollower
	firstAddr     netip.AddrPort          // the address of the first request
	firstHost     string                  // the host name of the first request
	lookupsByName map[string]Observations // caches DNS results
	calculated    *explain.Result         // the calculated result for the redirect target that is being probed
}

// Run resolves the name in a separate step, checks the address, and then connects to exactly that address. The inner
// Prober never sees the name again, so DNS rebinding cannot redirect it.
func (c confinedProber) Run(ctx context.Context, s Steps) (Observations, error) {
	inCluster := isInCluster(*c.calculated)
	isFirstHost := s.URL != nil && s.URL.Hostname() == c.firstHost
	if !inCluster && !isFirstHost {
		return Observations{}, errOutsideCluster
	}

	dnsResult, err := c.resolveOnce(ctx, s)
	if err != nil {
		return Observations{}, err
	}

	// Connect by address. A redirect to the same host as the first request goes to the same IP.
	s.Name = ""
	s.Addr = s.ChooseAddr(dnsResult.ResolvedAddrs)
	if isFirstHost && c.firstAddr.IsValid() {
		s.Addr = c.firstAddr.Addr()
	}
	if !c.mayConnectTo(netip.AddrPortFrom(s.Addr, s.Port), inCluster) {
		return Observations{}, errOutsideCluster
	}

	// The backends may be outside the cluster too, so do not connect to them directly.
	if !inCluster {
		s.Backends = nil
		s.ProxyBackend = netip.AddrPort{}
	}

	observed, err := c.Prober.Run(ctx, s)
	observed.Lookup = dnsResult.Lookup
	observed.ResolvedAddrs = dnsResult.ResolvedAddrs
	return observed, err
}

// resolveOnce looks up s.Name without connecting to it, and caches the result.
func (c confinedProber) resolveOnce(ctx context.Context, s Steps) (Observations, error) {
	if cached, ok := c.lookupsByName[s.Name]; ok || s.Name == "" {
		return cached, nil
	}

	dnsResult, err := c.Prober.Run(ctx, Steps{Name: s.Name, Protocol: s.Protocol})
	if err != nil {
		return Observations{}, err
	}
	c.lookupsByName[s.Name] = dnsResult
	return dnsResult, nil
}

// mayConnectTo allows the address of the first request, and the cluster's own addresses if the redirect was calculated
// to stay in the cluster. An invalid target is harmless, because nothing is sent to it.
func (c confinedProber) mayConnectTo(target netip.AddrPort, inCluster bool) bool {
	if !target.Addr().IsValid() || target == c.firstAddr {
		return true
	}
	return inCluster && c.isClusterAddr(target)
}

// isClusterAddr reports whether addr leads only to pods or proxies of the cluster.
func (c confinedProber) isClusterAddr(addr netip.AddrPort) bool {
	if !addr.Addr().IsGlobalUnicast() || addr.Port() == 0 {
		return false
	}
	if addr == c.calculated.Addr {
		return isInCluster(*c.calculated)
	}

	r, err := c.explainer(addr.String())
	return err == nil && isInCluster(r)
}

func isInCluster(r explain.Result) bool { return r.Target.IsInCluster != nil && r.Target.IsInCluster() }
