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
	confirmAfter = time.Second
	// After a claim the address is announced again, but not more often than this (RFC 5227, DEFEND_INTERVAL).
	defendInterval = 10 * time.Second
	// A rival that has answered no probe for this long is gone.
	forgetAfter = 3 * slowPause
)

// rival is another machine that uses one of our addresses.
type rival struct {
	mac         MAC
	first, last time.Time // of its claims
	reported    bool      // as a conflict
	defended    time.Time // when the address was last announced because of a claim
}

// claimed records that another machine says it has an address. That counts only on the links where this node
// announces the address, and only if it is not another link of this node at the same switch.
func (s *Speaker) claimed(at *port, a netip.Addr, by MAC, now time.Time) {
	s.mu.Lock()
	defer s.mu.Unlock()

	t := s.addrs[a]
	if t == nil || !slices.Contains(s.homes(a), at) ||
		slices.ContainsFunc(s.ports, func(p *port) bool { return p.MAC == by }) {
		return
	}
	if !t.until.IsZero() || s.cfg.HasSuccessor() { // by is the node to which the address moves
		delete(s.addrs, a)
		return
	}

	r := &t.rival
	if r.mac != by || now.Sub(r.last) > forgetAfter {
		*r = rival{mac: by, first: now, defended: r.defended}
	}

	r.last = now
	if now.Sub(r.defended) >= defendInterval {
		// announces the address, and probes for the other machine
		r.defended = now
		t.next = now.Add(quickPause)
		if t.next.Before(s.nextDue) {
			s.nextDue = t.next
		}
		s.wake.Notify()
	}

	if r.reported || r.isNew(now) || (s.cfg.IsNodeMAC != nil && s.cfg.IsNodeMAC(by[:])) {
		return
	}

	r.reported = true
	s.cfg.Log.Warn("another machine uses a load balancer address", "address", a, "machine",
		net.HardwareAddr(by[:]).String())
	if planned := s.plan.Lookup(a); planned != nil {
		s.cfg.OnConflict(planned.Services, r.text(a))
	}
}

// isNew reports whether the rival may still be the node to which the address moves.
func (r *rival) isNew(now time.Time) bool { return now.Sub(r.first) < confirmAfter }

func (r *rival) text(a netip.Addr) string {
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
		if t.rival.reported && time.Since(t.rival.last) <= forgetAfter {
			all = append(all, t.rival.text(a))
		}
		if t.misplaced && len(s.ports) > 0 && s.plan.Lookup(a) != nil {
			all = append(all, s.misplacement(a))
		}
	}
	slices.Sort(all)
	return strings.Join(all, "; ")
}
