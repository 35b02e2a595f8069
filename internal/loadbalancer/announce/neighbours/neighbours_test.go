package neighbours_test

import (
	"context"
	"log/slog"
	"maps"
	"net/netip"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"minato/internal/loadbalancer/announce/lan"
	"minato/internal/loadbalancer/announce/neighbours"
)

func TestAnAddressIsTakenUntilItsOwnerIsSilentForLong(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		laptop, free := netip.MustParseAddr("192.0.2.100"), netip.MustParseAddr("192.0.2.101")
		var gone atomic.Bool
		var taken map[netip.Addr]string
		n := neighbours.New(neighbours.Config{
			Probe: func(_ context.Context, addrs []netip.Addr) (map[netip.Addr]lan.MAC, error) {
				if !gone.Load() && slices.Contains(addrs, laptop) {
					return map[netip.Addr]lan.MAC{laptop: {2, 0, 0, 0, 0, 9}}, nil
				}
				return nil, nil
			},
			OnChange: func(all map[netip.Addr]string) { taken = all }, Log: slog.New(slog.DiscardHandler),
		})
		found, err := n.Probe(t.Context(), []netip.Addr{laptop, free})
		if err != nil || !slices.Equal(found, []netip.Addr{laptop}) {
			t.Errorf("found %v (%v)", found, err)
		}
		want := map[netip.Addr]string{laptop: "another machine on the LAN, 02:00:00:00:00:09"}
		ctx, end := context.WithCancel(t.Context())
		ended := make(chan error, 1)
		go func() { ended <- n.Run(ctx) }()
		synctest.Sleep(time.Hour)
		gone.Store(true)
		synctest.Sleep(10 * time.Minute)
		if !maps.Equal(taken, want) || !maps.Equal(n.AddrsInUse(), want) {
			t.Errorf("after ten silent minutes: %v", taken)
		}
		synctest.Sleep(10 * time.Minute)
		if len(taken) > 0 {
			t.Errorf("after twenty silent minutes: %v", taken)
		}
		end()
		if err := <-ended; err != nil {
			t.Error(err)
		}
	})
}
