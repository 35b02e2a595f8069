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
	// maxSmallClusterNodes is the cluster size up to which watching all Nodes is cheap enough to always do.
	maxSmallClusterNodes = 100
	// nodeListTimeout keeps an unresponsive API server from delaying startup.
	nodeListTimeout = 20 * time.Second
)

// nodeWatchScope decides whether a proxy-only agent can watch just its own Node, as kube-proxy does. Other Nodes are
// needed only to validate Service ranges. In a large cluster, listing them once per new range is enough.
type nodeWatchScope struct {
	api            statuswriter.API
	allNodesNeeded chan struct{} // closed when the agent needs all Nodes

	mu                   sync.Mutex
	watchesLocalNodeOnly bool
	checkedRanges        []netip.Prefix // ranges already compared with all Nodes
}

func newNodeWatchScope(api statuswriter.API, localOnly bool) *nodeWatchScope {
	return &nodeWatchScope{api: api, allNodesNeeded: make(chan struct{}), watchesLocalNodeOnly: localOnly}
}

// canWatchLocalOnly reports whether watching the local Node is still enough, given these Service ranges. It lists all
// Nodes if a range is new. When the answer changes to false, it closes allNodesNeeded, and the answer stays false.
func (s *nodeWatchScope) canWatchLocalOnly(ctx context.Context, ranges []netip.Prefix) bool {
	s.mu.Lock()
	defer s.mu.Unlock()

	isUnchecked := func(p netip.Prefix) bool { return !slices.Contains(s.checkedRanges, p) }
	if !s.watchesLocalNodeOnly || !slices.ContainsFunc(ranges, isUnchecked) {
		return s.watchesLocalNodeOnly
	}

	ctx, cancel := context.WithTimeout(ctx, nodeListTimeout)
	defer cancel()

	// Watch all Nodes if listing fails, if the cluster is small, or if a range overlaps a node.
	total, overlapping, err := kube.CountNodes(ctx, s.api.Client, func(n *model.Node) bool {
		return rangesOverlapNode(ranges, n)
	})
	s.watchesLocalNodeOnly = err == nil && total > maxSmallClusterNodes && overlapping == 0
	if !s.watchesLocalNodeOnly { // err is not logged, because the watch reports its own errors
		close(s.allNodesNeeded)
	}

	s.checkedRanges = append(s.checkedRanges, ranges...)
	return s.watchesLocalNodeOnly
}
