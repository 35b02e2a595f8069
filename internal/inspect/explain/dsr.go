package explain

import (
	"fmt"

	"minato/internal/loadbalancer/announce"
)

// DSR describes how a node distributes the connections to a Service port that uses direct server return.
type DSR struct {
	Shares         []NodeShare    `json:"shares,omitempty"`
	Excluded       []ExcludedNode `json:"notBy,omitempty"`    // nodes that have endpoints but get no connections
	FallbackReason string         `json:"fallback,omitempty"` // why the node falls back to the ordinary Local policy
}

// NodeShare is a node's fraction of the new connections.
type NodeShare struct {
	Node        string  `json:"node"`
	Probability float64 `json:"probability"`
}

func (s NodeShare) String() string { return fmt.Sprintf("%s (%.0f%%)", s.Node, 100*s.Probability) }

// DescribeDSR converts the direct server return plan of a port into its description in a Result.
func DescribeDSR(port announce.DSRPort) (dsr DSR) {
	shares := port.TrafficShares()
	for _, member := range port.Members {
		if shares[member.Node] > 0 {
			dsr.Shares = append(dsr.Shares, NodeShare{Node: member.Node, Probability: shares[member.Node]})
		}
	}
	for _, skipped := range port.SkippedNodes {
		dsr.Excluded = append(dsr.Excluded, ExcludedNode{Node: skipped.Node, Reason: skipped.Reason.String()})
	}

	if len(dsr.Shares) == 0 {
		dsr.FallbackReason = "no node that takes part has a usable endpoint"
	}
	return dsr
}

// UsesDSR reports whether r.Node forwards the connection unchanged, leaving DNAT to the backend's own node.
func (r *Result) UsesDSR() bool { return r.DSR != nil && len(r.DSR.Shares) > 0 }
