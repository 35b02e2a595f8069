package kube

import (
	"context"
	"slices"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/kubernetes"

	"minato/internal/model"
	"minato/internal/source"
)

// watchNodes feeds the Nodes to b from the cheapest source that opts allows, until ctx is canceled. Watching all Nodes
// is expensive: their status updates would be most of an idle proxy's API traffic.
func (w *watcher) watchNodes(ctx context.Context, b *source.Builder, all source.Input, opts WatchOptions) {
	if opts.LocalNode != "" {
		w.watchLocalNode(ctx, b, opts.LocalNode, opts.AllNodesNeeded)
	}

	switch {
	case ctx.Err() != nil:
	case opts.NodeList != nil:
		w.followNodeList(ctx, opts.NodeList)
	default:
		w.watchList(ctx, all)
	}
}

// watchLocalNode watches only the named Node, until waitUntilAllNodesNeeded returns.
func (w *watcher) watchLocalNode(ctx context.Context, b *source.Builder, name string, allNodesNeeded <-chan struct{}) {
	localCtx, stopLocalWatch := context.WithCancel(ctx)
	go func() {
		defer stopLocalWatch()
		waitUntilAllNodesNeeded(ctx, b, allNodesNeeded)
	}()

	w.watchList(localCtx, source.NodeInput(name))
}

// waitUntilAllNodesNeeded returns when allNodesNeeded is closed or ctx is canceled. It also returns when a Service
// requests a reserved port, such as the kubelet's. That port is reserved only on node addresses, so the addresses of
// all nodes must be known.
func waitUntilAllNodesNeeded(ctx context.Context, b *source.Builder, allNodesNeeded <-chan struct{}) {
	changed, cancel := b.Subscribe()
	defer cancel()

	isSystemConflict := func(c model.Conflict) bool { return c.SystemComponent != "" }
	for !slices.ContainsFunc(b.Current().Conflicts(), isSystemConflict) {
		select {
		case <-ctx.Done():
			return
		case <-allNodesNeeded:
			return
		case <-changed:
		}
	}
}

// CountNodes lists all Nodes once, and returns their total number and the number for which match is true. It keeps only
// one page in memory at a time.
func CountNodes(
	ctx context.Context, client kubernetes.Interface, match func(*model.Node) bool,
) (total, matching int, err error) {
	opts := metav1.ListOptions{Limit: 250}
	for {
		page, err := client.CoreV1().Nodes().List(ctx, opts)
		if err != nil {
			return 0, 0, err
		}

		for i := range page.Items {
			total++
			if match(source.ConvertNode(&page.Items[i])) {
				matching++
			}
		}

		if page.Continue == "" {
			return total, matching, nil
		}
		opts.Continue = page.Continue
	}
}
