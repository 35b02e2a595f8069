package nftables

import (
	"fmt"
	"net/netip"
	"time"

	"minato/internal/model"
)

// ObservedFrontend describes how one frontend is actually programmed, as read back from the kernel.
type ObservedFrontend struct {
	Found    bool          `json:"Found"`
	Verdict  model.Verdict `json:"Verdict"`
	Affinity time.Duration `json:"Affinity"`
	// Endpoints has one entry for each slot, in any order. An entry is invalid if the slot's endpoint is missing.
	Endpoints  []netip.AddrPort `json:"Endpoints"`
	Masquerade bool             `json:"Masquerade"`
	Unserved   uint8            `json:"Unserved"` // how many of every 256 connections fail for lack of a backend
}

// Diff lists the differences between the observed frontend and the planned frontend with its pool. Each entry continues
// a sentence that begins with "the kernel".
func (o ObservedFrontend) Diff(frontend Frontend, pool *Pool) (diffs []string) {
	report := func(format string, args ...any) { diffs = append(diffs, fmt.Sprintf(format, args...)) }

	switch {
	case !o.Found:
		report("does not have this address")
		return diffs
	case o.Verdict != pool.Class.Verdict:
		report("has the verdict %s, planned is %s", o.Verdict, pool.Class.Verdict)
		return diffs
	}

	slotCounts := map[netip.AddrPort]int{}
	for _, e := range o.Endpoints {
		slotCounts[e]++
	}

	// Check each planned endpoint and remove it from slotCounts, so that only unplanned ones remain.
	for i, endpoint := range pool.Endpoints {
		have := slotCounts[endpoint]
		want := pool.SlotCount(i)
		switch {
		case have == 0:
			report("does not have backend %s", endpoint)
		case have != want:
			report("has backend %s in %d of %d slots, planned is %d of %d",
				endpoint, have, len(o.Endpoints), want, pool.Class.SlotCount)
		}
		delete(slotCounts, endpoint)
	}

	for _, e := range o.Endpoints {
		switch {
		case slotCounts[e] == 0: // planned, or already reported
		case !e.IsValid():
			report("chooses a backend at times that it does not have: such connections are dropped")
		default:
			report("has a backend that is not planned: %s", e)
		}
		delete(slotCounts, e)
	}

	if o.Unserved != pool.Class.NoBackendFraction {
		report("leaves %d of %d connections unserved, planned is %d", o.Unserved, NoBackendDenominator,
			pool.Class.NoBackendFraction)
	}
	if pool.Class.Verdict == model.Forward && o.Affinity != pool.Class.Affinity {
		report("has affinity %s, planned is %s", o.Affinity, pool.Class.Affinity)
	}
	if o.Masquerade != frontend.Masquerade {
		report("has masquerade %t, planned is %t", o.Masquerade, frontend.Masquerade)
	}
	return diffs
}
