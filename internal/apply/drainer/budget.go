package drainer

import (
	"maps"
	"time"
)

// Listing conntrack is expensive, so its CPU time is rate limited. The cost factors set the rate: with a factor of 25,
// it takes 25 seconds to pay off one second of CPU time. The bursts say how much CPU time may be owed before listings
// must wait. docs/guides/draining.md states these numbers.
const (
	namespaceCostFactor = 25 // one namespace may use 4% of a CPU
	namespaceCPUBurst   = time.Second
	totalCostFactor     = 10 // all namespaces together may use 10% of a CPU
	totalCPUBurst       = 4 * time.Second
)

// cpuBudget limits the CPU time for listing conntrack, per namespace and in total. CPU time that was used becomes a
// debt, which shrinks at a constant rate. Each field stores when a debt will reach zero.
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

// lane is one of two queues for conntrack listings, each of which runs one listing at a time. Namespaces that have
// recently used much CPU time, for example because a pod label flaps, use laneHeavy. Their listings can take seconds on
// a busy machine, and must not delay a failover in another namespace.
type lane int

const (
	laneLight lane = iota
	laneHeavy
	laneCount
)

// laneOf returns laneLight if a namespace owes less than half of namespaceCPUBurst, and laneHeavy otherwise.
func (b *cpuBudget) laneOf(namespace string, now time.Time) lane {
	if remainingDebt(b.namespaceDebtPaidAt[namespace], now, namespaceCostFactor) < namespaceCPUBurst/2 {
		return laneLight
	}
	return laneHeavy
}

// allowsListing reports whether a namespace has enough CPU budget left to list conntrack now. Namespaces in laneHeavy
// may use only half of totalCPUBurst, so that they cannot delay a failover in a quiet namespace.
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
