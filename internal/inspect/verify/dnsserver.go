package verify

import (
	"context"
	"net/netip"
	"slices"
)

// ProbeDNS sends only the queries of Probe, to one server instead of the DNS Service. The results have the same names.
func (s *Session) ProbeDNS(ctx context.Context, server netip.Addr) (Report, error) {
	if err := s.waitForPods(ctx, false); err != nil {
		return Report{}, err
	}
	dnsLayout := s.layout
	dnsLayout.nameserver = netip.AddrPortFrom(server, 53).String()
	checks := slices.DeleteFunc(planInside(&dnsLayout), func(c *check) bool { return c.Address != dnsLayout.nameserver })
	run := runner{observe: s.runProbes, layout: &dnsLayout, settleTimeout: s.cfg.SettleTimeout, logf: s.logf}
	run.runUntilSettled(ctx, checks)
	r := Report{Nodes: dnsLayout.nodeNames()}
	for _, c := range checks {
		r.Results = append(r.Results, c.buildResult())
	}
	return r, ctx.Err()
}
