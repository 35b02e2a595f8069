// Package metallbstatus writes MetalLB's ServiceL2Status and ServiceBGPStatus: one object for each Service and each
// node that announces it. They show the plan, and not the state of sessions.
//
// The objects are purely informational, so nothing waits for them. The writer does not watch them, and remembers only a
// digest of each one. It lists them at startup and periodically, to find stale and missing objects.
package metallbstatus

import (
	"cmp"
	"context"
	"net/netip"
	"slices"
	"time"

	"golang.org/x/time/rate"

	"minato/internal/loadbalancer/announce"
	"minato/internal/model"
	"minato/internal/source/kube"
	"minato/internal/statuswriter"
)

// Config configures a Writer. API and Namespace are required.
type Config struct {
	statuswriter.API
	Namespace string // the namespace of the address pools

	WritesPerSecond int           // limits writes and deletions, with a burst of twice as many; default 20
	MaxObjects      int           // per kind; default 20,000
	RetryDelay      time.Duration // initial backoff, which doubles up to 60 times this value; default 1 s
	RelistInterval  time.Duration // default 30 min
}

// Writer keeps the ServiceL2Status and ServiceBGPStatus objects in sync with the nodes that announce each address.
type Writer struct {
	cfg     Config
	l2, bgp *kindWriter
	// lastSnapshot and plan are nil while no status objects can be written, to save memory.
	lastSnapshot *model.Snapshot
	plan         *announce.Plan
}

// New returns a Writer. It does nothing until Run is called.
func New(cfg Config) *Writer {
	cfg.WritesPerSecond = cmp.Or(cfg.WritesPerSecond, 20)
	cfg.MaxObjects = cmp.Or(cfg.MaxObjects, 20_000)
	cfg.RetryDelay = cmp.Or(cfg.RetryDelay, time.Second)
	cfg.RelistInterval = cmp.Or(cfg.RelistInterval, 30*time.Minute)

	limit := rate.NewLimiter(rate.Limit(cfg.WritesPerSecond), 2*cfg.WritesPerSecond)
	return &Writer{cfg: cfg, l2: newKindWriter(layer2Kind(), cfg, limit), bgp: newKindWriter(bgpKind(), cfg, limit)}
}

// Run writes until ctx ends, and then returns nil.
func (w *Writer) Run(ctx context.Context) error {
	if kube.DynamicClient(w.cfg.Client) == nil {
		return nil
	}
	defer w.reset()

	ctx = kube.MarkRequestsOptional(ctx)
	kinds := []*kindWriter{w.l2, w.bgp}
	return w.cfg.WatchSnapshots(ctx, nil, func(s *model.Snapshot, _ bool) time.Duration {
		if l := s.LoadBalancing; l == nil || l.OtherLoadBalancer != "" { // load balancing is off, or left to MetalLB
			w.reset()
			return 0
		}

		slices.Reverse(kinds) // alternate between layer 2 and BGP, which share one rate limit
		for _, kind := range kinds {
			kind.relistIfDue(ctx, s)
		}
		w.updatePlan(s)
		return min(kinds[0].processQueue(ctx, s, w.plan), kinds[1].processQueue(ctx, s, w.plan))
	})
}

func (w *Writer) reset() {
	w.lastSnapshot, w.plan = nil, nil
	w.l2.reset()
	w.bgp.reset()
}

// updatePlan computes the announcement plan for a snapshot, and queues the Services whose objects may have changed.
func (w *Writer) updatePlan(s *model.Snapshot) {
	last := w.lastSnapshot
	oldPlan := w.plan
	switch {
	case w.l2.objectsByService == nil && w.bgp.objectsByService == nil: // both lists failed, so the plan is not needed
		w.lastSnapshot, w.plan = nil, nil
		return
	case oldPlan == nil: // relistIfDue has already queued all Services
		w.lastSnapshot, w.plan = s, announce.New(s)
		return
	}

	w.lastSnapshot, w.plan = s, oldPlan.Next(s)
	w.plan.Diff(oldPlan, func(_ netip.Addr, old, new *announce.Announcement) {
		changed := old == nil || new == nil || old.Node != new.Node ||
			!slices.Equal(old.Interfaces, new.Interfaces) || !slices.Equal(old.Services, new.Services)
		if changed {
			w.l2.enqueueServicesOf(old, new)
		}
	})

	// Passing no node name yields only the route changes that affect all nodes. Single nodes are handled below.
	w.plan.DiffRoutes(oldPlan, "", func(a netip.Addr, new *announce.Announcement) {
		if old := oldPlan.Lookup(a); !new.SameAdvertisers(old) {
			w.bgp.enqueueServicesOf(old, new)
		}
	})

	if w.bgp.objectsByService == nil || len(s.LoadBalancing.Peers) == 0 {
		return
	}

	// A node's BGP routes also change when it gains or loses its agent, or when the Node itself changes.
	changes := model.Diff(last, s)
	nodes := changes.Agents
	for _, c := range changes.NodeChanges {
		if !announce.SameRouteInputs(c.Old, c.New) {
			nodes = append(nodes, c.Name)
		}
	}

	for _, node := range nodes {
		w.bgp.enqueueChangedOnNode(node, s, w.plan)
	}
}
