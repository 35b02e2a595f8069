// Package neighbours detects load balancer addresses that are already used by other machines. This matters when the
// nodes share their network with machines outside the cluster.
//
// It probes an address before a Service gets it, and keeps probing addresses that are in use until they become free. It
// makes no decisions itself: package ipam does not allocate addresses that are listed in
// model.LoadBalancing.TakenAddrs.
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
	// claimTTL is how long an address stays in use after its owner has last answered a probe. It is long, because phones
	// sleep for minutes.
	claimTTL = 15 * time.Minute
)

// Config configures a Prober. All fields are required.
type Config struct {
	// Probe queries the LAN for the given addresses, and returns the MAC address of each one that another machine uses.
	Probe func(context.Context, []netip.Addr) (map[netip.Addr]lan.MAC, error)
	// OnChange is called after every change with the new result of AddrsInUse. It must not call the Prober's methods.
	OnChange func(map[netip.Addr]string)
	Log      *slog.Logger
}

// Prober tracks the addresses that other machines on the LAN use. Create one with New, and call Run to keep it up to
// date.
type Prober struct {
	cfg Config

	mu     sync.Mutex
	claims map[netip.Addr]claim
}

// claim records that another machine has answered a probe for an address.
type claim struct {
	owner      lan.MAC
	answeredAt time.Time
}

// New returns a Prober that does not know any addresses yet.
func New(cfg Config) *Prober {
	return &Prober{cfg: cfg, claims: map[netip.Addr]claim{}}
}

// Probe probes the given addresses and returns the ones that another machine uses, sorted.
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

// AddrsInUse returns all addresses that other machines use, each with a description of its owner for the user.
func (p *Prober) AddrsInUse() map[netip.Addr]string {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.describeClaims()
}

// updateClaims records the owners that have just answered, and removes claims older than claimTTL. It calls OnChange if
// the result of AddrsInUse has changed.
func (p *Prober) updateClaims(owners map[netip.Addr]lan.MAC, now time.Time) {
	p.mu.Lock()
	defer p.mu.Unlock()

	before := p.describeClaims()
	for addr, mac := range owners {
		p.claims[addr] = claim{owner: mac, answeredAt: now}
	}
	maps.DeleteFunc(p.claims, func(_ netip.Addr, c claim) bool { return now.Sub(c.answeredAt) >= claimTTL })

	if after := p.describeClaims(); !maps.Equal(before, after) {
		p.cfg.OnChange(after)
	}
}

// describeClaims returns a description of the owner of each claimed address. The caller must hold p.mu.
func (p *Prober) describeClaims() map[netip.Addr]string {
	owners := make(map[netip.Addr]string, len(p.claims))
	for addr, c := range p.claims {
		owners[addr] = c.String()
	}
	return owners
}

// Run periodically probes the addresses that are in use, until ctx is canceled. It always returns nil.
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
