package lan

import (
	"bytes"
	"cmp"
	"math/rand/v2"
	"net/netip"
	"slices"
	"time"

	"minato/internal/loadbalancer/announce"
	"minato/internal/model"
)

// While the agent is in doubt (model.Liveness.InDoubt), the LAN decides who announces an address:
//
//   - The node probes every address that it could serve, and takes one only if nobody answers.
//   - It keeps probing its own addresses. Its announcements wait for a probe that nobody has answered.
//   - It gives up an address that another machine announces, or answers for.
//
// If two such nodes have the same address, the first one to get an answer gives it up. A node that has had the address
// since before its doubt waits longer, because it has the clients' connections.
//
// Probes are broadcast, so a node that overhears one leaves the address to the sender for a while. The number of probes
// on the LAN therefore does not grow with the number of nodes.
//
// If the probes of two nodes cross, both would leave the address to the other. The node with the lower MAC address then
// probes once more.
const (
	contestTick  = 50 * time.Millisecond
	probeTimeout = 100 * time.Millisecond // how long to wait for an answer
	// An address is free after this many unanswered probes. A stand-in needs more, so that the elected node comes first.
	probesOfElected = 2
	probesOfStandIn = 5
	maxProbesInARow = 20

	// minHolderProbeInterval is the time between two probes of an address by the node that has it. It grows with the
	// number of addresses, so that the LAN carries at most one such probe in probeSpacing.
	minHolderProbeInterval = 500 * time.Millisecond
	probeSpacing           = 2 * time.Millisecond
)

// contest is the state of an address that this node could announce while it is in doubt.
type contest struct {
	interfaces   []string // that this node may use; nil allows all
	isElected    bool
	isProgrammed bool // the plan gives the address to this node, and its rules are in place

	probeAt    time.Time // when to send the next probe, or to count the last one as unanswered
	unanswered int       // the probes since the last answer, including one that is under way
	isProbing  bool      // a probe is under way
	outranked  MAC       // a node whose probe has crossed that one, and that gives way

	isFree  bool // nobody else answers for the address
	isTaken bool // another machine does

	isSenior   bool      // this node has had the address since before its doubt
	disputedAt time.Time // since when another machine answers, although this node has the address
}

// correction returns how the findings about the address differ from its election.
func (c *contest) correction() model.Correction {
	switch {
	case c.isElected && c.isTaken:
		return model.Yield
	case !c.isElected && c.isFree:
		return model.StandIn
	}
	return 0
}

// restart forgets the probes so far, and schedules the next one. The random part keeps two nodes from probing at once.
func (c *contest) restart(at time.Time, spread time.Duration) {
	c.probeAt = at.Add(rand.N(spread))
	c.unanswered = 0
	c.isProbing = false
}

// holderProbeInterval returns the time between two probes of an address that this node has. The caller must hold s.mu.
func (s *Speaker) holderProbeInterval() time.Duration {
	return max(minHolderProbeInterval, time.Duration(len(s.contests))*probeSpacing)
}

// standBy leaves an address to other machines, for longer than they pause between their probes. The caller must hold
// s.mu.
func (s *Speaker) standBy(c *contest, now time.Time) {
	interval := s.holderProbeInterval()
	c.isFree = false
	c.restart(now.Add(2*interval), interval)
}

// holds reports whether this node announces an address. The caller must hold s.mu.
func (s *Speaker) holds(addr netip.Addr) bool {
	state := s.addrs[addr]
	return state != nil && !state.isHandingOver()
}

// updateContests starts and ends the contests for a new plan. The caller must hold s.mu.
func (s *Speaker) updateContests(plan *announce.Plan) {
	if !plan.Snapshot().Liveness.InDoubt() || s.cfg.Correct == nil {
		if s.contests != nil {
			s.contests = nil
			s.reannounceAll()
		}
		return
	}

	// A change of the nodes may affect CanStandIn for any address, and Diff does not report that.
	isNewDoubt := s.contests == nil
	if isNewDoubt {
		s.contests = map[netip.Addr]*contest{}
	}
	if isNewDoubt || plan.NodesChanged() {
		for _, planned := range plan.Announcements() {
			s.updateContest(planned.Addr, planned)
		}
	}

	plan.Diff(s.plan, func(addr netip.Addr, _, planned *announce.Announcement) { s.updateContest(addr, planned) })
	s.scheduleChanged.Notify()
}

// updateContest brings the contest for one address up to date. planned is nil if no Service has the address.
func (s *Speaker) updateContest(addr netip.Addr, planned *announce.Announcement) {
	if addr.Is6() != s.cfg.Addr.Is6() {
		return
	}

	c := s.contests[addr]
	if planned == nil || !planned.CanStandIn(s.cfg.Node) {
		if c != nil {
			delete(s.contests, addr)
			s.cfg.Correct(addr, 0)
		}
		return
	}

	now := time.Now()
	isElected := planned.ElectedNode() == s.cfg.Node
	switch {
	case c == nil:
		c = &contest{}
		s.contests[addr] = c
		c.restart(now, probeTimeout)

		// An agent that has stalled may have heard the address's next node before it noticed its doubt.
		if s.holds(addr) {
			c.isFree = true
			c.isSenior = !s.addrs[addr].claimant.isUnconfirmed(now)
		}
	case isElected && !c.isElected && !c.isFree:
		c.isTaken = false
		c.restart(now, contestTick)
	case !isElected && c.isElected:
		c.isSenior = false
		s.standBy(c, now)
	}
	c.interfaces = planned.InterfacesOf(s.cfg.Node)
	c.isElected = isElected
	c.isProgrammed = false // until Publish
}

