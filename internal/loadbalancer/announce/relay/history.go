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

// maxAnnouncerHistory is the maximum number of nodes that are tried for a connection, including the current announcer. The TTL
// has no room for more hops.
const maxAnnouncerHistory = 4

// movedAddress is the state of a load balancer address that has moved between nodes.
type movedAddress struct {
	history          announcerHistory
	guessedAnnouncer string           // a node in history that was guessed, and never observed as the announcer
	relayOrder       []string         // the result of history.relayOrder
	convergedAt      time.Time        // when all nodes are expected to agree on order
	tcpPorts         []netip.AddrPort // nil unless history has at least two nodes
}

// updateHistory records the current announcer, and removes the nodes that can no longer hold connections. expiredNodes
// lists the nodes that have missed heartbeats for too long.
func (m *movedAddress) updateHistory(snapshot *model.Snapshot, announcement *announce.Announcement,
	expiredNodes []string) {
	// Once the guessed node really announces the address, it is no longer a guess.
	if announcement.Node == m.guessedAnnouncer {
		m.guessedAnnouncer = ""
	}

	m.history = slices.DeleteFunc(m.history, func(name string) bool {
		// If the guess was wrong, the node may have no rules to return a packet. It then needs an endpoint of its own to
		// reset the connection.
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

// announcerHistory lists the nodes that have announced an address, most recent first. Each node builds its own history from the
// moves that it observes, so a node that has rebooted does not know the older announcers.
type announcerHistory []string

// withAnnouncer returns the history with announcer moved to the front, truncated to maxAnnouncerHistory. It may modify h.
func (h announcerHistory) withAnnouncer(announcer string) announcerHistory {
	earlier := slices.DeleteFunc(h, func(node string) bool { return node == announcer })
	earlier = earlier[:min(len(earlier), maxAnnouncerHistory-1)]
	return append(announcerHistory{announcer}, earlier...)
}

// relayOrder returns the nodes in the order in which they are tried for a connection. The current announcer stays
// first. Nodes that may have missed a move come later. Suspect nodes come last, because packets would not reach the
// nodes behind a dead one.
func (h announcerHistory) relayOrder(peers []model.Peer, suspects suspectNodes) []string {
	penalty := func(node string) int {
		if _, isSuspect := suspects[node]; isSuspect {
			return 3
		}
		switch peerState(peers, node) {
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

// peerState returns the heartbeat state of a node. A node that has never sent a heartbeat counts as healthy.
func peerState(peers []model.Peer, node string) model.PeerState {
	for _, peer := range peers {
		if peer.NodeName == node {
			return peer.State
		}
	}
	return model.PeerHealthy
}

// historyFromElements restores the list of an address's announcers from the set elements that the previous process has
// left. self is the name of this node.
func historyFromElements(elements []element, self string, nodesByAddr map[netip.Addr]string) announcerHistory {
	stored := make(announcerHistory, maxAnnouncerHistory)
	var legacy announcerHistory // earlier releases stored only the last move
	for _, e := range elements {
		switch {
		case e.setName == historyMap && e.portOrIndex < maxAnnouncerHistory:
			stored[e.portOrIndex] = nodesByAddr[e.nodeAddr]
		case e.setName == nextNodeMap:
			legacy = announcerHistory{self, nodesByAddr[e.nodeAddr]}
		case e.setName == udpAnnouncerMap:
			legacy = announcerHistory{nodesByAddr[e.nodeAddr], self}
		}
	}

	// Remove the unused slots, and the nodes that no longer exist.
	stored = slices.DeleteFunc(stored, func(name string) bool { return name == "" })
	if len(stored) == 0 {
		return legacy
	}
	return stored
}

// suspectNodes maps each other node that may be dead to the time when it became suspect.
type suspectNodes map[string]time.Time

// recompute returns the nodes that are suspect in the given snapshot. It also returns the nodes in s that have been
// suspect for model.StallGracePeriod or longer. These may have rebooted, even if their heartbeats have resumed.
func (s suspectNodes) recompute(snapshot *model.Snapshot, self string,
	now time.Time) (suspects suspectNodes, expired []string) {
	for node, since := range s {
		if now.Sub(since) >= model.StallGracePeriod {
			expired = append(expired, node)
		}
	}

	suspects = suspectNodes{}
	addSuspect := func(node string) {
		if node != self {
			// A node that was suspect before keeps its original time.
			suspects[node] = cmp.Or(s[node], now)
		}
	}

	isPeer := map[string]bool{}
	for _, peer := range snapshot.Peers {
		isPeer[peer.NodeName] = true
		if peer.State == model.PeerDead || peer.State == model.PeerPartitioned {
			addSuspect(peer.NodeName)
		}
	}

	// If heartbeats work, a node that is not Ready and has never sent one must have died before this process started.
	if len(snapshot.Peers) > 1 {
		for node := range snapshot.Nodes() {
			if !node.Ready && !isPeer[node.Name] {
				addSuspect(node.Name)
			}
		}
	}
	return suspects, expired
}

// convergencePeriod returns how long nodes may disagree about a new relay order. The period is short if the order ends
// with a node that may be dead. All nodes notice such a failure at about the same time, and the node's clients should
// not wait longer than their drain timeout.
func (s suspectNodes) convergencePeriod(order []string) time.Duration {
	lastNode := order[len(order)-1]
	if _, isSuspect := s[lastNode]; isSuspect {
		return time.Second
	}
	return announce.ConvergencePeriod
}
