package dashboard

import (
	"cmp"
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"minato/internal/gather/mirror"
	"minato/internal/gather/podlookup"
	"minato/internal/inspect/explain"
	"minato/internal/inspect/explain/check"
	"minato/internal/inspect/installed"
	"minato/internal/inspect/remote"
	"minato/internal/model"
)

// pingInterval is how often the dashboard checks that the API server is reachable.
const pingInterval = 3 * time.Second

// Cluster describes a cluster that the dashboard reads through its API. minato need not be installed in it.
type Cluster struct {
	Name              string
	Mirror            *mirror.Mirror
	Installed         *installed.Cluster // queries minato's pods; needed only if the cluster has them
	FallbackNamespace string             // the namespace to read if the account lacks cluster-wide permissions
	NamespaceFilter   string             // the namespace to check; if empty, all readable namespaces are checked
}

// NewClusterConfig reads the cluster once and returns a dashboard Config for it. It fails if that first read fails.
func NewClusterConfig(ctx context.Context, target Cluster) (Config, error) {
	c := &cluster{Cluster: target, ctx: ctx}
	m := target.Mirror
	c.viewReader.read = c.readView
	c.viewReader.maxAge = mirror.ResponseCacheTTL
	c.pinger.read = func(ctx context.Context) (struct{}, error) { return struct{}{}, m.Ping(ctx) }
	c.pinger.maxAge = pingInterval

	if c.Installed != nil {
		c.Installed.IsNodeDown = c.isNodeDown
	}

	c.viewReader.refresh(context.WithoutCancel(ctx), m.Generation())
	if err := c.outageError(); err != nil {
		return Config{}, err
	}

	return Config{
		Instance:    c.Name,
		Source:      c,
		Explain:     c.explainConnection,
		Check:       c.runCheck,
		Pods:        c.listPods,
		Refresh:     c.refresh,
		Outage:      c.outageError,
		AgentStatus: c.readAgentStatus,
		Flows:       c.writeFlows,
		Observe:     c.observe,
	}, nil
}

// cluster is a Source for a cluster that is read through its API. It rebuilds its snapshot whenever the local copy of
// the API objects (Mirror) has changed.
type cluster struct {
	Cluster
	ctx context.Context // replaces the HTTP request's context in API calls, whose results all browser tabs share

	viewReader, pinger throttledReader[struct{}]
	revision           uint64
	current            atomic.Pointer[clusterView] // from the last successful read
	silentNodes        atomic.Pointer[[]string]    // from the last status of the agents
}

type clusterView struct {
	snapshot *model.Snapshot

	mu sync.Mutex // remote.Cluster is not safe for concurrent use
	*remote.Cluster
	hasPodState bool // the state of minato's pods was loaded; only explanations need it
}

// readView reads the cluster from the mirror and makes the result the current view.
func (c *cluster) readView(context.Context) (struct{}, error) {
	state, err := remote.Read(c.ctx, c.Mirror.Client(), c.FallbackNamespace)
	if err != nil {
		return struct{}{}, err
	}

	snapshot := *state.World.Snapshot
	c.revision++
	snapshot.Revision = c.revision
	c.current.Store(&clusterView{snapshot: &snapshot, Cluster: state})
	return struct{}{}, nil
}

// refresh pings the API server and, if it is reachable, brings the current view up to date.
func (c *cluster) refresh(ctx context.Context) {
	c.pinger.refresh(ctx, 0)
	if c.pinger.lastError() == nil {
		c.viewReader.refresh(ctx, c.Mirror.Generation())
	}
}

func (c *cluster) outageError() error { return cmp.Or(c.pinger.lastError(), c.viewReader.lastError()) }

func (c *cluster) Current() *model.Snapshot { return c.current.Load().snapshot }

// Subscribe returns no channel, because the snapshot changes only in refresh.
func (c *cluster) Subscribe() (<-chan struct{}, func()) { return nil, func() {} }

// lockCurrentView locks and returns the newest view. The caller must unlock it.
func (c *cluster) lockCurrentView() *clusterView {
	m := c.current.Load()
	m.mu.Lock()
	return m
}

func (c *cluster) explainConnection(_ context.Context, q explain.Query) (explain.Result, error) {
	m := c.lockCurrentView()
	defer m.mu.Unlock()

	if !m.hasPodState {
		m.Attach(c.ctx, c.Installed)
		m.hasPodState = true
	}
	return m.Explain(q)
}

func (c *cluster) runCheck(context.Context) (check.Report, error) {
	m := c.lockCurrentView()
	defer m.mu.Unlock()

	r := m.Check(c.NamespaceFilter)
	for _, objects := range c.Mirror.PolledResources() {
		r.NotChecked = append(r.NotChecked, "the last minute's changes of "+objects+": this account may not watch them")
	}
	return r, nil
}

// listPods lists the pods that pass the namespace filter. If that is not possible, it tries the fallback namespace.
func (c *cluster) listPods(context.Context) ([]model.Pod, error) {
	lookup := podlookup.Lookup{Ctx: c.ctx, Client: c.Mirror.Client()}
	selected, known := lookup.SelectedPods(c.NamespaceFilter, "")
	if !known {
		selected, known = lookup.SelectedPods(c.FallbackNamespace, "")
	}
	if !known && lookup.Err() == nil {
		return nil, fmt.Errorf("this account may not list the pods in namespace %s", c.FallbackNamespace)
	}
	return selected, lookup.Err()
}
