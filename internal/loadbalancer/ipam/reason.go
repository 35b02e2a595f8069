package ipam

import (
	"fmt"
	"slices"
	"strings"

	"minato/internal/model"
)

func allocationProblemf(format string, v ...any) model.Finding {
	return model.AddressMissing.Findingf(format, v...)
}

// describeRanges lists the ranges of a family that serve a Service, in all pools or in the named one.
func (a *allocator) describeRanges(svc *model.Service, ipv6 bool, pool string) string {
	var all []string
	for _, p := range a.config.Pools {
		if p.Replaced || p.RefusalReason(svc) != "" {
			continue
		}
		for _, r := range p.Ranges {
			if r.First.Is6() == ipv6 && (pool == "" || pool == p.Name) {
				all = append(all, r.String())
			}
		}
	}
	return strings.Join(all, ", ")
}

func (a *allocator) describePools() string {
	if len(a.config.Pools) == 0 {
		return a.describeConfigError()
	}
	var names []string
	for _, p := range a.config.Pools {
		if !p.Replaced {
			names = append(names, fmt.Sprintf("%q", p.Name))
		}
	}
	return "the pools are " + strings.Join(names, ", ")
}

func (a *allocator) describeConfigError() string {
	return "there are no pools, because of an error in " + a.config.Origin + ": " + a.config.Problem
}

// explainExhaustion says why no pool has an address for a Service.
func (a *allocator) explainExhaustion(svc *model.Service, ipv6 bool) model.Finding {
	want := svc.LoadBalancer
	if len(a.config.Pools) == 0 {
		return allocationProblemf("%s", a.describeConfigError())
	}

	name := map[bool]string{false: "IPv4", true: "IPv6"}[ipv6]
	has := func(p model.Pool) bool { return p.HasFamily(ipv6) }
	if want.Pool != "" {
		p := a.config.PoolByName(want.Pool)
		if !has(*p) {
			return allocationProblemf("pool %q has no %s addresses", p.Name, name)
		}
		if why := p.RefusalReason(svc); why != "" {
			return allocationProblemf("%s", why).Fixf("ask for another pool")
		}
		return allocationProblemf("no available IPs in pool %q (%s)", p.Name, a.describeRanges(svc, ipv6, p.Name)).
			Fixf("add a range to it, or delete a Service that has one of its addresses")
	}

	if !slices.ContainsFunc(a.config.Pools, has) {
		return allocationProblemf("no pool has %s addresses", name).Fixf("add a range to a pool")
	}

	var refusals []string
	open := slices.DeleteFunc(slices.Clone(a.config.Pools),
		func(p model.Pool) bool { return !has(p) || !p.AutoAssign || p.Replaced })
	for _, p := range open {
		if why := p.RefusalReason(svc); why != "" {
			refusals = append(refusals, why)
		}
	}

	if len(open) > 0 && len(refusals) == len(open) {
		return allocationProblemf("no available IPs: %s", strings.Join(refusals, "; "))
	}
	if len(open) == 0 {
		return allocationProblemf("no available IPs, because no pool is given to Services that do not ask for it").
			Fixf("name one in the annotation metallb.universe.tf/address-pool: %s", a.describePools())
	}

	return allocationProblemf("no available IPs in %s", a.describeRanges(svc, ipv6, "")).Fixf("add a range to a pool, delete a Service " +
		"that has an address, or share one by the annotation metallb.universe.tf/allow-shared-ip")
}

// checkNodeNetworks lists the ranges that are outside the nodes' networks.
func checkNodeNetworks(l *model.LoadBalancing) (all []model.ConfigNote) {
	for _, p := range l.Pools {
		if len(p.BGP) > 0 {
			continue
		}

		for _, r := range p.Ranges {
			var known []string
			inside := false
			for _, n := range l.Networks {
				if n.Addr().Is6() == r.First.Is6() {
					known = append(known, n.Masked().String())
					inside = inside || (n.Contains(r.First) && n.Contains(r.Last))
				}
			}

			if len(known) > 0 && !inside {
				all = append(all, model.ConfigNote{
					Object: p.Object,
					Reason: model.PoolOutsideNetwork,
					Text: fmt.Sprintf("pool %q: %s is not all inside the nodes' network %s, so other machines on the LAN cannot reach the "+
						"addresses outside; use other addresses, or route them to a node", p.Name, r, strings.Join(known, ", ")),
				})
			}
		}
	}
	return all
}
