package explain

import (
	"slices"

	"minato/internal/model"
)

// BGPRouting lists the nodes to which routers may send a connection, because they advertise its address by BGP.
type BGPRouting struct {
	EntryNodes []EntryNode    `json:"entries"`
	Excluded   []ExcludedNode `json:"notBy,omitempty"`
	// OnLAN is true if the trace follows the layer 2 announcement (ARP or NDP) of the address instead of a BGP route.
	OnLAN bool `json:"onLAN,omitempty"`
}

// EntryNode is a node that advertises an address.
type EntryNode struct {
	Node     string    `json:"node"`
	Sessions []Session `json:"sessions"`
	Draining bool      `json:"draining,omitempty"` // the node will soon withdraw the route
}

// ExcludedNode is a node that does not advertise an address, or gets no share of its connections.
type ExcludedNode struct {
	Node   string `json:"node"`
	Reason string `json:"reason"`
}

func (n ExcludedNode) String() string { return n.Node + ": " + n.Reason }

// Session is the BGP session between a node and a peer.
type Session struct {
	Node    string       `json:"-"`
	Peer    string       `json:"peer"`
	Address string       `json:"address"`
	State   SessionState `json:"state"`
	Reason  string       `json:"reason,omitempty"`
}

// SessionState says whether a Session is established.
type SessionState string

// The states of a Session.
const (
	SessionUp      SessionState = "up"
	SessionDown    SessionState = "down"
	SessionUnknown SessionState = "unknown"
)

// HasSession reports whether any of the node's BGP sessions is in the given state.
func (e EntryNode) HasSession(state SessionState) bool {
	return slices.ContainsFunc(e.Sessions, func(s Session) bool { return s.State == state })
}

// UsableEntries returns the entry nodes with at least one session that is up or in an unknown state. r may be nil.
func (r *BGPRouting) UsableEntries() []EntryNode {
	if r == nil {
		return nil
	}
	return slices.DeleteFunc(slices.Clone(r.EntryNodes), func(e EntryNode) bool {
		return !e.HasSession(SessionUp) && !e.HasSession(SessionUnknown)
	})
}

// HasMultipleEntryNodes reports whether a router may send the connection to a node other than r.Node.
func (r *Result) HasMultipleEntryNodes() bool {
	return slices.ContainsFunc(r.BGP.UsableEntries(), func(e EntryNode) bool { return e.Node != r.Node })
}

// DependsOnEntryNode reports whether the set of backends depends on which node the router chooses.
func (r *Result) DependsOnEntryNode() bool {
	return r.TrafficPolicy == model.Local.String() && r.HasMultipleEntryNodes() && !r.UsesDSR()
}
