// Package kube feeds a source.Builder from a Kubernetes API server by list and watch, as the table source.Inputs says.
// For commands, it is the source.Reader of an API.
//
// It converts each object when it arrives, and keeps no copy of the API objects. If the server streams the initial list
// (KEP-3157), this is true for that list too. All changes that arrive while the Builder works form the next batch.
// Endpoints that change all the time make two batches a second. After a lost connection it retries with back-off, and
// the last known state stays in force.
//
// The server does not filter Services and EndpointSlices, because DNS also needs headless Services and those of other
// proxies; package source selects them. Only the ConfigMaps and Pods that matter are requested. This package
// writes nothing to the API.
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

// NewClient returns a client that speaks protobuf, which takes a fraction of the CPU time and memory of JSON.
func NewClient(cfg *rest.Config) (kubernetes.Interface, error) {
	return newClient(cfg, func(cfg *rest.Config, connection *http.Client) (kubernetes.Interface, error) {
		return kubernetes.NewForConfigAndClient(cfg, connection)
	})
}

// NewCommandClient is Client for the commands of kubectl-minato. It has only their API groups.
func NewCommandClient(cfg *rest.Config) (kubernetes.Interface, error) {
	return newClient(cfg, newCommandGroups)
}

func newClient(cfg *rest.Config,
	typed func(*rest.Config, *http.Client) (kubernetes.Interface, error)) (kubernetes.Interface, error) {
	cfg = rest.CopyConfig(cfg)
	cfg.ContentType = runtime.ContentTypeProtobuf
	cfg.AcceptContentTypes = runtime.ContentTypeProtobuf + "," + runtime.ContentTypeJSON
	cfg.UserAgent = cmp.Or(cfg.UserAgent, rest.DefaultKubernetesUserAgent())
	var c kubernetes.Interface
	var custom dynamic.Interface
	connection, err := rest.HTTPClientFor(cfg)
	if err == nil {
		c, err = typed(cfg, connection)
	}
	if err == nil {
		custom, err = dynamic.NewForConfigAndClient(cfg, connection)
	}

	if err != nil {
		return nil, fmt.Errorf("make a client for %s: %w", cfg.Host, err)
	}
	return WithDynamicClient(c, custom), nil
}

// WatchOptions selects what Run watches, beside the Services, EndpointSlices and nodes that everybody needs.
type WatchOptions struct {
	DNS           bool // the ConfigMaps with the Corefile
	LoadBalancing bool // the pools, the BGP peers, and the pods of other load balancers
	Ingresses     bool // with their IngressClasses and TLS certificates
	Gateways      bool // the kinds of the Gateway API that the API has; needs Ingresses

	LocalNode string // the only Node that is needed; empty: all are
	SkipNodes bool   // none is needed, as in most ordinary pods
	// AllNodesNeeded is closed when LocalNode is no longer enough. It may be nil.
	AllNodesNeeded <-chan struct{}
}

// WatchAll is all Kinds.
var WatchAll = WatchOptions{DNS: true, LoadBalancing: true, Ingresses: true, Gateways: true}

// Run lists and watches until ctx ends. It returns nil after everything that it started has ended. The client should
// come from Client. client-go logs connection errors and retries forever.
func Run(ctx context.Context, client kubernetes.Interface, b *source.Builder, opts WatchOptions) error {
	w := watcher{client, newEditQueue(), defaultRecheckInterval}
	w.run(ctx, b, opts)
	return nil
}

// watcher runs a reflector for each source.Input.
type watcher struct {
	client          kubernetes.Interface
	queue           *editQueue
	recheckInterval time.Duration
}

func (w *watcher) run(ctx context.Context, b *source.Builder, opts WatchOptions) {
	components := source.Components{
		Nodes:         !opts.SkipNodes,
		DNS:           opts.DNS,
		LoadBalancing: opts.LoadBalancing,
		Ingresses:     opts.Ingresses,
		Gateways:      opts.Gateways,
	}

	var inputs []source.Input
	b.Update(func(b *source.Batch) {
		inputs = source.Inputs(components, b.Restrictions, b.LoadBalancing)
		if opts.Gateways {
			b.GatewayAPI.RequireInitialList()
		}
	})

	var wg sync.WaitGroup
	defer wg.Wait()

	for _, in := range inputs {
		switch {
		case in.Omitted || (in.IsCustomResource() && DynamicClient(w.client) == nil):
			w.queue.push(false, func(b *source.Batch) { in.StoreAll(b, nil) })
		case in.DiffRefs != nil:
			wg.Go(func() { w.watchReferenced(ctx, b, in) })
		case in.IsOneOf(source.NodeKind) && opts.LocalNode != "":
			wg.Go(func() { w.watchLocalNode(ctx, b, opts.LocalNode, opts.AllNodesNeeded) })
		default:
			wg.Go(func() { w.watchList(ctx, in) })
		}
	}
	w.queue.applyEdits(ctx, b)
}

// watchList watches the list of an Input from the time when it is needed until ctx ends.
func (w *watcher) watchList(ctx context.Context, in source.Input) {
	if in.StartSignal != nil {
		select {
		case <-in.StartSignal:
		case <-ctx.Done():
			return
		}
	}
	w.newReflector(newReflectorStore(w.queue, in), newWatchBackoff()).RunWithContext(ctx)
}

func (w *watcher) newReflector(s *reflectorStore, backoff *wait.Backoff) *cache.Reflector {
	example := s.input.NewObject()
	return cache.NewReflectorWithOptions(newListWatch(w.client, w.listerFor(s)), example, s,
		cache.ReflectorOptions{Name: fmt.Sprintf("%T", example), Backoff: backoff})
}

// newWatchBackoff is the back-off of a watch. After an outage of the API, endpoints are old until the next attempt. It
// comes after 20 s at the latest; with client-go's own back-off, that would be a minute.
func newWatchBackoff() *wait.Backoff {
	return &wait.Backoff{Duration: 800 * time.Millisecond, Factor: 2, Jitter: 1, Cap: 10 * time.Second, Steps: 5}
}
