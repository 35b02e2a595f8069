package kube

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/client-go/tools/cache"
	"k8s.io/klog/v2"

	"minato/internal/model"
	"minato/internal/source"
	"minato/internal/source/nodelist"
)

// NodeList makes Run read the Nodes from the controller's node list, while there is one. See package nodelist.
type NodeList struct {
	Namespace string // the namespace of the list's ConfigMaps
	LocalNode string

	headerInUse atomic.Pointer[nodelist.Header] // nil while all Nodes are watched
}

// CheckFresh returns an error if the Nodes come from a list that the controller has stopped renewing. It is safe for
// concurrent use.
func (l *NodeList) CheckFresh() error {
	header := l.headerInUse.Load()
	if header == nil || !header.IsStale(time.Now()) {
		return nil
	}
	return fmt.Errorf("minato-controller has not renewed the node list since %s, so the agent uses the last known Nodes; "+
		"check the controller's pod", header.RenewedAt.UTC().Format(time.RFC3339))
}

// nodeListFollower switches between the node list and a watch of all Nodes. The Builder keeps the Nodes from one source
// until the other one is complete, so a switch removes no node from any snapshot.
//
// Only the goroutine of run uses the fields. The watches send it their results through events.
type nodeListFollower struct {
	*watcher
	config *NodeList
	events chan func()

	header    nodelist.Header
	hasHeader bool // it is known whether there is a list
	view      *nodelist.View

	// Each of these stops some watches and waits for them. It is nil while they do not run.
	stopAllNodes, stopList, stopControllerNode func()
}

// followNodeList feeds the Nodes to the Builder until ctx is canceled.
func (w *watcher) followNodeList(ctx context.Context, config *NodeList) {
	f := &nodeListFollower{watcher: w, config: config, events: make(chan func())}
	f.run(ctx)
}

func (f *nodeListFollower) run(ctx context.Context) {
	stopHeader := startWatches(ctx, f.watchHeader)
	defer stopWatches(&stopHeader, &f.stopAllNodes, &f.stopList, &f.stopControllerNode)

	for {
		select {
		case <-ctx.Done():
			return
		case handle := <-f.events:
			handle()
		}

		switch {
		case !f.hasHeader: // wait, because the cluster may be too large to list its Nodes
		case f.header.IsActive():
			f.useList(ctx)
		default:
			f.useAllNodes(ctx)
		}
	}
}

// send runs handle in the goroutine of run, unless ctx is canceled first.
func (f *nodeListFollower) send(ctx context.Context, handle func()) {
	select {
	case f.events <- handle:
	case <-ctx.Done():
	}
}

// useAllNodes replaces the watches of the node list by one of all Nodes.
func (f *nodeListFollower) useAllNodes(ctx context.Context) {
	stopWatches(&f.stopList, &f.stopControllerNode)
	f.view = nil
	f.config.headerInUse.Store(nil)
	f.watchAllNodes(ctx)
}

// watchAllNodes starts the watch of all Nodes, unless it runs already.
func (f *nodeListFollower) watchAllNodes(ctx context.Context) {
	if f.stopAllNodes == nil {
		f.stopAllNodes = startWatches(ctx, func(ctx context.Context) { f.watchList(ctx, source.NodeInput("")) })
	}
}

// useList starts the watches that the node list needs, unless they run already.
func (f *nodeListFollower) useList(ctx context.Context) {
	f.config.headerInUse.Store(new(f.header))

	if f.view == nil {
		f.view = &nodelist.View{LocalNode: f.config.LocalNode}
		watches := []func(context.Context){f.nodeWatch(f.config.LocalNode)}
		for shard := range nodelist.NumShards {
			watches = append(watches, f.shardWatch(shard, func() { f.watchAllNodes(ctx) }))
		}
		f.stopList = startWatches(ctx, watches...)
	}

	if node := f.header.Node; node != f.view.ControllerNode {
		stopWatches(&f.stopControllerNode)
		f.view.SetControllerNode(node)
		if node != "" && node != f.config.LocalNode {
			f.stopControllerNode = startWatches(ctx, f.nodeWatch(node))
		}
		f.storeNodes()
	}
}

// storeNodes passes the nodes of the view to the Builder, if the view is complete.
func (f *nodeListFollower) storeNodes() {
	nodes, complete := f.view.Nodes()
	if !complete {
		return
	}

	stopWatches(&f.stopAllNodes)
	f.queue.push(unthrottled, func(b *source.Batch) { b.ReplaceNodes(nodes) })
}

