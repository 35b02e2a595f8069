package liveprobe

import (
	"context"
	"errors"
	"net/netip"

	"minato/internal/inspect/explain"
)

var errOutside = errors.New("the address is not known to belong to the cluster")

// confined is the Prober for the requests after a redirect. A backend has chosen their URLs, so it must not get the
// probe to connect outside the cluster with the client's address and rights.
type confined struct {
	follower
	first    netip.AddrPort          // that the first request has connected to
	host     string                  // of the first request
	resolved map[string]Observations // by name
	next     *explain.Result         // the calculation for the current request
}

// Run resolves the name in a run of its own, and then connects to the address that it has checked. The prober gets no
// name for that, so a second answer of DNS cannot lead it elsewhere.
func (c confined) Run(ctx context.Context, s Steps) (Observations, error) {
	inside := isInside(*c.next)
	again := s.URL != nil && s.URL.Hostname() == c.host
	if !inside && !again {
		return Observations{}, errOutside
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
	if again && c.first.IsValid() {
		s.Addr = c.first.Addr()
	}
	if at := netip.AddrPortFrom(s.Addr, s.Port); s.Addr.IsValid() && at != c.first && !(inside && c.owns(at)) {
		return Observations{}, errOutside
	}
	if !inside {
		s.Backends = nil
		s.Behind = netip.AddrPort{}
	}

	seen, err := c.Prober.Run(ctx, s)
	seen.Name = name.Name
	seen.Addrs = name.Addrs
	return seen, err
}

// owns reports whether an address and port lead only to pods or proxies of the cluster.
func (c confined) owns(at netip.AddrPort) bool {
	if !at.Addr().IsGlobalUnicast() || at.Port() == 0 {
		return false
	}
	r := *c.next
	err := error(nil)
	if at != r.Addr {
		r, err = c.explainer(at.String())
	}
	return err == nil && isInside(r)
}

func isInside(r explain.Result) bool { return r.Target.IsInCluster != nil && r.Target.IsInCluster() }
