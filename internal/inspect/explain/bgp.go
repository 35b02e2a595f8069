package explain

import (
	"slices"

	"minato/internal/model"
)

// Routing lists the nodes to which routers may send a connection, because they advertise its address by BGP.
type Routing struct {
	Entries []Entry    `json:"entries"`
	NotBy   []NotEntry `json:"notBy,omitempty"`
	// OnLAN says that the explanation follows the node that also announces the address on the LAN.
	OnLAN bool `json:"onLAN,omitempty"`
}

// Entry is a node that advertises an address.
type Entry struct {
	Node     string    `json:"node"`
	Sessions []Session `json:"sessions"`
	Draining bool      `json:"draining,omitempty"` // it will soon withdraw the route
}

// NotEntry is a node that does not advertise an address, or gets no share of its connections.
type NotEntry struct {
	Node   string `json:"node"`
	Reason string `json:"reason"`
}

func (n NotEntry) String() string { return n.Node + ": " + n.Reason }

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

// Has reports whether one of the sessions is in a state.
func (e Entry) Has(state SessionState) bool {
	return slices.ContainsFunc(e.Sessions, func(s Session) bool { return s.State == state })
}

// Usable returns the entries that have a session that is not known to be down. r may be nil.
func (r *Routing) Usable() []Entry {
	if r == nil {
		return nil
	}
	return slices.DeleteFunc(slices.Clone(r.Entries), func(e Entry) bool {
		return !e.Has(SessionUp) && !e.Has(SessionUnknown)
	})
}

// SeveralEntries reports whether a router may send the connection to another node than r.Node.
func (r *Result) SeveralEntries() bool {
	return slices.ContainsFunc(r.BGP.Usable(), func(e Entry) bool { return e.Node != r.Node })
}

// DependsOnEntry reports whether the connection gets other backends if the router chooses another node than r.Node.
func (r *Result) DependsOnEntry() bool {
	return r.Policy == model.Local.String() && r.SeveralEntries() && !r.Spreads()
}
