package drainer

import (
	"maps"
	"time"
)

// Listing conntrack is expensive, so it may use only a part of one CPU. After a quiet time, lists may use a burst of
// CPU time without a pause. docs/guides/draining.md states these numbers.
const (
	namespacePeriod = 25 // seconds in which one namespace earns a second of CPU time: 4%
	namespaceBurst  = time.Second
	totalPeriod     = 10 // the same for all namespaces together: 10%
	totalBurst      = 4 * time.Second
)

// budget decides which namespaces may cause a list. Each account is the time at which its debt is paid.
type budget struct {
	total      time.Time
	namespaces map[string]time.Time // only those with a debt
}

// debt returns the CPU time that an account has yet to earn.
func debt(paidAt, now time.Time, period time.Duration) time.Duration {
	return max(0, paidAt.Sub(now)) / period
}

// lane separates the namespaces that have used little from the others. Each lane runs one list at a time, so a failover
// never waits for the list of a flapping label, which can take seconds while the CPUs are busy.
type lane int

const (
	light lane = iota
	heavy
	lanes // their number
)

func (b *budget) laneOf(namespace string, now time.Time) lane {
	if debt(b.namespaces[namespace], now, namespacePeriod) < namespaceBurst/2 {
		return light
	}
	return heavy
}

// allows reports whether a namespace may cause a list now. Half of the total burst is reserved for the light lane, so
// that a failover does not wait even if labels flap in many other namespaces.
func (b *budget) allows(namespace string, now time.Time) bool {
	total := debt(b.total, now, totalPeriod)
	if b.laneOf(namespace, now) == light {
		return total <= totalBurst
	}
	own := debt(b.namespaces[namespace], now, namespacePeriod)
	return own <= namespaceBurst && total <= totalBurst/2
}

// charge records the CPU time of a list. Each namespace that caused it pays in full, because the kernel walks through
// all flows for one namespace as for many.
func (b *budget) charge(namespaces map[string]bool, cost time.Duration, now time.Time) {
	maps.DeleteFunc(b.namespaces, func(_ string, paidAt time.Time) bool { return paidAt.Before(now) })

	b.total = now.Add((debt(b.total, now, totalPeriod) + cost) * totalPeriod)
	for name := range namespaces {
		b.namespaces[name] = now.Add((debt(b.namespaces[name], now, namespacePeriod) + cost) * namespacePeriod)
	}
}
