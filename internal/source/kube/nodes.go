package kube

import (
	"context"
	"slices"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/kubernetes"

	"minato/internal/model"
	"minato/internal/source"
)

// watchLocalNode watches one Node until ctx ends, because the reports of all kubelets are most of what an idle proxy
// would read. If a Service asks for a port that the cluster uses on every node, it changes to watching all Nodes: only
// they tell whether the Service may have the port at its address. It does the same when allNodes is closed.
func (w *watcher) watchLocalNode(ctx context.Context, b *source.Builder, name string, allNodes <-chan struct{}) {
	narrow, widen := context.WithCancel(ctx)
	go func() {
		defer widen()
		changed, cancel := b.Subscribe()
		defer cancel()
		for !slices.ContainsFunc(b.Current().Conflicts(), func(c model.Conflict) bool { return c.System != "" }) {
			select {
			case <-ctx.Done():
				return
			case <-allNodes:
				return
			case <-changed:
			}
		}
	}()

	w.watchList(narrow, source.NodeInput(name))
	if ctx.Err() == nil {
		w.watchList(ctx, source.NodeInput(""))
	}
}

// CountNodes reads all Nodes once, and counts them and those that match. It holds only one page at a time.
func CountNodes(ctx context.Context, client kubernetes.Interface, match func(*model.Node) bool) (all, matching int,
	err error) {
	for options := (metav1.ListOptions{Limit: 250}); ; {
		page, err := client.CoreV1().Nodes().List(ctx, options)
		if err != nil {
			return 0, 0, err
		}

		for i := range page.Items {
			all++
			if match(source.ConvertNode(&page.Items[i])) {
				matching++
			}
		}

		options.Continue = page.Continue
		if page.Continue == "" {
			return all, matching, nil
		}
	}
}