// watchHeader follows the header until ctx is canceled. If RBAC forbids that from the start, the agent acts as if
// there were no list.
func (f *nodeListFollower) watchHeader(ctx context.Context) {
	name := model.ObjectName{Namespace: f.config.Namespace, Name: nodelist.HeaderName}
	onChange := func(configMap *corev1.ConfigMap) { f.send(ctx, func() { f.setHeader(configMap) }) }
	onForbidden := func(error) { f.send(ctx, func() { f.hasHeader = true }) }

	configMaps := NewResourceClient(f.client, source.ConfigMapKind, source.QueryByName(name))
	watchSingleObject(ctx, newListWatch(f.client, configMaps), &corev1.ConfigMap{}, name, onChange, onForbidden)
}

// setHeader handles a new version of the header's ConfigMap, which is nil if it does not exist.
func (f *nodeListFollower) setHeader(configMap *corev1.ConfigMap) {
	f.hasHeader = true
	if configMap == nil {
		f.header = nodelist.Header{}
		return
	}

	// Applying the chart can empty the ConfigMap. Keep the last header then, or all agents would list the Nodes at once.
	if header, err := nodelist.DecodeHeader(configMap); err == nil {
		f.header = header
	}
}

// shardWatch returns a function that follows one shard. While the shard is missing or unreadable, its last version
// stays in use. If there is no such version, the agent could not start, so the goroutine of run calls fallBack.
func (f *nodeListFollower) shardWatch(shard int, fallBack func()) func(context.Context) {
	name := model.ObjectName{Namespace: f.config.Namespace, Name: nodelist.ShardName(shard)}
	return func(ctx context.Context) {
		hasVersion := false
		onChange := func(configMap *corev1.ConfigMap) {
			nodes, err := decodeShard(name, configMap)
			if err != nil {
				klog.ErrorS(err, "a part of the node list is ignored until the controller writes it again")
				if !hasVersion {
					f.send(ctx, fallBack)
				}
				return
			}

			hasVersion = true
			f.send(ctx, func() {
				f.view.SetShard(shard, nodes)
				f.storeNodes()
			})
		}
		f.watchRequiredObject(ctx, source.ConfigMapKind, name, newSingleObjectStore(name, onChange))
	}
}

// decodeShard decodes a ConfigMap that is nil if it does not exist.
func decodeShard(name model.ObjectName, configMap *corev1.ConfigMap) ([]*model.Node, error) {
	if configMap == nil {
		return nil, fmt.Errorf("ConfigMap %s does not exist", name)
	}
	return nodelist.DecodeShard(configMap)
}

// nodeWatch returns a function that follows one Node.
func (f *nodeListFollower) nodeWatch(name string) func(context.Context) {
	objectName := model.ObjectName{Name: name}
	return func(ctx context.Context) {
		onChange := func(apiNode *corev1.Node) {
			var node *model.Node
			if apiNode != nil {
				node = source.ConvertNodeOrFallback(apiNode)
			}

			f.send(ctx, func() {
				if f.view.SetWatchedNode(name, node) {
					f.storeNodes()
				}
			})
		}
		f.watchRequiredObject(ctx, source.NodeKind, objectName, newSingleObjectStore(objectName, onChange))
	}
}

// watchRequiredObject feeds one object to store until ctx is canceled. Unlike watchSingleObject, it treats a forbidden
// request like any other error: it is retried soon, and appears in APIErrors.
func (w *watcher) watchRequiredObject(
	ctx context.Context, kind source.Kind, name model.ObjectName, store cache.ReflectorStore,
) {
	listWatch := newListWatch(w.client, NewResourceClient(w.client, kind, source.QueryByName(name)))
	opts := cache.ReflectorOptions{Name: kind.Name + " " + name.Name, Backoff: newWatchBackoff()}
	cache.NewReflectorWithOptions(listWatch, kind.NewObject(), store, opts).RunWithContext(ctx)
}

// startWatches runs each function in a goroutine. stop cancels their context, and waits until they have returned.
func startWatches(ctx context.Context, watches ...func(context.Context)) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	var running sync.WaitGroup
	for _, watch := range watches {
		running.Go(func() { watch(ctx) })
	}

	return func() {
		cancel()
		running.Wait()
	}
}

// stopWatches calls each stop function that is set, and clears it.
func stopWatches(stops ...*func()) {
	for _, stop := range stops {
		if *stop != nil {
			(*stop)()
			*stop = nil
		}
	}
}
