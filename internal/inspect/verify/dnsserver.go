package verify

import (
	"context"
	"net/netip"
	"slices"
)

// ProbeDNS sends only the queries of Probe, to one server instead of the DNS Service. The results have the same names.
func (s *Session) ProbeDNS(ctx context.Context, server netip.Addr) (Report, error) {
	if err := s.survey(ctx, false); err != nil {
		return Report{}, err
	}
	direct := s.layout
	direct.nameserver = netip.AddrPortFrom(server, 53).String()
	checks := slices.DeleteFunc(planInside(&direct), func(c *check) bool { return c.Address != direct.nameserver })
	run := runner{observe: s.observe, layout: &direct, settle: s.cfg.SettleTimeout, say: s.say}
	run.settleAll(ctx, checks)
	r := Report{Nodes: direct.nodes()}
	for _, c := range checks {
		r.Results = append(r.Results, c.result())
	}
	return r, ctx.Err()
}
