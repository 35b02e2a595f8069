package explain

import (
	"fmt"

	"minato/internal/loadbalancer/announce"
)

// DSR is what a node does for a port whose Service asks for direct server return.
type DSR struct {
	Shares         []NodeShare    `json:"shares,omitempty"`
	Excluded       []ExcludedNode `json:"notBy,omitempty"`    // nodes with usable endpoints, but without a share
	FallbackReason string         `json:"fallback,omitempty"` // why the node serves the port as with plain Local
}

// NodeShare is a node's fraction of the new connections.
type NodeShare struct {
	Node        string  `json:"node"`
	Probability float64 `json:"probability"`
}

func (s NodeShare) String() string { return fmt.Sprintf("%s (%.0f%%)", s.Node, 100*s.Probability) }

// DescribeDSR describes the plan of a port.
func DescribeDSR(s announce.DSRPort) (d DSR) {
	shares := s.TrafficShares()
	for _, m := range s.Members {
		if shares[m.Node] > 0 {
			d.Shares = append(d.Shares, NodeShare{m.Node, shares[m.Node]})
		}
	}
	for _, l := range s.SkippedNodes {
		d.Excluded = append(d.Excluded, ExcludedNode{l.Node, l.Reason.String()})
	}
	if len(d.Shares) == 0 {
		d.FallbackReason = "no node that takes part has a usable endpoint"
	}
	return d
}

// UsesDSR reports whether r.Node passes the connection on unchanged, so that the backend's own node translates it.
func (r *Result) UsesDSR() bool { return r.DSR != nil && len(r.DSR.Shares) > 0 }
