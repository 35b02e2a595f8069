//go:build linux

package kernel

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"minato/internal/dataplane/conntrack"
	"minato/internal/dataplane/nftables"
	"minato/internal/dataplane/nftables/assign"
	"minato/internal/model"
	"minato/internal/sys/nfnl"
)

// Program makes every frontend of next work. It adds and changes frontends; those that are not in next stay until Reap.
// It processes only the Services that changed since the last call, and those that failed then.
//
// failed has the Services that could not be programmed. They keep their previous frontends; all other Services are
// programmed. An err means that the state of the whole node is unknown. The next call then reads the kernel first.
func (a *Applier) Program(ctx context.Context, next *model.Snapshot) (failed map[model.ServiceName]error, err error) {
	a.mu.Lock()
	defer a.mu.Unlock()

	if next.Node == nil {
		return nil, errors.New("program nftables: the snapshot is of no node")
	}
	if a.outdated() && !next.Complete {
		return nil, nil
	}
	if a.limits != nil {
		a.flows.SetLimits(*a.limits)
		a.limits = nil
	}

	a.flows.MarkChangedServices(next)
	call := programCall{start: time.Now()}
	for range 2 { // the second attempt follows after the kernel was read again
		if a.lost {
			if err := a.observe(); err != nil {
				return nil, err
			}
		}
		failed, err = a.program(ctx, next, &call)
		if !a.lost || ctx.Err() != nil {
			break
		}
	}

	if err == nil {
		a.closeExposed(next, failed)
	}

	a.metrics.programmed(call, a.tables, err != nil || len(failed) > 0)
	return failed, err
}

// program plans and commits the Services that differ from those in the kernel.
func (a *Applier) program(ctx context.Context, next *model.Snapshot, call *programCall) (failures, error) {
	call.full = call.full || a.seen == nil
	for _, c := range model.Diff(a.seen, next).Services {
		a.dirty[c.Name] = true
		if !call.full {
			call.causes = append(call.causes, a.metrics.changed(c)...)
		}
	}

	a.seen = next
	if err := a.programNode(next); err != nil {
		a.lost = true
		return nil, err
	}

	for n := range a.dirty {
		if next.Service(n) == nil {
			delete(a.dirty, n)
			a.gone[n] = true
		}
	}

	call.worked = call.worked || len(a.dirty) > 0
	r, err := a.round(ctx, next, a.dirty, false)
	maps.Copy(a.gone, r.left)
	if err != nil {
		return r.failed, err
	}

	a.dirty = r.failedNames()
	if next.Complete {
		err = a.finishTables()
	}
	return r.failed, err
}

// finishTables writes the service ranges of new tables, now that these have all Services.
func (a *Applier) finishTables() error {
	for _, t := range a.tables {
		if !t.unfinished {
			continue
		}
		t.unfinished = false
		if err := t.setNode(*a.node, a.cfg.ServiceCIDRs); err != nil {
			a.lost = true
			return err
		}
		t.opened()
	}
	return nil
}

// programNode writes the node's own addresses. If they have changed, all Services must be planned again.
func (a *Applier) programNode(next *model.Snapshot) error {
	if a.node != nil && a.node.MatchesNode(next.Node) {
		return nil
	}
	if next.Node.Proxy != nil && !a.cfg.NodePortsOnAllAddrs {
		return errors.New("program nftables: the tables have no rules for NodePorts at all addresses")
	}

	node := nftables.PlanNode(next.Node)
	for s := range next.Services() {
		a.dirty[s.Name] = true
	}

	for _, t := range a.tables {
		if err := t.setNode(node, a.cfg.ServiceCIDRs); err != nil {
			return err
		}
	}

	a.node = &node
	return nil
}

// Reap deletes everything that next does not have. It does nothing until a snapshot is complete. A Service that could
// not be programmed keeps its previous frontends.
func (a *Applier) Reap(ctx context.Context, next *model.Snapshot) error {
	a.mu.Lock()
	defer a.mu.Unlock()

	if !next.Complete || a.lost || a.outdated() {
		return nil
	}
	defer a.cleanFlows(next)

	for n := range a.dirty {
		delete(a.gone, n)
	}

	r, err := a.round(ctx, next, a.gone, true)
	if err == nil {
		a.gone, err = r.failedNames(), errors.Join(slices.Collect(maps.Values(r.failed))...)
	}
	if err != nil {
		a.metrics.cleanups.Inc()
		return fmt.Errorf("delete frontends: %w", err)
	}
	if a.sweep && len(a.dirty) == 0 {
		return a.sweepAll()
	}
	return nil
}

// round brings some Services to their plans, and records what has to happen in the next round.
func (a *Applier) round(ctx context.Context, next *model.Snapshot, names services, reap bool) (*round, error) {
	r := &round{
		tables:  a.tables,
		metrics: &a.metrics,
		batch:   nfnl.NewBatch(),
		failed:  failures{},
		left:    services{},
		plan:    func(n model.ServiceName) assign.Plan { return a.plan(next, n, reap) },
	}

	err := r.run(ctx, slices.SortedFunc(maps.Keys(names), model.ServiceName.Compare))
	a.lost = a.lost || err != nil
	a.sweep = a.sweep || r.refused
	maps.DeleteFunc(a.reread, func(n model.ServiceName, _ *model.Service) bool { return names[n] && r.failed[n] == nil })
	for n, err := range r.failed {
		var refusal *nfnl.Error
		if svc := next.Service(n); errors.As(err, &refusal) && (svc == nil || a.reread[n] != svc) {
			// the kernel may differ from the recorded state
			a.lost = true
			a.reread[n] = svc
		}
	}
	return r, err
}

// plan returns what a snapshot requires for a Service.
func (a *Applier) plan(next *model.Snapshot, n model.ServiceName, reap bool) assign.Plan {
	plan := func(n model.ServiceName) *nftables.ServicePlan {
		return nftables.PlanService(next.Service(n), next.Node, a.except[n])
	}
	return assign.Plan{
		Name:        n,
		ServicePlan: plan(n),
		Reap:        reap,
		WantsFrontend: func(other model.ServiceName, k nftables.Key) bool {
			_, _, wants := plan(other).Frontend(k)
			return wants
		},
	}
}

// sweepAll deletes the elements that belong to no Service.
func (a *Applier) sweepAll() error {
	for _, t := range a.tables {
		t.changes.Add(assign.Sweep(t.state))
		if err := t.commit(nfnl.NewBatch()); err != nil {
			a.lost = true
			return fmt.Errorf("delete elements that belong to no Service: %w", err)
		}
	}
	a.sweep = false
	return nil
}

// cleanFlows deletes the flows that no longer lead anywhere.
func (a *Applier) cleanFlows(next *model.Snapshot) {
	a.flows.Clean(conntrack.ProgrammedState{
		Snapshot:     next,
		Excluded:     a.except,
		Pending:      a.dirty,
		FailedClosed: a.closed,
		HasFrontend: func(k nftables.Key) bool {
			_, ok := a.lookup(k)
			if !ok && slices.Contains(next.Node.Addrs, k.Addr) { // earlier versions had a NodePort at each address
				_, ok = a.lookup(k.WithUnspecifiedAddr())
			}
			return ok
		},
	})
}
