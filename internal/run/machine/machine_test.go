package machine

import (
	"context"
	"log/slog"
	"net/netip"
	"strings"
	"testing"

	"minato/internal/loadbalancer/announce/lan"
	"minato/internal/loadbalancer/announce/neighbours"
	"minato/internal/model"
	"minato/internal/run/progress"
)

func TestProbeReportsAddressesOfOtherMachinesAndFailsIfNoneIsFree(t *testing.T) {
	router := netip.MustParseAddr("192.0.2.1")
	for _, tt := range []struct {
		name, ranges string
		says, fails  string
	}{
		{"all are free", "192.0.2.200-192.0.2.210", "", ""},
		{"one is taken", "192.0.2.1-192.0.2.2", "192.0.2.1 belongs to another machine on the LAN", ""},
		{"all are taken", "192.0.2.1-192.0.2.1", "192.0.2.1 belongs to", "all addresses of --lb-range belong to other"},
		{"too many to ask for", "192.0.2.1-192.0.6.1", "", ""},
	} {
		t.Run(tt.name, func(t *testing.T) {
			r, err := model.ParseRange(tt.ranges)
			if err != nil {
				t.Fatal(err)
			}
			others := neighbours.New(neighbours.Config{Log: slog.New(slog.DiscardHandler),
				OnChange: func(map[netip.Addr]string) {},
				Probe: func(_ context.Context, asked []netip.Addr) (map[netip.Addr]lan.MAC, error) {
					owners := map[netip.Addr]lan.MAC{}
					for _, a := range asked {
						if a == router {
							owners[a] = lan.MAC{2, 0, 0, 0, 0, 1}
						}
					}
					return owners, nil
				}})
			var out strings.Builder
			err = ProbeAddressConflicts(t.Context(), others, []model.AddrRange{r}, progress.New(&out))
			if tt.fails == "" && err != nil || tt.fails != "" && (err == nil || !strings.Contains(err.Error(), tt.fails)) {
				t.Errorf("got %v, want %q", err, tt.fails)
			}
			if said := out.String(); !strings.Contains(said, tt.says) || tt.says == "" && said != "" {
				t.Errorf("it says %q, want %q", said, tt.says)
			}
		})
	}
}
