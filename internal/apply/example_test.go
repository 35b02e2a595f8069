package apply_test

import (
	"context"
	"fmt"
	"log/slog"
	"maps"
	"net/netip"

	"minato/internal/apply"
	"minato/internal/apply/status"
	"minato/internal/model"
)

// plan says which names the load balancer addresses of a Service get. A plan is a pure function: it does no I/O and
// reads no clock.
func plan(s *model.Service) map[netip.Addr]string {
	names := map[netip.Addr]string{}
	if s == nil { // deleted, or not created yet
		return names
	}
	for _, f := range s.Frontends {
		if f.Kind == model.LoadBalancer {
			names[f.Addr.Addr()] = s.Name.String()
		}
	}
	return names
}

// reverseNames is the applier: it brings a table of names to the plan. It is a Publisher, because no client may learn an
// address that does not work yet.
type reverseNames struct {
	table   map[netip.Addr]string // stands for the system that a real applier changes
	applied *model.Snapshot       // the last one of which everything was applied
}

func (r *reverseNames) Name() string { return "reverse names" }

// Withdraw removes addresses before the data path stops serving them. Diff returns only the Services that differ.
func (r *reverseNames) Withdraw(_ context.Context, next *model.Snapshot) error {
	for _, c := range model.Diff(r.applied, next).Services {
		next := plan(c.New)
		for addr := range plan(c.Old) {
			if next[addr] == "" {
				delete(r.table, addr)
			}
		}
	}
	return nil
}

// Publish adds addresses, except those of Services that could not be programmed. These come again in the next round.
func (r *reverseNames) Publish(_ context.Context, next *model.Snapshot, held func(model.ServiceName) bool) error {
	complete := true
	for _, c := range model.Diff(r.applied, next).Services {
		if held(c.Name) {
			complete = false
			continue
		}
		maps.Copy(r.table, plan(c.New))
	}
	if complete {
		r.applied = next
	}
	return nil
}

// A component consists of a plan and an applier. A Loop runs the applier for one node.
func Example() {
	web := &model.Service{Name: model.ServiceName{Namespace: "default", Name: "web"}, Frontends: []model.Frontend{
		{Addr: netip.MustParseAddrPort("10.96.0.10:80"), Kind: model.ClusterIP},
		{Addr: netip.MustParseAddrPort("192.0.2.1:80"), Kind: model.LoadBalancer},
	}}
	cluster := fixed{model.EmptySnapshot().Edit(func(e *model.Editor) { e.SetComplete(); e.SetService(web) })}
	names, board := &reverseNames{table: map[netip.Addr]string{}}, &status.Board{}
	loop := apply.New(apply.Config{Source: cluster, Node: model.Node{Name: "node1"},
		Publishers: []apply.Publisher{names}, Board: board, Log: slog.Default()})

	ctx, stop := context.WithCancel(context.Background())
	go func() {
		_ = board.Wait(ctx, status.ReachedRevision(cluster.Revision))
		stop()
	}()
	_ = loop.Run(ctx)
	fmt.Println(names.table)
	// Output: map[192.0.2.1:default/web]
}

// fixed is a Source whose cluster never changes. A source.Builder is the real one.
type fixed struct{ *model.Snapshot }

func (f fixed) Current() *model.Snapshot { return f.Snapshot }

func (f fixed) Subscribe() (<-chan struct{}, func()) {
	changed := make(chan struct{}, 1)
	changed <- struct{}{}
	return changed, func() {}
}
