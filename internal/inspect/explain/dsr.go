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
func DescribeDSR(port announce.DSRPort) (dsr DSR) {
	shares := port.TrafficShares()
	for _, member := range port.Members {
		if shares[member.Node] > 0 {
			dsr.Shares = append(dsr.Shares, NodeShare{member.Node, shares[member.Node]})
		}
	}
	for _, skipped := range port.SkippedNodes {
		dsr.Excluded = append(dsr.Excluded, ExcludedNode{skipped.Node, skipped.Reason.String()})
	}
	if len(dsr.Shares) == 0 {
		dsr.FallbackReason = "no node that takes part has a usable endpoint"
	}
	return dsr
}

// UsesDSR reports whether r.Node passes the connection on unchanged, so that the backend's own node translates it.
func (r *Result) UsesDSR() bool { return r.DSR != nil && len(r.DSR.Shares) > 0 }
