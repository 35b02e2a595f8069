package verify

import (
	"context"
	"net/netip"
	"slices"
)

// ProbeDNS runs only the DNS probes, against server instead of the DNS Service. Each result has the same From and To as
// in a full run, so the two reports can be passed to Compare.
func (s *Session) ProbeDNS(ctx context.Context, server netip.Addr) (Report, error) {
	if err := s.waitForPods(ctx, afterStartup); err != nil {
		return Report{}, err
	}

	dnsLayout := s.layout
	dnsLayout.nameserver = netip.AddrPortFrom(server, 53).String()
	checks := slices.DeleteFunc(planInside(&dnsLayout), func(c *check) bool { return c.Address != dnsLayout.nameserver })

	run := runner{runProbes: s.runProbes, layout: &dnsLayout, settleTimeout: s.cfg.SettleTimeout, logf: s.logf}
	run.runUntilSettled(ctx, checks)

	r := Report{Nodes: dnsLayout.nodeNames()}
	for _, c := range checks {
		r.Results = append(r.Results, c.buildResult())
	}
	return r, ctx.Err()
}
