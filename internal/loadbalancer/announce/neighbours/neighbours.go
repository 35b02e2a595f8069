// Package neighbours finds out which load balancer addresses belong to other machines, where the nodes are on a network
// that is not the cluster's own.
//
// It probes for an address before a Service gets it, and keeps probing for addresses in use until they are free. It
// decides nothing: package ipam gives no address that is in the Taken of a snapshot.
package neighbours

import (
	"context"
	"log/slog"
	"maps"
	"net"
	"net/netip"
	"slices"
	"sync"
	"time"

	"minato/internal/loadbalancer/announce/lan"
)

const (
	askEvery = time.Minute
	// freeAfter is how long an address must go unanswered to count as free. Phones sleep for minutes.
	freeAfter = 15 * time.Minute
)

// Config is what Neighbours work with. All must be set.
type Config struct {
	// Probe returns the owners of those addresses that another machine has.
	Probe func(context.Context, []netip.Addr) (map[netip.Addr]lan.MAC, error)
	// OnChange is called after every change, with all addresses that other machines have and their owners in words. It
	// must not call Neighbours.
	OnChange func(map[netip.Addr]string)
	Log      *slog.Logger
}

// Prober are the other machines of a network. New makes them; Run keeps them up to date.
type Prober struct {
	cfg Config

	mu    sync.Mutex
	known map[netip.Addr]claim
}

// claim says that another machine has an address.
type claim struct {
	owner lan.MAC
	last  time.Time
}

// New makes Neighbours without any known address.
func New(cfg Config) *Prober { return &Prober{cfg: cfg, known: map[netip.Addr]claim{}} }

// Probe probes for addresses and returns those that another machine has, in order.
func (n *Prober) Probe(ctx context.Context, addrs []netip.Addr) ([]netip.Addr, error) {
	owners, err := n.cfg.Probe(ctx, addrs)
	if err != nil {
		return nil, err
	}
	n.record(owners, time.Now())
	return slices.SortedFunc(maps.Keys(owners), netip.Addr.Compare), nil
}

func (c claim) String() string {
	return "another machine on the LAN, " + net.HardwareAddr(c.owner[:]).String()
}

// AddrsInUse returns all addresses that other machines have, with their owners in words.
func (n *Prober) AddrsInUse() map[netip.Addr]string {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.words()
}

// record adds the owners that have just answered, and removes those that have been silent for long.
func (n *Prober) record(owners map[netip.Addr]lan.MAC, now time.Time) {
	n.mu.Lock()
	defer n.mu.Unlock()
	before := n.words()
	for a, mac := range owners {
		n.known[a] = claim{mac, now}
	}
	maps.DeleteFunc(n.known, func(_ netip.Addr, c claim) bool { return now.Sub(c.last) >= freeAfter })
	if after := n.words(); !maps.Equal(before, after) {
		n.cfg.OnChange(after)
	}
}

func (n *Prober) words() map[netip.Addr]string {
	all := make(map[netip.Addr]string, len(n.known))
	for a, c := range n.known {
		all[a] = c.String()
	}
	return all
}

// Run probes for the addresses in use again and again until ctx ends, and then returns nil.
func (n *Prober) Run(ctx context.Context) error {
	tick := time.NewTicker(askEvery)
	defer tick.Stop()

	for {
		select {
		case <-ctx.Done():
			return nil
		case <-tick.C:
		}

		n.mu.Lock()
		addrs := slices.Collect(maps.Keys(n.known))
		n.mu.Unlock()
		if len(addrs) == 0 {
			continue
		}
		if _, err := n.Probe(ctx, addrs); err != nil && ctx.Err() == nil {
			n.cfg.Log.Warn("probing for the addresses of other machines failed; trying again", "in", askEvery, "error", err)
		}
	}
}
