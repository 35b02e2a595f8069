//go:build linux

package relay

import (
	"cmp"
	"net/netip"
	"slices"
	"time"

	"minato/internal/loadbalancer/announce"
	"minato/internal/model"
)

// maxAnnouncerHistory is the maximum number of nodes that are tried for a connection, including the current announcer.
// The hop count in the packet's TTL has too few bits for more.
const maxAnnouncerHistory = 4

// movedAddress is the state of a load balancer address that has moved between nodes.
type movedAddress struct {
	history          announcerHistory
	guessedAnnouncer string           // the node that guessLastAnnouncer has added to history, if any
	relayOrder       []string         // the nodes of history, in the order in which packets are relayed
	convergedAt      time.Time        // when all nodes are expected to have computed the same relayOrder
	tcpPorts         []netip.AddrPort // the address's TCP ports; nil if there is no earlier announcer
}

// updateHistory records the current announcer, and removes the nodes that can no longer hold connections. expiredNodes
// lists the nodes that have missed heartbeats for too long.
func (m *movedAddress) updateHistory(snapshot *model.Snapshot, announcement *announce.Announcement,
	expiredNodes []string) {
	if announcement.Node == m.guessedAnnouncer {
		m.guessedAnnouncer = ""
	}

	m.history = slices.DeleteFunc(m.history, func(name string) bool {
		// Remove a guessed announcer that has no endpoint. If the guess is wrong, that node may lack the relay rules that
		// send a packet back, and without an endpoint it could not reset the connection either.
		if name == m.guessedAnnouncer && !announcement.HasEndpointForNode(name) {
			return true
		}

		node := snapshot.NodeByName(name)
		hasAddr := node != nil && node.Addr(announcement.Addr.Is6()).IsValid()
		return !hasAddr || slices.Contains(expiredNodes, name)
	})

	if announcement.Node != "" {
		m.history = m.history.withAnnouncer(announcement.Node)
	}
}

// announcerHistory lists the nodes that have announced an address, most recent first. Each node records the moves that
// it observes itself, so a node that has rebooted does not know the older announcers.
type announcerHistory []string

// withAnnouncer returns the history with announcer moved to the front, and at most maxAnnouncerHistory nodes. It may
// modify h.
func (h announcerHistory) withAnnouncer(announcer string) announcerHistory {
	earlier := slices.DeleteFunc(h, func(node string) bool { return node == announcer })
	earlier = earlier[:min(len(earlier), maxAnnouncerHistory-1)]
	return append(announcerHistory{announcer}, earlier...)
}

// relayOrder returns the nodes in the order in which they are tried for a connection. The current announcer stays
// first. Nodes whose agent is not healthy come later, because their relay rules may be outdated. Nodes that may be dead
// come last, because a dead node would not relay packets to the nodes after it.
func (h announcerHistory) relayOrder(record model.Liveness, suspects suspectNodes) []string {
	penalty := func(node string) int {
		if _, isSuspect := suspects[node]; isSuspect {
			return 3
		}

		peer, _ := record.Peer(node)
		switch peer.State {
		case model.PeerStopped:
			return 2
		case model.PeerNew, model.PeerPartitioned:
			return 1
		}
		return 0
	}

	order := slices.Clone(h)
	slices.SortStableFunc(order[1:], func(a, b string) int { return cmp.Compare(penalty(a), penalty(b)) })
	return order
}

// historyFromElements restores the list of an address's announcers from the set elements that the previous process has
// left.
func historyFromElements(elements []element, nodesByAddr map[netip.Addr]string) announcerHistory {
	stored := make(announcerHistory, maxAnnouncerHistory)
	for _, e := range elements {
		if e.setName == historyMap && e.portOrIndex < maxAnnouncerHistory {
			stored[e.portOrIndex] = nodesByAddr[e.nodeAddr]
		}
	}

	// Remove the unused slots, and the nodes that no longer exist.
	return slices.DeleteFunc(stored, func(name string) bool { return name == "" })
}

// suspectNodes lists the other nodes that may be dead, each with the time when this was first noticed.
type suspectNodes map[string]time.Time

// recompute returns the earlier and current announcers that may be dead. expired lists the nodes of s that have been
// suspect for at least model.StallGracePeriod. These may have rebooted and lost their connections, even if they send
// heartbeats again.
func (s suspectNodes) recompute(snapshot *model.Snapshot, self string, moved map[netip.Addr]*movedAddress,
	now time.Time) (suspects suspectNodes, expired []string) {
	for node, since := range s {
		if now.Sub(since) >= model.StallGracePeriod {
			expired = append(expired, node)
		}
	}

	suspects = suspectNodes{}
	for _, m := range moved {
		for _, name := range m.history {
			node := snapshot.NodeByName(name)
			if node == nil || name == self {
				continue
			}
			if since, mayBeDead := snapshot.Liveness.MayBeDead(node); mayBeDead {
				suspects[name] = cmp.Or(s[name], since, now)
			}
		}
	}
	return suspects, expired
}

// convergencePeriod returns how long all nodes are given to arrive at a new relay order. No connection is reset during
// this time. It is short if the order contains a node that may be dead: all nodes notice a failure at about the same
// time, and the reset should not reach that node's clients later than the Service's drain timeout.
func (s suspectNodes) convergencePeriod(order []string) time.Duration {
	lastNode := order[len(order)-1]
	if _, isSuspect := s[lastNode]; isSuspect {
		return time.Second
	}
	return announce.ConvergencePeriod
}
