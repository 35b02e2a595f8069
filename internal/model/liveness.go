package model

import (
	"iter"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"time"
)

// Liveness is one agent's record of which nodes are dead, and what the others can do. The packages in internal/liveness
// write it, and it does not tell which of them has. The zero value knows nothing. It is immutable.
type Liveness struct {
	Self  string // the node whose agent keeps the record
	Peers []Peer // sorted by name
	// Unlisted describes the agents that Peers does not list. It is nil if nothing is known about them.
	Unlisted *Peer
	Standing Standing
	// Corrections lists the addresses for which the LAN contradicts the election. It is empty unless InDoubt is true.
	Corrections map[netip.Addr]Correction
}

// Standing says whether an agent's record can be trusted to be that of the other agents.
type Standing uint8

// The standings of an agent.
const (
	InMajority Standing = iota
	Tied                // the agent takes half of the agents or more for dead, and they may think the same
	CutOff              // the agent has lost contact with most others, so their silence proves nothing
)

// Correction is what ARP or NDP has shown about a load balancer address. The zero value agrees with the election.
type Correction uint8

// The corrections of an election.
const (
	StandIn Correction = iota + 1 // nobody answers for the address, so this node announces it
	Yield                         // another machine answers for the address, so this node does not announce it
)

// Peer is what is known about the agent of one node. A node's own agent is a Peer too.
type Peer struct {
	NodeName string
	State    PeerState
	// FailedAt is when the record first had the State PeerDead or PeerPartitioned. It is zero in other states.
	FailedAt time.Time
	// Unheard is true if the agent counts as alive, although no heartbeats arrive from it.
	Unheard     bool
	Interfaces  *LANInterfaces // nil if the agent does not report them
	SupportsDSR bool           // other nodes may forward direct server return traffic to this node
	// SeenAllPeers is true if the agent knows about every other agent. Only then do all agents apply the same rules to
	// shared IPs, and to announcers without a pod.
	SeenAllPeers bool
	// ComparesInterfaces is true if the agent always reports its interfaces, and prefers announcers that have an interface
	// for the address. An agent does so only once it has heard from all others.
	ComparesInterfaces bool
}

// PeerState is the health of an agent. It decides whether the agent may announce addresses.
type PeerState uint8

// The states of a peer.
const (
	PeerHealthy     PeerState = iota // heartbeats arrive
	PeerNew                          // heartbeats have started only recently
	PeerPartitioned                  // the agent gets no heartbeats from most other agents
	PeerDead                         // heartbeats have stopped
	PeerStopped                      // the agent is down, but its node is still running
)

func (s PeerState) isFailed() bool { return s == PeerDead || s == PeerPartitioned }

// InDoubt reports whether other agents may have elected other announcers. The LAN then decides who announces.
func (l Liveness) InDoubt() bool { return l.Standing != InMajority }

// HasStarted reports whether a detector has written the record.
func (l Liveness) HasStarted() bool { return l.Self != "" || len(l.Peers) > 0 }

// Equal reports whether two records say the same.
func (l Liveness) Equal(other Liveness) bool {
	return l.Self == other.Self && l.Standing == other.Standing && l.Unlisted == other.Unlisted &&
		slices.Equal(l.Peers, other.Peers) && maps.Equal(l.Corrections, other.Corrections)
}

func (l Liveness) listedPeer(node string) (Peer, bool) {
	i, found := slices.BinarySearchFunc(l.Peers, node, func(p Peer, name string) int {
		return strings.Compare(p.NodeName, name)
	})
	if !found {
		return Peer{NodeName: node, Unheard: true}, false
	}
	return l.Peers[i], true
}

// Peer returns the agent of a node. An unknown agent is healthy and Unheard, and has no capabilities.
func (l Liveness) Peer(node string) (peer Peer, known bool) {
	peer, known = l.listedPeer(node)
	if known || l.Unlisted == nil {
		return peer, known
	}

	peer = *l.Unlisted
	peer.NodeName = node
	peer.Unheard = true
	return peer, true
}

// LiveAgents iterates over the listed agents that are neither dead nor stopped, and then over Unlisted.
func (l Liveness) LiveAgents() iter.Seq[Peer] {
	return func(yield func(Peer) bool) {
		for _, peer := range l.Peers {
			if peer.State < PeerDead && !yield(peer) {
				return
			}
		}
		if l.Unlisted != nil {
			yield(*l.Unlisted)
		}
	}
}

// DeadNodes returns the sorted names of the nodes whose pods get no new connections.
func (l Liveness) DeadNodes() (nodes []string) {
	for _, p := range l.Peers {
		if p.State == PeerDead {
			nodes = append(nodes, p.NodeName)
		}
	}
	return nodes
}

// MayBeDead reports whether packets that are passed to a node may get lost. That includes a NotReady node whose agent
// has given no sign of life. since is zero for such a node.
func (l Liveness) MayBeDead(node *Node) (since time.Time, mayBeDead bool) {
	peer, isListed := l.listedPeer(node.Name)
	if isListed {
		return peer.FailedAt, peer.State.isFailed()
	}
	return time.Time{}, l.HasStarted() && !node.Ready
}

// After returns the record as the successor of previous: with its peers sorted, and FailedAt set.
func (l Liveness) After(previous Liveness, now time.Time) Liveness {
	l.Peers = slices.Clone(l.Peers)
	slices.SortFunc(l.Peers, func(a, b Peer) int { return strings.Compare(a.NodeName, b.NodeName) })

	for i, peer := range l.Peers {
		before, _ := previous.listedPeer(peer.NodeName)
		switch {
		case !peer.State.isFailed():
			l.Peers[i].FailedAt = time.Time{}
		case before.State == peer.State:
			l.Peers[i].FailedAt = before.FailedAt
		default:
			l.Peers[i].FailedAt = now
		}
	}
	return l
}

// ChangedPeers returns the nodes that two records list differently. It may name a node twice.
func (l Liveness) ChangedPeers(other Liveness) (nodes []string) {
	for _, peer := range slices.Concat(l.Peers, other.Peers) {
		one, isInOne := l.listedPeer(peer.NodeName)
		another, isInAnother := other.listedPeer(peer.NodeName)
		if one != another || isInOne != isInAnother {
			nodes = append(nodes, peer.NodeName)
		}
	}
	return nodes
}
