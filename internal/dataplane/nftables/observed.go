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
func (h ObservedFrontend) Diff(f Frontend, p *Pool) (out []string) {
	differ := func(format string, v ...any) { out = append(out, fmt.Sprintf(format, v...)) }
	switch {
	case !h.Found:
		differ("does not have this address")
		return out
	case h.Verdict != p.Class.Verdict:
		differ("has the verdict %s, planned is %s", h.Verdict, p.Class.Verdict)
		return out
	}

	slots := map[netip.AddrPort]int{}
	for _, e := range h.Endpoints {
		slots[e]++
	}

	for i, e := range p.Endpoints {
		have, want := slots[e], p.SlotCount(i)
		switch {
		case have == 0:
			differ("does not have backend %s", e)
		case have != want:
			differ("has backend %s in %d of %d slots, planned is %d of %d", e, have, len(h.Endpoints), want, p.Class.Slots)
		}
		delete(slots, e)
	}

	for _, e := range h.Endpoints {
		switch {
		case slots[e] == 0: // planned, or already listed
		case !e.IsValid():
			differ("chooses a backend at times that it does not have: such connections are dropped")
		default:
			differ("has a backend that is not planned: %s", e)
		}
		delete(slots, e)
	}

	if h.Unserved != p.Class.Unserved {
		differ("leaves %d of %d connections unserved, planned is %d", h.Unserved, UnservedDenominator, p.Class.Unserved)
	}
	if p.Class.Verdict == model.Forward && h.Affinity != p.Class.Affinity {
		differ("has affinity %s, planned is %s", h.Affinity, p.Class.Affinity)
	}
	if h.Masquerade != f.Masquerade {
		differ("has masquerade %t, planned is %t", h.Masquerade, f.Masquerade)
	}
	return out
}
