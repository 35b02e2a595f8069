package status

import (
	"cmp"
	"slices"
	"strings"
	"time"
)

// BGPSession is the state of the BGP session between a node and a peer.
type BGPSession struct {
	Node    string    `json:"node"`
	Peer    string    `json:"peer"`    // the name of the BGPPeer
	Address string    `json:"address"` // of the peer; for an unnumbered one, the interface
	Up      bool      `json:"up"`
	Since   time.Time `json:"since"`
	// Reason says why the session is down. While it is up, it names what does not work in it, if anything.
	Reason string `json:"reason,omitempty"`
	Routes int    `json:"routes"`        // that the peer has been sent
	BFD    string `json:"bfd,omitempty"` // "up" or "down"; empty without a BFD profile
	// Notification is the last NOTIFICATION of the peer, in words. It stays when the session comes up again.
	Notification string `json:"lastNotification,omitempty"`
	// LacksFamily says that the peer has not enabled the IP family of some routes, so no speaker could send them.
	LacksFamily bool `json:"lacksFamily,omitempty"`
}

// PeerLacksFamily is LacksFamily, also for agents up to cd7b7bf5, which have only a sentence for it.
func (s BGPSession) PeerLacksFamily() bool {
	return s.LacksFamily || strings.Contains(s.Reason, "the peer has not enabled this family for the node")
}

// SetBGPSessionSource sets the function that returns the sessions of a node. It must not call the Board.
func (b *Board) SetBGPSessionSource(node string, sessions func() []BGPSession) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.sessionSources == nil {
		b.sessionSources = map[string]func() []BGPSession{}
	}
	b.sessionSources[node] = sessions
}

// BGPSessions returns the BGP sessions of all nodes, sorted by node and peer.
func (b *Board) BGPSessions() (all []BGPSession) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, sessions := range b.sessionSources {
		all = append(all, sessions()...)
	}
	slices.SortFunc(all, func(x, y BGPSession) int {
		return cmp.Or(cmp.Compare(x.Node, y.Node), cmp.Compare(x.Peer, y.Peer))
	})
	return all
}
