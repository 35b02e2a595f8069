package liveprobe

import (
	"context"
	"errors"
	"net/netip"

	"minato/internal/inspect/explain"
)

var errOutsideCluster = errors.New("the address is not known to belong to the cluster")

// confinedProber is the Prober for the requests after a redirect. A backend has chosen their URLs, so it must not get the
// probe to connect outside the cluster with the client's address and rights.
type confinedProber struct {
	follower
	firstAddr netip.AddrPort          // that the first request has connected to
	firstHost string                  // of the first request
	resolved  map[string]Observations // by name
	current   *explain.Result         // the calculation for the current request
}

// Run resolves the name in a run of its own, and then connects to the address that it has checked. The prober gets no
// name for that, so a second answer of DNS cannot lead it elsewhere.
func (c confinedProber) Run(ctx context.Context, s Steps) (Observations, error) {
	inside := isInCluster(*c.current)
	sameHost := s.URL != nil && s.URL.Hostname() == c.firstHost
	if !inside && !sameHost {
		return Observations{}, errOutsideCluster
	}

	name, known := c.resolved[s.Name]
	if s.Name != "" && !known {
		var err error
		if name, err = c.Prober.Run(ctx, Steps{Name: s.Name, Protocol: s.Protocol}); err != nil {
			return Observations{}, err
		}
		c.resolved[s.Name] = name
	}

	s.Name, s.Addr = "", s.ChooseAddr(name.Addrs)
	if sameHost && c.firstAddr.IsValid() {
		s.Addr = c.firstAddr.Addr()
	}
	if at := netip.AddrPortFrom(s.Addr, s.Port); s.Addr.IsValid() && at != c.firstAddr && !(inside && c.isClusterAddr(at)) {
		return Observations{}, errOutsideCluster
	}
	if !inside {
		s.Backends = nil
		s.Behind = netip.AddrPort{}
	}

	observed, err := c.Prober.Run(ctx, s)
	observed.Name = name.Name
	observed.Addrs = name.Addrs
	return observed, err
}

// isClusterAddr reports whether an address and port lead only to pods or proxies of the cluster.
func (c confinedProber) isClusterAddr(addr netip.AddrPort) bool {
	if !addr.Addr().IsGlobalUnicast() || addr.Port() == 0 {
		return false
	}
	r := *c.current
	err := error(nil)
	if addr != r.Addr {
		r, err = c.explainer(addr.String())
	}
	return err == nil && isInCluster(r)
}

func isInCluster(r explain.Result) bool { return r.Target.IsInCluster != nil && r.Target.IsInCluster() }
