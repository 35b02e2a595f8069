package lan

import (
	"context"
	"errors"
	"net/netip"
	"os"
	"time"
)

const (
	// numProbeRounds is how often each address is probed. One probe is not enough, because a machine in power-saving mode
	// receives broadcasts late.
	numProbeRounds = 3
	// probeRoundInterval is the time to wait for answers after each round.
	probeRoundInterval = 250 * time.Millisecond
	// probeInterval spaces out the probes within a round, because broadcasts are slow on wireless links.
	probeInterval = 500 * time.Microsecond
)

// ProbeOwners returns the MAC address of each machine that has one of the addresses. It probes like a host that checks
// an address before using it (RFC 5227, 2.1.1 and RFC 4862, 5.4). It closes link before returning.
func ProbeOwners(ctx context.Context, link Transport, addrs []netip.Addr) (map[netip.Addr]MAC, error) {
	wanted := make(map[netip.Addr]bool, len(addrs))
	for _, addr := range addrs {
		wanted[addr] = true
	}

	// Collect the answers while the probes are being sent. Do not read owners before the goroutine has finished.
	owners := make(map[netip.Addr]MAC)
	receiveErr := make(chan error, 1)
	go func() { receiveErr <- collectOwners(link, wanted, owners) }()

	sendErr := sendProbes(ctx, link, addrs)
	closeErr := link.Close() // makes collectOwners return
	if err := errors.Join(sendErr, closeErr, <-receiveErr); err != nil {
		return nil, err
	}
	return owners, nil
}

// collectOwners adds each machine that announces one of the wanted addresses to owners, until link is closed.
func collectOwners(link Transport, wanted map[netip.Addr]bool, owners map[netip.Addr]MAC) error {
	for {
		msg, err := link.Receive()
		if errors.Is(err, os.ErrClosed) {
			return nil
		}
		if err != nil {
			return err
		}

		if msg.From == msg.Addr && wanted[msg.Addr] {
			owners[msg.Addr] = msg.MAC
		}
	}
}

// sendProbes probes every address numProbeRounds times, and waits for answers after each round.
func sendProbes(ctx context.Context, link Transport, addrs []netip.Addr) error {
	sleep := func(d time.Duration) error {
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(d):
			return nil
		}
	}

	for range numProbeRounds {
		for i, addr := range addrs {
			if i > 0 {
				if err := sleep(probeInterval); err != nil {
					return err
				}
			}
			if err := link.Probe(addr); err != nil {
				return err
			}
		}

		if err := sleep(probeRoundInterval); err != nil {
			return err
		}
	}
	return nil
}
