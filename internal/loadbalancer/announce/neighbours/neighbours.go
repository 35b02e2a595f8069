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
	probeInterval = time.Minute
	// claimTTL is how long an address must go unanswered to count as free. Phones sleep for minutes.
	claimTTL = 15 * time.Minute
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

	mu     sync.Mutex
	claims map[netip.Addr]claim
}

// claim says that another machine has an address.
type claim struct {
	owner      lan.MAC
	answeredAt time.Time
}

// New makes Neighbours without any known address.
func New(cfg Config) *Prober { return &Prober{cfg: cfg, claims: map[netip.Addr]claim{}} }

// Probe probes for addresses and returns those that another machine has, in order.
func (p *Prober) Probe(ctx context.Context, addrs []netip.Addr) ([]netip.Addr, error) {
	owners, err := p.cfg.Probe(ctx, addrs)
	if err != nil {
		return nil, err
	}
	p.updateClaims(owners, time.Now())
	return slices.SortedFunc(maps.Keys(owners), netip.Addr.Compare), nil
}

func (c claim) String() string {
	return "another machine on the LAN, " + net.HardwareAddr(c.owner[:]).String()
}

// AddrsInUse returns all addresses that other machines have, with their owners in words.
func (p *Prober) AddrsInUse() map[netip.Addr]string {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.describeClaims()
}

// updateClaims adds the owners that have just answered, and removes those that have been silent for long.
func (p *Prober) updateClaims(owners map[netip.Addr]lan.MAC, now time.Time) {
	p.mu.Lock()
	defer p.mu.Unlock()
	before := p.describeClaims()
	for addr, mac := range owners {
		p.claims[addr] = claim{mac, now}
	}
	maps.DeleteFunc(p.claims, func(_ netip.Addr, c claim) bool { return now.Sub(c.answeredAt) >= claimTTL })
	if after := p.describeClaims(); !maps.Equal(before, after) {
		p.cfg.OnChange(after)
	}
}

func (p *Prober) describeClaims() map[netip.Addr]string {
	owners := make(map[netip.Addr]string, len(p.claims))
	for addr, c := range p.claims {
		owners[addr] = c.String()
	}
	return owners
}

// Run probes for the addresses in use again and again until ctx ends, and then returns nil.
func (p *Prober) Run(ctx context.Context) error {
	ticker := time.NewTicker(probeInterval)
	defer ticker.Stop()

	for {
		select {
		case <-ctx.Done():
			return nil
		case <-ticker.C:
		}

		p.mu.Lock()
		addrs := slices.Collect(maps.Keys(p.claims))
		p.mu.Unlock()
		if len(addrs) == 0 {
			continue
		}
		if _, err := p.Probe(ctx, addrs); err != nil && ctx.Err() == nil {
			p.cfg.Log.Warn("probing for the addresses of other machines failed; trying again", "in", probeInterval, "error", err)
		}
	}
}
