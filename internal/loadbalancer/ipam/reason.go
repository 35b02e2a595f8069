package ipam

import (
	"fmt"
	"slices"
	"strings"

	"minato/internal/model"
)

func problemf(format string, v ...any) model.Finding {
	return model.AddressMissing.Findingf(format, v...)
}

// ranges lists the ranges of a family that serve a Service, in all pools or in the named one.
func (a *allocator) ranges(svc *model.Service, ipv6 bool, pool string) string {
	var all []string
	for _, p := range a.l.Pools {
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

func (a *allocator) poolNames() string {
	if len(a.l.Pools) == 0 {
		return a.noPools()
	}
	var names []string
	for _, p := range a.l.Pools {
		if !p.Replaced {
			names = append(names, fmt.Sprintf("%q", p.Name))
		}
	}
	return "the pools are " + strings.Join(names, ", ")
}

func (a *allocator) noPools() string {
	return "there are no pools, because of an error in " + a.l.Origin + ": " + a.l.Problem
}

// exhausted says why no pool has an address for a Service.
func (a *allocator) exhausted(svc *model.Service, ipv6 bool) model.Finding {
	want := svc.LoadBalancer
	if len(a.l.Pools) == 0 {
		return problemf("%s", a.noPools())
	}

	name := map[bool]string{false: "IPv4", true: "IPv6"}[ipv6]
	has := func(p model.Pool) bool { return p.HasFamily(ipv6) }
	if want.Pool != "" {
		p := a.l.PoolByName(want.Pool)
		if !has(*p) {
			return problemf("pool %q has no %s addresses", p.Name, name)
		}
		if why := p.RefusalReason(svc); why != "" {
			return problemf("%s", why).Fixf("ask for another pool")
		}
		return problemf("no available IPs in pool %q (%s)", p.Name, a.ranges(svc, ipv6, p.Name)).
			Fixf("add a range to it, or delete a Service that has one of its addresses")
	}

	if !slices.ContainsFunc(a.l.Pools, has) {
		return problemf("no pool has %s addresses", name).Fixf("add a range to a pool")
	}

	var refusals []string
	open := slices.DeleteFunc(slices.Clone(a.l.Pools),
		func(p model.Pool) bool { return !has(p) || !p.AutoAssign || p.Replaced })
	for _, p := range open {
		if why := p.RefusalReason(svc); why != "" {
			refusals = append(refusals, why)
		}
	}

	if len(open) > 0 && len(refusals) == len(open) {
		return problemf("no available IPs: %s", strings.Join(refusals, "; "))
	}
	if len(open) == 0 {
		return problemf("no available IPs, because no pool is given to Services that do not ask for it").
			Fixf("name one in the annotation metallb.universe.tf/address-pool: %s", a.poolNames())
	}

	return problemf("no available IPs in %s", a.ranges(svc, ipv6, "")).Fixf("add a range to a pool, delete a Service " +
		"that has an address, or share one by the annotation metallb.universe.tf/allow-shared-ip")
}

// outside lists the ranges that are outside the nodes' networks.
func outside(l *model.LoadBalancing) (all []model.ConfigNote) {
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
