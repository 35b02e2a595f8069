package lan

import (
	"context"
	"errors"
	"net/netip"
	"os"
	"time"
)

const (
	// Each address is probed this often, with a pause, because a machine that saves power hears a broadcast late.
	numProbeRounds     = 3
	probeRoundInterval = 250 * time.Millisecond
	// Broadcasts are slow on a wireless link, so the probes for a range are spread out.
	probeInterval = 500 * time.Microsecond
)

// ProbeOwners probes for addresses on a link, as a machine does before it takes one itself (RFC 5227, 2.1.1 and RFC
// 4862, 5.4), and returns the owners that answer. It closes the link.
func ProbeOwners(ctx context.Context, link Transport, addrs []netip.Addr) (map[netip.Addr]MAC, error) {
	owners := make(map[netip.Addr]MAC)
	wanted := make(map[netip.Addr]bool, len(addrs))
	for _, a := range addrs {
		wanted[a] = true
	}

	heard := make(chan error, 1)
	go func() {
		for {
			m, err := link.Receive()
			if errors.Is(err, os.ErrClosed) {
				err = nil
			} else if err == nil {
				if m.From == m.Addr && wanted[m.Addr] {
					owners[m.Addr] = m.MAC
				}
				continue
			}
			heard <- err
			return
		}
	}()

	err := sendProbes(ctx, link, addrs)
	if err = errors.Join(err, link.Close(), <-heard); err != nil {
		return nil, err
	}
	return owners, nil
}

func sendProbes(ctx context.Context, link Transport, addrs []netip.Addr) error {
	pause := func(d time.Duration) error {
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(d):
			return nil
		}
	}

	for range numProbeRounds {
		for i, a := range addrs {
			if err := link.Probe(a); err != nil {
				return err
			}
			if i+1 < len(addrs) {
				if err := pause(probeInterval); err != nil {
					return err
				}
			}
		}
		if err := pause(probeRoundInterval); err != nil {
			return err
		}
	}
	return nil
}
