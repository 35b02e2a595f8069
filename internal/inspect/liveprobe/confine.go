package liveprobe

import (
	"context"
	"errors"
	"net/netip"

	"minato/internal/inspect/explain"
)

var errOutsideCluster = errors.New("the address is not known to belong to the cluster")

// confinedProber is the Prober for requests that follow a redirect. A backend chose their URLs, so the probe must not
// connect outside the cluster with the client's address and network access.
type confinedProber struct {
	requestFollower
	firstAddr     netip.AddrPort          // the address of the first request
	firstHost     string                  // the host name of the first request
	lookupsByName map[string]Observations // DNS results by name
	calculated    *explain.Result         // the calculated result for the current request
}

// Run resolves the name in a separate step, checks the address, and then connects to exactly that address. The inner
// Prober never sees the name again, so DNS rebinding cannot redirect it.
func (c confinedProber) Run(ctx context.Context, s Steps) (Observations, error) {
	// Only a destination in the cluster, or the host of the first request, may be contacted.
	inside := isInCluster(*c.calculated)
	sameHost := s.URL != nil && s.URL.Hostname() == c.firstHost
	if !inside && !sameHost {
		return Observations{}, errOutsideCluster
	}

	dnsResult, known := c.lookupsByName[s.Name]
	if s.Name != "" && !known {
		var err error
		dnsResult, err = c.Prober.Run(ctx, Steps{Name: s.Name, Protocol: s.Protocol})
		if err != nil {
			return Observations{}, err
		}
		c.lookupsByName[s.Name] = dnsResult
	}

	// Connect by address. For the host of the first request, reuse the address of that request.
	s.Name = ""
	s.Addr = s.ChooseAddr(dnsResult.Addrs)
	if sameHost && c.firstAddr.IsValid() {
		s.Addr = c.firstAddr.Addr()
	}

	// Any address other than that of the first request must belong to the cluster.
	if target := netip.AddrPortFrom(s.Addr, s.Port); s.Addr.IsValid() && target != c.firstAddr {
		if !inside || !c.isClusterAddr(target) {
			return Observations{}, errOutsideCluster
		}
	}
	// Outside the cluster, make no direct connections to backends.
	if !inside {
		s.Backends = nil
		s.ProxyBackend = netip.AddrPort{}
	}

	observed, err := c.Prober.Run(ctx, s)
	observed.Name = dnsResult.Name
	observed.Addrs = dnsResult.Addrs
	return observed, err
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
