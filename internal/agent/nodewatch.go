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

// nodeListTimeout keeps an unresponsive API server from delaying startup.
const nodeListTimeout = 20 * time.Second

// newNodeList returns the configuration for reading the controller's node list, or nil if there is no controller.
func (c Config) newNodeList() *kube.NodeList {
	if c.ControllerSecretDir == "" {
		return nil
	}
	return &kube.NodeList{Namespace: c.AgentNamespace, LocalNode: c.NodeName}
}

// nodeWatchScope decides whether a proxy-only agent can watch just its own Node, as kube-proxy does. The agent needs
// other Nodes only to check that no Service range overlaps them. In a large cluster, one list per new range does that.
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

// canWatchLocalOnly reports whether the agent can keep watching only its own Node. It lists all Nodes once to check
// each new Service range. The first false result closes allNodesNeeded, and is permanent.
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
	s.watchesLocalNodeOnly = err == nil && total > model.MaxSmallClusterNodes && overlapping == 0
	if !s.watchesLocalNodeOnly { // err needs no logging, because the Node watch logs its own errors
		close(s.allNodesNeeded)
	}

	s.checkedRanges = append(s.checkedRanges, ranges...)
	return s.watchesLocalNodeOnly
}
