package status

import (
	"cmp"
	"slices"
	"time"
)

// BGPSession is the state of the BGP session between a node and a peer.
type BGPSession struct {
	Node    string    `json:"node"`
	Peer    string    `json:"peer"`    // the name of the BGPPeer
	Address string    `json:"address"` // the peer's address, or the interface for an unnumbered peer
	Up      bool      `json:"up"`
	Since   time.Time `json:"since"`
	// Reason says why the session is down. While the session is up, it describes a partial failure, if there is one.
	Reason string `json:"reason,omitempty"`
	Routes int    `json:"routes"`        // number of routes advertised to the peer
	BFD    string `json:"bfd,omitempty"` // "up" or "down"; empty without a BFD profile
	// Notification describes the last NOTIFICATION message from the peer. It is kept when the session comes up again.
	Notification string `json:"lastNotification,omitempty"`
	// LacksFamily is true if some routes cannot be advertised because the peer has not enabled their IP family. Any other
	// BGP speaker would have the same problem.
	LacksFamily bool `json:"lacksFamily,omitempty"`
}

// SetBGPSessionSource registers the function that returns the BGP sessions of a node. The function runs with the Board
// locked, so it must not call the Board.
func (b *Board) SetBGPSessionSource(node string, sessions func() []BGPSession) {
	b.mu.Lock()
	defer b.mu.Unlock()

	if b.bgpSessionSources == nil {
		b.bgpSessionSources = map[string]func() []BGPSession{}
	}
	b.bgpSessionSources[node] = sessions
}

// BGPSessions returns the BGP sessions of all nodes, sorted by node and peer.
func (b *Board) BGPSessions() []BGPSession {
	b.mu.Lock()
	defer b.mu.Unlock()

	var sessions []BGPSession
	for _, source := range b.bgpSessionSources {
		sessions = append(sessions, source()...)
	}

	slices.SortFunc(sessions, func(x, y BGPSession) int {
		return cmp.Or(cmp.Compare(x.Node, y.Node), cmp.Compare(x.Peer, y.Peer))
	})
	return sessions
}
