package nftables

import (
	"fmt"
	"net/netip"
	"time"

	"minato/internal/model"
)

// ObservedFrontend is what a kernel has for one frontend. It is read element by element, as a packet would look it up.
type ObservedFrontend struct {
	Found    bool          `json:"Found"`
	Verdict  model.Verdict `json:"Verdict"`
	Affinity time.Duration `json:"Affinity"`
	// in any order; an invalid one stands for a slot whose endpoint is missing
	Endpoints  []netip.AddrPort `json:"Endpoints"`
	Masquerade bool             `json:"Masquerade"`
	Unserved   uint8            `json:"Unserved"` // as in Class
}

// Diff lists how a kernel that holds h differs from the plan. Each entry continues a sentence that begins with
// "the kernel".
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

	for i, e := range pool.Endpoints {
		have, want := slotCounts[e], pool.SlotCount(i)
		switch {
		case have == 0:
			report("does not have backend %s", e)
		case have != want:
			report("has backend %s in %d of %d slots, planned is %d of %d", e, have, len(o.Endpoints), want, pool.Class.Slots)
		}
		delete(slotCounts, e)
	}

	for _, e := range o.Endpoints {
		switch {
		case slotCounts[e] == 0: // planned, or already listed
		case !e.IsValid():
			report("chooses a backend at times that it does not have: such connections are dropped")
		default:
			report("has a backend that is not planned: %s", e)
		}
		delete(slotCounts, e)
	}

	if o.Unserved != pool.Class.Unserved {
		report("leaves %d of %d connections unserved, planned is %d", o.Unserved, UnservedDenominator, pool.Class.Unserved)
	}
	if pool.Class.Verdict == model.Forward && o.Affinity != pool.Class.Affinity {
		report("has affinity %s, planned is %s", o.Affinity, pool.Class.Affinity)
	}
	if o.Masquerade != frontend.Masquerade {
		report("has masquerade %t, planned is %t", o.Masquerade, frontend.Masquerade)
	}
	return diffs
}
