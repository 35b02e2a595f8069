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
	// conflictConfirmDelay is how long another machine must keep claiming an address before that counts as a conflict.
	// While an address moves between nodes, both claim it for a moment.
	conflictConfirmDelay = time.Second
	// defendInterval is the minimum time between two announcements that respond to a claim (RFC 5227, DEFEND_INTERVAL).
	defendInterval = 10 * time.Second
	// claimTTL is how long a conflict is remembered after the other machine has last used the address.
	claimTTL = 3 * slowAnnounceInterval
)

// claimant is another machine that claims an address of this node, by using it in its own ARP or NDP packets.
type claimant struct {
	mac              MAC
	firstClaimAt     time.Time
	lastClaimAt      time.Time
	conflictReported bool
	defendedAt       time.Time // when this node last decided to reannounce the address because of a claim
}

// handleClaim processes a packet in which the machine at mac uses addr as its own address. It announces the address
// again, and reports a conflict if that machine persists. It ignores this node's own packets, and interfaces that do
// not announce the address.
func (s *Speaker) handleClaim(link *activeLink, addr netip.Addr, mac MAC, now time.Time) {
	s.mu.Lock()
	defer s.mu.Unlock()

	state := s.addrs[addr]
	if state == nil || !slices.Contains(s.linksForAddr(addr), link) || s.isOwnMAC(mac) {
		return
	}
	if state.isHandingOver() || s.cfg.HasSuccessor() {
		delete(s.addrs, addr) // the claim comes from the address's new node
		return
	}

	// Start over if the machine is a different one, or has long been silent. Keep defendedAt, so that defendInterval still
	// limits the announcements.
	c := &state.claimant
	if c.mac != mac || now.Sub(c.lastClaimAt) > claimTTL {
		*c = claimant{mac: mac, firstClaimAt: now, defendedAt: c.defendedAt}
	}
	c.lastClaimAt = now

	// Defend the address by announcing it soon. The announcement also probes whether the other machine still has it.
	if now.Sub(c.defendedAt) >= defendInterval {
		c.defendedAt = now
		state.announceAt = now.Add(quickAnnounceInterval)
		if state.announceAt.Before(s.nextDueAt) {
			s.nextDueAt = state.announceAt
		}
		s.scheduleChanged.Notify()
	}

	// Report a conflict once, and only if the claims persist and come from outside the cluster.
	if c.conflictReported || c.isUnconfirmed(now) {
		return
	}
	if s.cfg.IsNodeMAC != nil && s.cfg.IsNodeMAC(mac[:]) {
		return
	}

	c.conflictReported = true
	s.cfg.Log.Warn("another machine uses a load balancer address",
		"address", addr, "machine", net.HardwareAddr(mac[:]).String())
	if planned := s.plan.Lookup(addr); planned != nil {
		s.cfg.OnConflict(planned.Services, c.conflictMessage(addr))
	}
}

// isOwnMAC reports whether mac belongs to one of the Speaker's interfaces. The caller must hold s.mu.
func (s *Speaker) isOwnMAC(mac MAC) bool {
	return slices.ContainsFunc(s.activeLinks, func(link *activeLink) bool { return link.MAC == mac })
}

// isUnconfirmed reports whether the machine has only just started to use the address. It may then be a node to which
// the address is moving.
func (c *claimant) isUnconfirmed(now time.Time) bool {
	return now.Sub(c.firstClaimAt) < conflictConfirmDelay
}

// isActiveConflict reports whether the claim has been reported as a conflict and has not expired since.
func (c *claimant) isActiveConflict() bool {
	return c.conflictReported && time.Since(c.lastClaimAt) <= claimTTL
}

func (c *claimant) conflictMessage(addr netip.Addr) string {
	return fmt.Sprintf(
		"another machine on the LAN, %s, uses %s too; change its address there, or remove the address from the pool",
		net.HardwareAddr(c.mac[:]), addr)
}

// Problem describes the addresses that conflict with other machines, and the addresses that no interface may announce.
// It returns "" if there are none.
func (s *Speaker) Problem() string {
	s.mu.Lock()
	defer s.mu.Unlock()

	var problems []string
	for addr, state := range s.addrs {
		if state.claimant.isActiveConflict() {
			problems = append(problems, state.claimant.conflictMessage(addr))
		}
		if state.hasNoLink && len(s.activeLinks) > 0 && s.plan.Lookup(addr) != nil {
			problems = append(problems, s.noLinkMessage(addr))
		}
	}

	slices.Sort(problems)
	return strings.Join(problems, "; ")
}
