// Package kube feeds a source.Builder from a Kubernetes API server, by listing and watching the objects in
// source.Inputs. For CLI commands, it also implements source.Reader on top of the API.
//
// Each object is converted as it arrives, and no copy of the API object is kept. This includes the initial list if the
// server streams it (KEP-3157). All changes that arrive while the Builder is busy form the next batch. Endpoints that
// change constantly are limited to two batches per second. After a lost connection, the watch retries with backoff, and
// the last known state stays in use.
//
// Services and EndpointSlices are not filtered on the server, because DNS also needs headless Services and those of
// other proxies; package source filters them. Only the relevant ConfigMaps and Pods are requested. This package writes
// nothing to the API.
package kube

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"sync"
	"time"

	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/util/wait"
	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/cache"

	"minato/internal/source"
)

// NewClient returns a client that uses protobuf, which needs a fraction of the CPU time and memory of JSON. It includes
// a dynamic client for custom resources.
func NewClient(cfg *rest.Config) (kubernetes.Interface, error) {
	return newClient(cfg, func(cfg *rest.Config, httpClient *http.Client) (kubernetes.Interface, error) {
		return kubernetes.NewForConfigAndClient(cfg, httpClient)
	})
}

// NewCLIClient is like NewClient, but supports only the API groups that the commands of kubectl-minato use.
func NewCLIClient(cfg *rest.Config) (kubernetes.Interface, error) {
	return newClient(cfg, newCLIClientset)
}

// newClient creates a clientset and a dynamic client that share one HTTP client.
func newClient(
	cfg *rest.Config, newClientset func(*rest.Config, *http.Client) (kubernetes.Interface, error),
) (kubernetes.Interface, error) {
	cfg = rest.CopyConfig(cfg)
	cfg.ContentType = runtime.ContentTypeProtobuf
	cfg.AcceptContentTypes = runtime.ContentTypeProtobuf + "," + runtime.ContentTypeJSON
	cfg.UserAgent = cmp.Or(cfg.UserAgent, rest.DefaultKubernetesUserAgent())

	wrapError := func(err error) error { return fmt.Errorf("make a client for %s: %w", cfg.Host, err) }

	httpClient, err := rest.HTTPClientFor(cfg)
	if err != nil {
		return nil, wrapError(err)
	}
	clientset, err := newClientset(cfg, httpClient)
	if err != nil {
		return nil, wrapError(err)
	}
	dynamicClient, err := dynamic.NewForConfigAndClient(cfg, httpClient)
	if err != nil {
		return nil, wrapError(err)
	}
	return WithDynamicClient(clientset, dynamicClient), nil
}

// WatchOptions selects the objects that Run watches in addition to Services and EndpointSlices.
type WatchOptions struct {
	WatchDNS           bool // watch the CoreDNS ConfigMaps
	WatchLoadBalancing bool // watch address pools, BGP peers, and the pods of other load balancers
	WatchIngresses     bool // watch Ingresses, IngressClasses and TLS certificates
	WatchGateways      bool // watch the Gateway API kinds that are installed; requires Ingresses

	LocalNode string // watch only this Node; if empty, all Nodes are watched
	SkipNodes bool   // watch no Nodes, for processes that do not need them
	// AllNodesNeeded is closed to switch from watching LocalNode to watching all Nodes. It may be nil.
	AllNodesNeeded <-chan struct{}
	// NodeList replaces the watch of all Nodes while the controller publishes them. It may be nil.
	NodeList *NodeList
}

// WatchAll selects all kinds of objects.
var WatchAll = WatchOptions{WatchDNS: true, WatchLoadBalancing: true, WatchIngresses: true, WatchGateways: true}

// Run lists and watches API objects and feeds them to b until ctx is canceled. It returns nil once its watches have
// stopped. client should come from NewClient. Connection errors are logged by client-go and retried forever.
func Run(ctx context.Context, client kubernetes.Interface, b *source.Builder, opts WatchOptions) error {
	w := watcher{client: client, queue: newEditQueue(), recheckInterval: defaultRecheckInterval}
	w.run(ctx, b, opts)
	return nil
}

// watcher runs a reflector for each source.Input.
type watcher struct {
	client          kubernetes.Interface
	queue           *editQueue
	recheckInterval time.Duration // base interval for retrying a missing or forbidden kind
}

// run starts a watch for each Input that opts selects, and applies their edits to b until ctx is canceled.
func (w *watcher) run(ctx context.Context, b *source.Builder, opts WatchOptions) {
	components := source.Components{
		ReadNodes:         !opts.SkipNodes,
		ReadDNS:           opts.WatchDNS,
		ReadLoadBalancing: opts.WatchLoadBalancing,
		ReadIngresses:     opts.WatchIngresses,
		ReadGateways:      opts.WatchGateways,
	}

	// The Inputs depend on the Builder's settings, which can be read only inside Update.
	var inputs []source.Input
	b.Update(func(batch *source.Batch) {
		inputs = source.Inputs(components, batch.Restrictions, batch.LoadBalancing)
		batch.AwaitsLoadBalancing = opts.WatchLoadBalancing
		if opts.WatchGateways {
			batch.GatewayAPI.RequireInitialList()
		}
	})

	var wg sync.WaitGroup
	defer wg.Wait()

	for _, in := range inputs {
		switch {
		case in.Omitted || (in.IsCustomResource() && DynamicClient(w.client) == nil):
			// Store an empty list, so that snapshots do not wait for these objects.
			w.queue.push(unthrottled, func(batch *source.Batch) { in.StoreAll(batch, nil) })
		case in.DiffRefs != nil:
			wg.Go(func() { w.watchReferenced(ctx, b, in) })
		case in.IsOneOf(source.NodeKind):
			wg.Go(func() { w.watchNodes(ctx, b, in, opts) })
		default:
			wg.Go(func() { w.watchList(ctx, in) })
		}
	}

	w.queue.applyEdits(ctx, b)
}

// watchList waits for the start signal of an Input, if any, and then watches its objects until ctx is canceled.
func (w *watcher) watchList(ctx context.Context, in source.Input) {
	if in.StartSignal != nil {
		select {
		case <-in.StartSignal:
		case <-ctx.Done():
			return
		}
	}

	store := newReflectorStore(w.queue, in)
	w.newReflector(in, w.listerFor(store), store, newWatchBackoff()).RunWithContext(ctx)
}

// newReflector returns a reflector that feeds store with the objects of an Input. A nil backoff selects the default of
// client-go.
func (w *watcher) newReflector(
	in source.Input, l lister, store cache.ReflectorStore, backoff *wait.Backoff,
) *cache.Reflector {
	expectedType := in.NewObject()
	listWatch := newListWatch(w.client, l)
	opts := cache.ReflectorOptions{Name: fmt.Sprintf("%T", expectedType), Backoff: backoff}
	return cache.NewReflectorWithOptions(listWatch, expectedType, store, opts)
}

// newWatchBackoff returns the backoff for reconnecting a watch. After an API outage, endpoints stay stale until the
// next attempt, so this waits at most 20 s. The default of client-go would wait up to a minute.
func newWatchBackoff() *wait.Backoff {
	return &wait.Backoff{Duration: 800 * time.Millisecond, Factor: 2, Jitter: 1, Cap: 10 * time.Second, Steps: 5}
}