// handleContestMessage handles a packet that claims or probes a contested address. It returns true for a claim.
func (s *Speaker) handleContestMessage(link *activeLink, msg Message, now time.Time) (isClaim bool) {
	s.mu.Lock()
	defer s.mu.Unlock()

	isProbe := msg.From.IsUnspecified()
	addr := msg.From
	if isProbe {
		addr = msg.Addr
	}

	c := s.contests[addr]
	if c == nil || s.isOwnMAC(msg.MAC) || !slices.Contains(s.linksForAddr(addr), link) {
		return false
	}

	if isProbe {
		// A node that had heard an earlier probe would not probe now, so only the first one of a series can be crossed.
		isCrossed := c.isProbing && (c.isFree || c.unanswered == 0)
		if isCrossed && bytes.Compare(link.MAC[:], msg.MAC[:]) < 0 {
			c.outranked = msg.MAC
		} else if !c.isElected && !c.isFree {
			s.standBy(c, now)
		}
		return false
	}

	// An announcement has moved the clients already. An answer has not, so this node may let the other give up first.
	if c.isFree && msg.IsAnswer {
		otherGivesUp := c.disputedAt.IsZero() && msg.MAC == c.outranked
		c.disputedAt = cmp.Or(c.disputedAt, now)
		if otherGivesUp || (c.isSenior && now.Sub(c.disputedAt) < 2*s.holderProbeInterval()) {
			c.restart(now.Add(probeTimeout), probeTimeout)
			return true
		}
	}

	s.giveUp(addr, c, "another machine answers for it")
	c.isTaken = true
	s.standBy(c, now)
	return true
}

// giveUp stops announcing a contested address, until it is found free again. The caller must hold s.mu.
func (s *Speaker) giveUp(addr netip.Addr, c *contest, reason string) {
	if s.holds(addr) {
		s.cfg.Log.Info("stopped announcing a load balancer address", "address", addr, "reason", reason)
		// The plan still gives the address to this node, and may not change again.
		s.pendingAddrs[addr] = true
		c.isProgrammed = true
	}

	delete(s.addrs, addr)
	c.isFree = false
	c.isSenior = false
}

// runContests adds the probes and announcements that are due to out, and reports the corrections that the plan lacks.
// The caller must hold s.mu.
func (s *Speaker) runContests(now time.Time, out outbox) {
	if s.muted || s.cfg.HasSuccessor() {
		return
	}

	corrections := s.plan.Snapshot().Liveness.Corrections
	budget := int(min(now.Sub(s.probedAt), contestTick) / probeSpacing)
	if budget > 0 {
		s.probedAt = now
	}

	for addr, c := range s.contests {
		if c.isProbing && !now.Before(c.probeAt) {
			s.countUnansweredProbe(addr, c, now, out)
		}

		if !c.isProbing && !now.Before(c.probeAt) && budget > 0 {
			budget--
			c.probeAt = now.Add(probeTimeout)
			c.outranked = MAC{}
			c.isProbing = out.addProbe(s.linksForAddr(addr), addr)
			if !c.isProbing {
				s.giveUp(addr, c, "no interface can ask whether another node has it")
				c.unanswered = 0
			}
		}

		if correction := c.correction(); correction != corrections[addr] {
			s.cfg.Correct(addr, correction)
		}
	}
}

// countUnansweredProbe takes or keeps an address once enough probes have had no answer. The caller must hold s.mu.
func (s *Speaker) countUnansweredProbe(addr netip.Addr, c *contest, now time.Time, out outbox) {
	c.isProbing = false
	c.unanswered++

	needed := probesOfStandIn
	if c.isElected {
		needed = probesOfElected
	}
	if !c.isFree && c.unanswered < needed {
		return
	}

	c.isFree = true
	c.isTaken = false
	c.disputedAt = time.Time{}
	if s.pendingAddrs[addr] && c.isProgrammed {
		s.activate(addr)
	}
	if !s.holds(addr) {
		// Keep probing until the plan has followed the correction. If it does not, let another node have a turn.
		if c.unanswered >= maxProbesInARow {
			s.standBy(c, now.Add(s.holderProbeInterval()))
		}
		return
	}

	if state := s.addrs[addr]; !state.announceAt.After(now) {
		out.addAnnouncement(s.selectLinksAndWarn(addr, state), addr)
		state.scheduleNext(now)
	}
	c.restart(now.Add(s.holderProbeInterval()-2*probeTimeout), probeTimeout)
}
