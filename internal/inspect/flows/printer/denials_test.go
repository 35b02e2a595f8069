package printer

import (
	"context"
	"net/netip"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"minato/internal/inspect/flows"
	"minato/internal/model"
	"minato/internal/model/netpol"
	"minato/internal/sys/controlsocket"
)

// quietNode tracks no connections.
type quietNode struct{ Node }

func (quietNode) Name() string { return "node1" }

func (quietNode) WatchFlows(ctx context.Context, _ func(string, flows.ConntrackEntry), _ func()) error {
	<-ctx.Done()
	return nil
}

func TestAWatchPrintsOnlyNewDenialsAndAtMostAHundredASecond(t *testing.T) {
	for growing, want := range map[int]int{0: 0, 3: 6, 1000: 100} {
		synctest.Test(t, func(t *testing.T) {
			var packets uint64
			denials := func() (all []netpol.Denial, missed []string) {
				packets++
				for i := range growing + 5 {
					d := netpol.Denial{Node: "node1", Direction: netpol.Egress, From: netip.MustParseAddr("10.244.1.2"),
						To: netip.AddrPortFrom(netip.MustParseAddr("10.244.2.2"), uint16(i+1)), Protocol: model.TCP, Packets: 1,
						Policies: []string{"shop/deny"}}
					if i < growing {
						d.Packets = packets
					}
					all = append(all, d)
				}
				return all, nil
			}
			ctx, cancel := context.WithTimeout(t.Context(), 1100*time.Millisecond)
			defer cancel()
			var out strings.Builder
			err := Print(ctx, &out, Config{Nodes: []Node{quietNode{}}, Snapshot: model.EmptySnapshot, Watch: true,
				Output: controlsocket.OutputText, Denials: denials, PolicyMode: netpol.Enforce})
			got := strings.Count(out.String(), "egress denied by NetworkPolicy shop/deny")
			if ctx.Err() == nil || got != want || strings.Contains(out.String(), "events were lost") != (growing > 100) {
				t.Errorf("with %d growing counts, %d lines, want %d (%v):\n%.600s", growing, got, want, err, &out)
			}
		})
	}
}

func (quietNode) Ending(model.Connection) model.ScheduledClose { return model.ScheduledClose{} }
func (quietNode) Ended() []flows.ConntrackEntry                { return nil }
