package drainer

import (
	"maps"
	"time"
)

// Listing conntrack is expensive, so it may use only a part of one CPU. After a quiet time, lists may use a burst of
// CPU time without a pause. docs/guides/draining.md states these numbers.
const (
	namespaceCostFactor = 25 // seconds in which one namespace earns a second of CPU time: 4%
	namespaceBurst      = time.Second
	totalCostFactor     = 10 // the same for all namespaces together: 10%
	totalBurst          = 4 * time.Second
)

// cpuBudget decides which namespaces may cause a list. Each account is the time at which its debt is paid.
type cpuBudget struct {
	totalPaidAt       time.Time
	paidAtByNamespace map[string]time.Time // only those with a debt
}

// remainingDebt returns the CPU time that an account has yet to earn.
func remainingDebt(paidAt, now time.Time, period time.Duration) time.Duration {
	return max(0, paidAt.Sub(now)) / period
}

// lane separates the namespaces that have used little from the others. Each lane runs one list at a time, so a failover
// never waits for the list of a flapping label, which can take seconds while the CPUs are busy.
type lane int

const (
	laneLight lane = iota
	laneHeavy
	laneCount // their number
)

func (b *cpuBudget) laneOf(namespace string, now time.Time) lane {
	if remainingDebt(b.paidAtByNamespace[namespace], now, namespaceCostFactor) < namespaceBurst/2 {
		return laneLight
	}
	return laneHeavy
}

// allowsListing reports whether a namespace may cause a list now. Half of the total burst is reserved for the light lane, so
// that a failover does not wait even if labels flap in many other namespaces.
func (b *cpuBudget) allowsListing(namespace string, now time.Time) bool {
	total := remainingDebt(b.totalPaidAt, now, totalCostFactor)
	if b.laneOf(namespace, now) == laneLight {
		return total <= totalBurst
	}
	own := remainingDebt(b.paidAtByNamespace[namespace], now, namespaceCostFactor)
	return own <= namespaceBurst && total <= totalBurst/2
}

// chargeListing records the CPU time of a list. Each namespace that caused it pays in full, because the kernel walks through
// all flows for one namespace as for many.
func (b *cpuBudget) chargeListing(namespaces map[string]bool, cost time.Duration, now time.Time) {
	maps.DeleteFunc(b.paidAtByNamespace, func(_ string, paidAt time.Time) bool { return paidAt.Before(now) })

	b.totalPaidAt = now.Add((remainingDebt(b.totalPaidAt, now, totalCostFactor) + cost) * totalCostFactor)
	for name := range namespaces {
		b.paidAtByNamespace[name] = now.Add((remainingDebt(b.paidAtByNamespace[name], now, namespaceCostFactor) + cost) * namespaceCostFactor)
	}
}
