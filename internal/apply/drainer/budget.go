package drainer

import (
	"maps"
	"time"
)

// Listing conntrack is expensive, so it may use only a fraction of one CPU. With a cost factor of 25, one second of CPU
// time is a debt that takes 25 seconds to pay off. A burst is the debt up to which listings need not wait.
// docs/guides/draining.md states these numbers.
const (
	namespaceCostFactor = 25 // one namespace may use 4% of a CPU
	namespaceCPUBurst   = time.Second
	totalCostFactor     = 10 // all namespaces together may use 10% of a CPU
	totalCPUBurst       = 4 * time.Second
)

// cpuBudget limits the CPU time that conntrack listings use, per namespace and in total. It stores each debt as the
// time at which the debt will be paid off.
type cpuBudget struct {
	totalDebtPaidAt     time.Time
	namespaceDebtPaidAt map[string]time.Time // only the namespaces that have a debt
}

// remainingDebt returns the CPU time that is still owed, for a debt that will be paid off at paidAt.
func remainingDebt(paidAt, now time.Time, costFactor time.Duration) time.Duration {
	return max(0, paidAt.Sub(now)) / costFactor
}

// addDebt returns when a debt will be paid off after cost is added to it.
func addDebt(paidAt, now time.Time, cost, costFactor time.Duration) time.Time {
	debt := remainingDebt(paidAt, now, costFactor) + cost
	return now.Add(debt * costFactor)
}

// lane is one of two queues for conntrack listings: one for namespaces that have used little CPU time, and one for the
// rest. Each lane runs one listing at a time. A failover thus never waits behind the listings for a flapping pod label,
// which can take seconds while the CPUs are busy.
type lane int

const (
	laneLight lane = iota
	laneHeavy
	laneCount
)

// laneOf returns laneLight for a namespace that has used less than half of its burst, and laneHeavy otherwise.
func (b *cpuBudget) laneOf(namespace string, now time.Time) lane {
	if remainingDebt(b.namespaceDebtPaidAt[namespace], now, namespaceCostFactor) < namespaceCPUBurst/2 {
		return laneLight
	}
	return laneHeavy
}

// allowsListing reports whether a namespace may trigger a listing now. Half of the total burst is reserved for the
// light lane, so that a failover does not wait even if labels flap in many other namespaces.
func (b *cpuBudget) allowsListing(namespace string, now time.Time) bool {
	totalDebt := remainingDebt(b.totalDebtPaidAt, now, totalCostFactor)
	if b.laneOf(namespace, now) == laneLight {
		return totalDebt <= totalCPUBurst
	}

	namespaceDebt := remainingDebt(b.namespaceDebtPaidAt[namespace], now, namespaceCostFactor)
	return namespaceDebt <= namespaceCPUBurst && totalDebt <= totalCPUBurst/2
}

// chargeListing records the CPU time that a listing has used. Each namespace that triggered it pays the full cost,
// because the kernel walks all flows regardless of how many namespaces are involved.
func (b *cpuBudget) chargeListing(namespaces map[string]bool, cost time.Duration, now time.Time) {
	maps.DeleteFunc(b.namespaceDebtPaidAt, func(_ string, paidAt time.Time) bool { return paidAt.Before(now) })

	b.totalDebtPaidAt = addDebt(b.totalDebtPaidAt, now, cost, totalCostFactor)
	for name := range namespaces {
		b.namespaceDebtPaidAt[name] = addDebt(b.namespaceDebtPaidAt[name], now, cost, namespaceCostFactor)
	}
}
