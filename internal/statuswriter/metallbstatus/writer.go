// Package metallbstatus writes MetalLB's ServiceL2Status and ServiceBGPStatus: one object for each Service and each
// node that announces it. They show the plan, and not the state of sessions.
//
// The objects are only for readers, so nothing waits for them. The writer does not watch them, and remembers only a
// digest of each one. It lists them at its start and from time to time, to find those that are stale or missing.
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

// Config is what a Writer works with. API and Namespace must be set.
type Config struct {
	statuswriter.API
	Namespace string // of the pools

	WritesPerSecond int           // objects that are written or deleted: 20, after a burst of twice as many
	MaxObjects      int           // of each kind: 20,000
	RetryDelay      time.Duration // first pause after a failure, which doubles up to 60 times as long: 1 s
	RelistInterval  time.Duration // 30 min
}

// Writer keeps the objects of both kinds at what package announce plans.
type Writer struct {
	cfg     Config
	l2, bgp *table
	// last and plan are nil while no kind can be written, so that they take no memory then.
	last *model.Snapshot
	plan *announce.Plan
}

// New makes a Writer. It does nothing before Run.
func New(cfg Config) *Writer {
	cfg.WritesPerSecond = cmp.Or(cfg.WritesPerSecond, 20)
	cfg.MaxObjects = cmp.Or(cfg.MaxObjects, 20_000)
	cfg.RetryDelay = cmp.Or(cfg.RetryDelay, time.Second)
	cfg.RelistInterval = cmp.Or(cfg.RelistInterval, 30*time.Minute)
	limit := rate.NewLimiter(rate.Limit(cfg.WritesPerSecond), 2*cfg.WritesPerSecond)
	return &Writer{cfg: cfg, l2: newTable(layer2(), cfg, limit), bgp: newTable(bgp(), cfg, limit)}
}

// Run writes until ctx ends, and then returns nil.
func (w *Writer) Run(ctx context.Context) error {
	if kube.DynamicClient(w.cfg.Client) == nil {
		return nil
	}
	defer w.forget()

	ctx = kube.MarkOptional(ctx)
	turn := []*table{w.l2, w.bgp}
	return w.cfg.WatchSnapshots(ctx, nil, func(s *model.Snapshot, _ bool) time.Duration {
		if l := s.LoadBalancing; l == nil || l.OtherLoadBalancer != "" { // MetalLB writes these objects itself
			w.forget()
			return 0
		}
		slices.Reverse(turn) // the kinds share the rate
		for _, t := range turn {
			t.list(ctx, s)
		}
		w.follow(s)
		return min(turn[0].write(ctx, s, w.plan), turn[1].write(ctx, s, w.plan))
	})
}

func (w *Writer) forget() {
	w.last, w.plan = nil, nil
	w.l2.forget()
	w.bgp.forget()
}

// follow plans a snapshot, and queues the Services whose objects may differ now.
func (w *Writer) follow(s *model.Snapshot) {
	last := w.last
	before := w.plan
	switch {
	case w.l2.have == nil && w.bgp.have == nil:
		w.last, w.plan = nil, nil
		return
	case before == nil: // table.list has queued all Services
		w.last, w.plan = s, announce.New(s)
		return
	}

	w.last, w.plan = s, before.Next(s)
	w.plan.Diff(before, func(_ netip.Addr, old, new *announce.Announcement) {
		if old == nil || new == nil || old.Node != new.Node || !slices.Equal(old.Interfaces, new.Interfaces) ||
			!slices.Equal(old.Services, new.Services) {
			w.l2.queueUsers(old, new)
		}
	})

	w.plan.DiffRoutes(before, "", func(a netip.Addr, new *announce.Announcement) {
		if old := before.Lookup(a); !new.SameAdvertisers(old) {
			w.bgp.queueUsers(old, new)
		}
	})

	if w.bgp.have == nil || len(s.LoadBalancing.Peers) == 0 {
		return
	}

	changes := model.Diff(last, s)
	nodes := changes.Agents
	for _, c := range changes.NodeChanges {
		if !announce.SameNodeRoutes(c.Old, c.New) {
			nodes = append(nodes, c.Name)
		}
	}

	for _, node := range nodes {
		w.bgp.queueChangedOn(node, s, w.plan)
	}
}
