package lan

import (
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"time"
)

const (
	// A claim that is repeated after this time is a conflict. While an address moves between nodes, both claim it for a
	// moment.
	conflictConfirmDelay = time.Second
	// After a claim the address is announced again, but not more often than this (RFC 5227, DEFEND_INTERVAL).
	defendInterval = 10 * time.Second
	// A rival that has answered no probe for this long is gone.
	claimTTL = 3 * slowAnnounceInterval
)

// claimant is another machine that uses one of our addresses.
type claimant struct {
	mac                       MAC
	firstClaimAt, lastClaimAt time.Time // of its claims
	reported                  bool      // as a conflict
	defendedAt                time.Time // when the address was last announced because of a claim
}

// handleClaim records that another machine says it has an address. That counts only on the links where this node
// announces the address, and only if it is not another link of this node at the same switch.
func (s *Speaker) handleClaim(at *activeLink, a netip.Addr, by MAC, now time.Time) {
	s.mu.Lock()
	defer s.mu.Unlock()

	t := s.addrs[a]
	if t == nil || !slices.Contains(s.linksForAddr(a), at) ||
		slices.ContainsFunc(s.activeLinks, func(p *activeLink) bool { return p.MAC == by }) {
		return
	}
	if !t.handoverEndsAt.IsZero() || s.cfg.HasSuccessor() { // by is the node to which the address moves
		delete(s.addrs, a)
		return
	}

	r := &t.claimant
	if r.mac != by || now.Sub(r.lastClaimAt) > claimTTL {
		*r = claimant{mac: by, firstClaimAt: now, defendedAt: r.defendedAt}
	}

	r.lastClaimAt = now
	if now.Sub(r.defendedAt) >= defendInterval {
		// announces the address, and probes for the other machine
		r.defendedAt = now
		t.announceAt = now.Add(quickAnnounceInterval)
		if t.announceAt.Before(s.nextDueAt) {
			s.nextDueAt = t.announceAt
		}
		s.scheduleChanged.Notify()
	}

	if r.reported || r.isNew(now) || (s.cfg.IsNodeMAC != nil && s.cfg.IsNodeMAC(by[:])) {
		return
	}

	r.reported = true
	s.cfg.Log.Warn("another machine uses a load balancer address", "address", a, "machine",
		net.HardwareAddr(by[:]).String())
	if planned := s.plan.Lookup(a); planned != nil {
		s.cfg.OnConflict(planned.Services, r.conflictMessage(a))
	}
}

// isNew reports whether the rival may still be the node to which the address moves.
func (r *claimant) isNew(now time.Time) bool { return now.Sub(r.firstClaimAt) < conflictConfirmDelay }

func (r *claimant) conflictMessage(a netip.Addr) string {
	return fmt.Sprintf(
		"another machine on the LAN, %s, uses %s too; change its address there, or remove the address from the pool",
		net.HardwareAddr(r.mac[:]), a)
}

// Problem lists the addresses that other machines use too, and those that may not be announced on any link; empty when
// there are none.
func (s *Speaker) Problem() string {
	s.mu.Lock()
	defer s.mu.Unlock()
	var all []string
	for a, t := range s.addrs {
		if t.claimant.reported && time.Since(t.claimant.lastClaimAt) <= claimTTL {
			all = append(all, t.claimant.conflictMessage(a))
		}
		if t.hasNoLink && len(s.activeLinks) > 0 && s.plan.Lookup(a) != nil {
			all = append(all, s.noLinkMessage(a))
		}
	}
	slices.Sort(all)
	return strings.Join(all, "; ")
}
