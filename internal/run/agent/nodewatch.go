package agent

import (
	"context"
	"net/netip"
	"slices"
	"sync"
	"time"

	"minato/internal/model"
	"minato/internal/source/kube"
	"minato/internal/statuswriter"
)

const (
	// maxSmallClusterNodes cost too little to give up watching them for the guard of the Service ranges.
	maxSmallClusterNodes = 100
	// nodeListTimeout keeps an API that does not answer from delaying the start.
	nodeListTimeout = 20 * time.Second
)

// nodeWatchScope decides whether a proxy can watch only its own Node, as kube-proxy does. The guard of the Service ranges
// needs the other Nodes. In a large cluster, it is content with one list of them for each new range.
type nodeWatchScope struct {
	api            statuswriter.API
	allNodesNeeded chan struct{} // closed when the agent needs all Nodes

	mu            sync.Mutex
	localOnly     bool
	checkedRanges []netip.Prefix // held no Node
}

func newNodeWatchScope(api statuswriter.API, localOnly bool) *nodeWatchScope {
	return &nodeWatchScope{api: api, allNodesNeeded: make(chan struct{}), localOnly: localOnly}
}

// canWatchLocalOnly reports whether the own Node is still enough with these ranges. After the first no, it never is again.
func (s *nodeWatchScope) canWatchLocalOnly(ctx context.Context, ranges []netip.Prefix) bool {
	s.mu.Lock()
	defer s.mu.Unlock()

	if !s.localOnly || !slices.ContainsFunc(ranges, func(p netip.Prefix) bool { return !slices.Contains(s.checkedRanges, p) }) {
		return s.localOnly
	}

	ctx, cancel := context.WithTimeout(ctx, nodeListTimeout)
	defer cancel()

	total, overlapping, err := kube.CountNodes(ctx, s.api.Client, func(n *model.Node) bool { return rangesOverlapNode(ranges, n) })
	s.localOnly = err == nil && total > maxSmallClusterNodes && overlapping == 0
	if !s.localOnly { // the watch reports an error itself
		close(s.allNodesNeeded)
	}

	s.checkedRanges = append(s.checkedRanges, ranges...)
	return s.localOnly
}
