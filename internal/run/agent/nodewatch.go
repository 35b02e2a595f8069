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
	// fewNodes cost too little to give up watching them for the guard of the Service ranges.
	fewNodes = 100
	// listLimit keeps an API that does not answer from delaying the start.
	listLimit = 20 * time.Second
)

// ownNode decides whether a proxy can watch only its own Node, as kube-proxy does. The guard of the Service ranges
// needs the other Nodes. In a large cluster, it is content with one list of them for each new range.
type ownNode struct {
	api      statuswriter.API
	outgrown chan struct{} // closed when the agent needs all Nodes

	mu      sync.Mutex
	enough  bool
	checked []netip.Prefix // held no Node
}

func newOwnNode(api statuswriter.API, enough bool) *ownNode {
	return &ownNode{api: api, outgrown: make(chan struct{}), enough: enough}
}

// suffices reports whether the own Node is still enough with these ranges. After the first no, it never is again.
func (o *ownNode) suffices(ctx context.Context, ranges []netip.Prefix) bool {
	o.mu.Lock()
	defer o.mu.Unlock()

	if !o.enough || !slices.ContainsFunc(ranges, func(p netip.Prefix) bool { return !slices.Contains(o.checked, p) }) {
		return o.enough
	}

	ctx, cancel := context.WithTimeout(ctx, listLimit)
	defer cancel()

	all, held, err := kube.CountNodes(ctx, o.api.Client, func(n *model.Node) bool { return holds(ranges, n) })
	o.enough = err == nil && all > fewNodes && held == 0
	if !o.enough { // the watch reports an error itself
		close(o.outgrown)
	}

	o.checked = append(o.checked, ranges...)
	return o.enough
}
