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

// pingInterval is the time between two checks that the API answers.
const pingInterval = 3 * time.Second

// Cluster is any cluster; minato need not run there.
type Cluster struct {
	Name              string
	Mirror            *mirror.Mirror
	Installed         *installed.Cluster // for the pods of minato; needed only if the cluster has them
	FallbackNamespace string             // which is read if the account has no rights for the whole cluster
	NamespaceFilter   string             // the namespace to check; empty: all that the account may read
}

// NewClusterConfig returns the configuration of the page for a cluster. The error says why the first read has failed.
func NewClusterConfig(ctx context.Context, target Cluster) (Config, error) {
	c := &cluster{Cluster: target, ctx: ctx}
	m := target.Mirror
	c.reads.read = c.readView
	c.reads.maxAge = mirror.MaxAge
	c.pings.read = func(ctx context.Context) (struct{}, error) { return struct{}{}, m.Ping(ctx) }
	c.pings.maxAge = pingInterval
	c.reads.refresh(context.WithoutCancel(ctx), m.Generation())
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
	}, nil
}

// cluster is a Source that computes the cluster anew from a mirror when that has changed.
type cluster struct {
	Cluster
	ctx context.Context // of all requests to the API, because all pages share their results

	reads, pings throttledReader[struct{}]
	revision     uint64
	current      atomic.Pointer[clusterView] // of the last read that has succeeded
}

// clusterView is the cluster at one time.
type clusterView struct {
	snapshot *model.Snapshot

	mu sync.Mutex // a remote.Cluster is for one goroutine
	*remote.Cluster
	attached bool // it has what minato's pods know; only explanations need that
}

func (c *cluster) readView(context.Context) (struct{}, error) {
	state, err := remote.Read(c.ctx, c.Mirror.Client(), c.FallbackNamespace)
	if err == nil {
		snapshot := *state.World.Snapshot
		c.revision++
		snapshot.Revision = c.revision
		c.current.Store(&clusterView{snapshot: &snapshot, Cluster: state})
	}
	return struct{}{}, err
}

func (c *cluster) refresh(ctx context.Context) {
	c.pings.refresh(ctx, 0)
	if c.pings.lastError() == nil {
		c.reads.refresh(ctx, c.Mirror.Generation())
	}
}

func (c *cluster) outageError() error { return cmp.Or(c.pings.lastError(), c.reads.lastError()) }

func (c *cluster) Current() *model.Snapshot { return c.current.Load().snapshot }

// Subscribe returns no channel, because the snapshot changes only in refresh.
func (c *cluster) Subscribe() (<-chan struct{}, func()) { return nil, func() {} }

// lockCurrentView returns the newest moment. The caller must unlock it.
func (c *cluster) lockCurrentView() *clusterView {
	m := c.current.Load()
	m.mu.Lock()
	return m
}

func (c *cluster) explainConnection(_ context.Context, q explain.Query) (explain.Result, error) {
	m := c.lockCurrentView()
	defer m.mu.Unlock()
	if !m.attached {
		m.Attach(c.ctx, c.Installed)
		m.attached = true
	}
	return m.Explain(q)
}

func (c *cluster) runCheck(context.Context) (check.Report, error) {
	m := c.lockCurrentView()
	defer m.mu.Unlock()
	r := m.Check(c.NamespaceFilter)
	for _, objects := range c.Mirror.Unwatched() {
		r.NotChecked = append(r.NotChecked, "the last minute's changes of "+objects+": this account may not watch them")
	}
	return r, nil
}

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
