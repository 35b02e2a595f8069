package explain

import (
	"fmt"

	"minato/internal/loadbalancer/announce"
)

// Direct is what a node does for a port whose Service asks for direct server return.
type Direct struct {
	Shares   []NodeShare `json:"shares,omitempty"`
	NotBy    []NotEntry  `json:"notBy,omitempty"`    // nodes with usable endpoints, but without a share
	Fallback string      `json:"fallback,omitempty"` // why the node serves the port as with plain Local
}

// NodeShare is a node's fraction of the new connections.
type NodeShare struct {
	Node        string  `json:"node"`
	Probability float64 `json:"probability"`
}

func (s NodeShare) String() string { return fmt.Sprintf("%s (%.0f%%)", s.Node, 100*s.Probability) }

// DirectOf describes the plan of a port.
func DirectOf(s announce.Spread) (d Direct) {
	shares := s.Shares()
	for _, m := range s.Members {
		if shares[m.Node] > 0 {
			d.Shares = append(d.Shares, NodeShare{m.Node, shares[m.Node]})
		}
	}
	for _, l := range s.LeftOut {
		d.NotBy = append(d.NotBy, NotEntry{l.Node, l.Reason.String()})
	}
	if len(d.Shares) == 0 {
		d.Fallback = "no node that takes part has a usable endpoint"
	}
	return d
}

// Spreads reports whether r.Node passes the connection on unchanged, so that the backend's own node translates it.
func (r *Result) Spreads() bool { return r.Direct != nil && len(r.Direct.Shares) > 0 }
