package ipam

import (
	"fmt"
	"slices"
	"strings"

	"minato/internal/model"
)

// allocationProblemf returns a finding that explains why a Service does not get an address.
func allocationProblemf(format string, args ...any) model.Finding {
	return model.AddressMissing.Findingf(format, args...)
}

// describeRanges lists the address ranges of one IP family that a Service may use, in the named pool or, if poolName is
// empty, in all pools.
func (a *allocator) describeRanges(svc *model.Service, ipv6 bool, poolName string) string {
	var ranges []string
	for _, pool := range a.config.Pools {
		if pool.Replaced || pool.RefusalReason(svc) != "" {
			continue
		}
		for _, r := range pool.Ranges {
			if r.First.Is6() == ipv6 && (poolName == "" || poolName == pool.Name) {
				ranges = append(ranges, r.String())
			}
		}
	}
	return strings.Join(ranges, ", ")
}

// describePools lists the names of all pools, or explains why there are none.
func (a *allocator) describePools() string {
	if len(a.config.Pools) == 0 {
		return a.describeConfigError()
	}

	var names []string
	for _, pool := range a.config.Pools {
		if !pool.Replaced {
			names = append(names, fmt.Sprintf("%q", pool.Name))
		}
	}
	return "the pools are " + strings.Join(names, ", ")
}

func (a *allocator) describeConfigError() string {
	return "there are no pools, because of an error in " + a.config.ConfigLocation + ": " + a.config.Problem
}

// explainExhaustion explains why no pool has a free address of one IP family for a Service.
func (a *allocator) explainExhaustion(svc *model.Service, ipv6 bool) model.Finding {
	if len(a.config.Pools) == 0 {
		return allocationProblemf("%s", a.describeConfigError())
	}
	if name := svc.LoadBalancer.Pool; name != "" {
		return a.explainPoolExhaustion(a.config.PoolByName(name), svc, ipv6)
	}

	hasFamily := func(pool model.Pool) bool { return pool.HasFamily(ipv6) }
	if !slices.ContainsFunc(a.config.Pools, hasFamily) {
		return allocationProblemf("no pool has %s addresses", familyName(ipv6)).Fixf("add a range to a pool")
	}

	// Find out whether any pool assigns addresses automatically, and whether all such pools refuse this Service.
	var autoAssignPools int
	var refusals []string
	for _, pool := range a.config.Pools {
		if !hasFamily(pool) || !pool.AutoAssign || pool.Replaced {
			continue
		}
		autoAssignPools++
		if reason := pool.RefusalReason(svc); reason != "" {
			refusals = append(refusals, reason)
		}
	}

	if autoAssignPools == 0 {
		return allocationProblemf("no available IPs, because no pool is given to Services that do not ask for it").
			Fixf("name one in the annotation metallb.universe.tf/address-pool: %s", a.describePools())
	}
	if len(refusals) == autoAssignPools {
		return allocationProblemf("no available IPs: %s", strings.Join(refusals, "; "))
	}
	return allocationProblemf("no available IPs in %s", a.describeRanges(svc, ipv6, "")).
		Fixf("add a range to a pool, delete a Service " +
			"that has an address, or share one by the annotation metallb.universe.tf/allow-shared-ip")
}

// explainPoolExhaustion explains why the pool that a Service requests has no free address of one IP family for it.
func (a *allocator) explainPoolExhaustion(pool *model.Pool, svc *model.Service, ipv6 bool) model.Finding {
	if !pool.HasFamily(ipv6) {
		return allocationProblemf("pool %q has no %s addresses", pool.Name, familyName(ipv6))
	}
	if reason := pool.RefusalReason(svc); reason != "" {
		return allocationProblemf("%s", reason).Fixf("ask for another pool")
	}
	return allocationProblemf("no available IPs in pool %q (%s)", pool.Name, a.describeRanges(svc, ipv6, pool.Name)).
		Fixf("add a range to it, or delete a Service that has one of its addresses")
}

func familyName(ipv6 bool) string {
	if ipv6 {
		return "IPv6"
	}
	return "IPv4"
}

// apiAddrHint returns extra advice for a Service without an address. It names the Kubernetes API addresses in the
// Service's pools, which are assigned only on request.
func (a *allocator) apiAddrHint(svc *model.Service) string {
	var hint string
	for _, addr := range a.config.APIAddrs {
		pool := a.config.PoolByAddr(addr)
		if pool == nil || !isEligiblePool(pool, svc) {
			continue
		}
		if a.requiresExplicitRequest(addr, pool) && a.checkAssignable(addr, pool).Text == "" {
			hint += fmt.Sprintf(". %s leads to the Kubernetes API, so it is given only on request", addr)
		}
	}
	return hint
}

// checkNodeNetworks returns a warning for each range that is not fully inside one of the nodes' networks. It skips
// pools that are advertised over BGP.
func checkNodeNetworks(config *model.LoadBalancing) []model.ConfigNote {
	var warnings []model.ConfigNote
	for _, pool := range config.Pools {
		if len(pool.BGPAdvertisements) > 0 {
			continue
		}

		for _, r := range pool.Ranges {
			var networks []string
			inside := false
			for _, network := range config.Networks {
				if network.Addr().Is6() == r.First.Is6() {
					networks = append(networks, network.Masked().String())
					inside = inside || (network.Contains(r.First) && network.Contains(r.Last))
				}
			}
			if len(networks) == 0 || inside {
				continue
			}

			text := fmt.Sprintf("pool %q: %s is not all inside the nodes' network %s, so other machines on the LAN "+
				"cannot reach the addresses outside; use other addresses, or route them to a node",
				pool.Name, r, strings.Join(networks, ", "))
			warnings = append(warnings, model.ConfigNote{Object: pool.Object, Reason: model.PoolOutsideNetwork, Text: text})
		}
	}
	return warnings
}
