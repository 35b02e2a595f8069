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

// maxHistory is the number of nodes that are asked for a connection at most, with the announcer. The TTL has no room
// for more hops.
const maxHistory = 4

// movedAddress is a load balancer address that has moved.
type movedAddress struct {
	history     history
	guessedNode string           // a node in history that this one has not seen as the announcer
	order       []string         // see history.relayOrder
	settlesAt   time.Time        // when all nodes should have that order
	tcpPorts    []netip.AddrPort // of TCP; nil unless there are two nodes in history
}

// updateHistory brings the history up to date. gone has the nodes that have been silent for too long to have connections.
func (a *movedAddress) updateHistory(s *model.Snapshot, planned *announce.Announcement, gone []string) {
	if planned.Node == a.guessedNode {
		a.guessedNode = ""
	}

	a.history = slices.DeleteFunc(a.history, func(node string) bool {
		// After a wrong guess, the node may have no rules to return a packet, so only its endpoint can reset the client.
		if node == a.guessedNode && !planned.HasEndpointForNode(node) {
			return true
		}
		n := s.NodeByName(node)
		return n == nil || !n.Addr(planned.Addr.Is6()).IsValid() || slices.Contains(gone, node)
	})

	if planned.Node != "" {
		a.history = a.history.withAnnouncer(planned.Node)
	}
}

// history has the nodes that have announced an address, the latest first. Every node keeps its own from the moves that
// it sees, so a node that has rebooted lacks the older ones.
type history []string

// withAnnouncer returns the history after the address has come to a node.
func (h history) withAnnouncer(announcer string) history {
	earlier := slices.DeleteFunc(h, func(node string) bool { return node == announcer })
	earlier = earlier[:min(len(earlier), maxHistory-1)]
	return append(history{announcer}, earlier...)
}

// relayOrder returns the nodes in the order in which they are asked for a connection. Those that may have missed a move come
// last, and a silent one at the very end, because it would hide the nodes after it if it is dead.
func (h history) relayOrder(peers []model.Peer, silent suspectNodes) []string {
	doubt := func(node string) int {
		if _, isSilent := silent[node]; isSilent {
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
	slices.SortStableFunc(order[1:], func(a, b string) int { return cmp.Compare(doubt(a), doubt(b)) })
	return order
}

// peerState returns PeerFit for a node that was never heard.
func peerState(peers []model.Peer, node string) model.PeerState {
	for _, p := range peers {
		if p.NodeName == node {
			return p.State
		}
	}
	return model.PeerHealthy
}

// historyFromElements reads the elements of an address that the last process has left. names has the nodes by their addresses.
func historyFromElements(elements []element, self string, names map[netip.Addr]string) history {
	stored := make(history, maxHistory)
	var oneMove history // all that an earlier release has stored
	for _, e := range elements {
		switch {
		case e.set == setAnnouncers && e.number < maxHistory:
			stored[e.number] = names[e.node]
		case e.set == setBefore:
			oneMove = history{self, names[e.node]}
		case e.set == setNow:
			oneMove = history{names[e.node], self}
		}
	}

	stored = slices.DeleteFunc(stored, func(name string) bool { return name == "" })
	if len(stored) == 0 {
		return oneMove
	}
	return stored
}

// suspectNodes says since when other nodes may be dead.
type suspectNodes map[string]time.Time

// withSnapshot returns the silence as of a snapshot, and the nodes that have been silent for longer than
// model.StallGracePeriod. These may have rebooted, even if they are heard again.
func (old suspectNodes) withSnapshot(s *model.Snapshot, self string, now time.Time) (silent suspectNodes, gone []string) {
	for node, since := range old {
		if now.Sub(since) >= model.StallGracePeriod {
			gone = append(gone, node)
		}
	}

	silent = suspectNodes{}
	add := func(node string) {
		if node != self {
			silent[node] = cmp.Or(old[node], now)
		}
	}

	heard := map[string]bool{}
	for _, p := range s.Peers {
		heard[p.NodeName] = true
		if p.State == model.PeerDead || p.State == model.PeerPartitioned {
			add(p.NodeName)
		}
	}

	if len(s.Peers) > 1 { // heartbeats work, so a node that is neither heard nor Ready has died before this process began
		for n := range s.Nodes() {
			if !n.Ready && !heard[n.Name] {
				add(n.Name)
			}
		}
	}
	return silent, gone
}

// convergencePeriod returns how long nodes may disagree about a new order. They all notice a silent node at about the same
// time, and its clients should not wait longer than their drain timeout.
func (s suspectNodes) convergencePeriod(order []string) time.Duration {
	if _, silent := s[order[len(order)-1]]; silent {
		return time.Second
	}
	return announce.ConvergencePeriod
}
