package explain

import (
	"net/netip"

	"minato/internal/model"
)

// passesProxyRanges applies the source ranges of the Service in front to a client whose own address an Ingress proxy
// sees. It ends the result and returns false if the proxy refuses the client.
func (c client) passesProxyRanges(r *Result, class string) bool {
	s := c.world.Snapshot.Service(model.ClassService(class))
	if s == nil || len(s.SourceRanges) == 0 {
		return true
	}
	from := c.own(r.Addr.Addr().Is6())
	if !from.IsValid() && c.Kind == fromLAN {
		r.notef("spec.loadBalancerSourceRanges of Service %s lets only %s in: --from ADDRESS says whether somebody is",
			s.Name, join(s.SourceRanges))
	}
	if !from.IsValid() || c.world.Snapshot.FrontAdmits(s.Name, from) {
		return true
	}
	r.end(Refused, "the Ingress proxy closes the connection: spec.loadBalancerSourceRanges of Service %s lets only %s "+
		"in, and %s is not in there", s.Name, join(s.SourceRanges), from)
	r.advise("add %s to spec.loadBalancerSourceRanges", netip.PrefixFrom(from, from.BitLen()))
	return false
}
