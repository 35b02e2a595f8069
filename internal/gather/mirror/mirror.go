// Package mirror provides a source.Reader for commands that read a cluster repeatedly, such as the dashboard. It lists
// each large kind once, keeps that copy up to date with a watch, and serves later lists from memory. Other API
// responses are cached for a short time.
//
// This lets the code that reads a cluster once also work live, with the same handling of missing permissions.
package mirror

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/rest"

	"minato/internal/model"
	"minato/internal/source"
	"minato/internal/source/kube"
	"minato/internal/sys/wake"
)

const (
	// ResponseCacheTTL is how long the Mirror caches responses for objects that it does not watch.
	ResponseCacheTTL = 30 * time.Second
	pingTimeout      = 5 * time.Second
)

// Mirror holds in-memory copies of a cluster's objects. It is safe for concurrent use.
type Mirror struct {
	ctx                       context.Context
	watchClient, cachedClient kubernetes.Interface
	generation                atomic.Uint64

	mu     sync.Mutex
	stores map[resourceScope]*store
}

// resourceScope is a resource in a namespace, or in the whole cluster if the namespace is empty.
type resourceScope struct{ resource, namespace string }

func (s resourceScope) String() string { return source.DescribeScope(s.resource, s.namespace) }

// New returns a Mirror for the cluster of a kubeconfig context. Its watches stop when ctx is canceled.
func New(ctx context.Context, kubeconfig, context string) (*Mirror, error) {
	cfg, err := kube.UserConfig(kubeconfig, context)
	if err != nil {
		return nil, err
	}

	direct, err := kube.NewCLIClient(cfg)
	if err != nil {
		return nil, err
	}

	cfg = rest.CopyConfig(cfg)
	cfg.Wrap(func(next http.RoundTripper) http.RoundTripper { return &responseCache{next: next} })
	cached, err := kube.NewCLIClient(cfg)
	if err != nil {
		return nil, err
	}
	return NewFromClients(ctx, direct, cached), nil
}

// NewFromClients returns a Mirror that lists and watches through direct, and sends all other requests to rest.
func NewFromClients(ctx context.Context, direct, rest kubernetes.Interface) *Mirror {
	return &Mirror{ctx: ctx, watchClient: direct, cachedClient: rest, stores: map[resourceScope]*store{}}
}

// Client returns a Kubernetes client for which kube.ClientReader reads from the Mirror's memory. Call Client again for
// each new read of the cluster.
func (m *Mirror) Client() kubernetes.Interface {
	return kube.WithReader(m.cachedClient, reader{m, kube.NewReader(m.cachedClient)})
}

type reader struct {
	mirror *Mirror
	api    *kube.Reader
}

// Each serves watched kinds from the cluster-wide store or, if that is forbidden, from the store of the query's
// namespace. Other queries go to the API.
func (r reader) Each(ctx context.Context, k source.Kind, q source.Query, yield func(source.Object)) error {
	if _, err := q.Matcher(); err != nil || !isWorthWatching(k) {
		return r.api.Each(ctx, k, q, yield)
	}
	return r.api.TryVersions(k, func(k source.Kind) error {
		c, err := r.mirror.storeFor(ctx, k, "")
		if apierrors.IsForbidden(err) && q.Namespace != "" {
			c, err = r.mirror.storeFor(ctx, k, q.Namespace)
		}
		if err != nil {
			return err
		}
		return c.forEachObject(ctx, k, q, yield)
	})
}

// isWorthWatching reports whether a kind can have so many objects that a watch is cheaper than repeated lists.
func isWorthWatching(k source.Kind) bool {
	return k.Group == model.GatewayGroup || k.IsOneOf(source.ServiceKind, source.EndpointSliceKind, source.EndpointsKind,
		source.PodKind, source.NodeKind, source.NamespaceKind, source.IngressKind, source.NetworkPolicyKind)
}

// Generation returns a counter that increases whenever a watched object changes.
func (m *Mirror) Generation() uint64 { return m.generation.Load() }

// Ping returns an error if the API does not respond, or if a store cannot be kept up to date. A watch alone would
// notice an unresponsive API only after a minute.
func (m *Mirror) Ping(ctx context.Context) error {
	if api := m.watchClient.Discovery().RESTClient(); api != nil {
		ctx, cancel := context.WithTimeout(ctx, pingTimeout)
		defer cancel()

		err := api.Get().AbsPath("/version").MaxRetries(0).Do(ctx).Error()
		if errors.Is(err, context.DeadlineExceeded) {
			return fmt.Errorf("no response within %s", pingTimeout)
		}
		if err != nil {
			return err
		}
	}

	for _, c := range m.sortedStores() {
		if _, err := c.syncState(); err != nil {
			return err
		}
	}
	return nil
}

// PolledResources names the resources that the account may list but not watch. They are listed again once a minute.
func (m *Mirror) PolledResources() (names []string) {
	for _, c := range m.sortedStores() {
		if polled, _ := c.syncState(); polled {
			names = append(names, c.scope.String())
		}
	}
	return names
}

func (m *Mirror) sortedStores() []*store {
	m.mu.Lock()
	defer m.mu.Unlock()
	return slices.SortedFunc(maps.Values(m.stores), func(a, b *store) int {
		return strings.Compare(a.scope.String(), b.scope.String())
	})
}

// storeFor returns the store for a kind and namespace. It starts the store on first use, and waits for the initial
// list. A forbidden list is retried after ResponseCacheTTL; any other failed list is retried at the next call.
func (m *Mirror) storeFor(ctx context.Context, k source.Kind, namespace string) (*store, error) {
	key := resourceScope{k.Resource, namespace}
	m.mu.Lock()
	c := m.stores[key]
	if c == nil {
		api := kube.NewResourceClient(m.watchClient, k, source.Query{Namespace: namespace})
		c = &store{scope: key, api: api, generation: &m.generation, firstListDone: make(chan struct{})}
		m.stores[key] = c
		go m.runStore(c)
	}
	m.mu.Unlock()

	select {
	case <-c.firstListDone:
		return c, c.firstListErr
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// runStore fills a store and keeps it up to date until the Mirror's context is canceled. If the initial list fails, it
// removes the store, so that a later call can try again.
func (m *Mirror) runStore(c *store) {
	c.firstListErr = c.list(m.ctx)
	switch {
	case c.firstListErr == nil:
		close(c.firstListDone)
		c.keepUpToDate(m.ctx)
		return
	case apierrors.IsForbidden(c.firstListErr):
		// Keep the failed store for ResponseCacheTTL, so that callers get the error without asking the API again.
		close(c.firstListDone)
		_ = wake.Sleep(m.ctx, ResponseCacheTTL) // remove the store afterwards, even if ctx was canceled
	default:
		// Wake the waiting callers only after the store is removed, so that their next call starts a new one.
		defer close(c.firstListDone)
	}

	m.mu.Lock()
	defer m.mu.Unlock()

	delete(m.stores, c.scope)
}
