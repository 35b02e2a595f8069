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
	if a.hasOutdatedTable() && !next.Complete {
		return nil, nil
	}
	if a.pendingLimits != nil {
		a.flows.SetLimits(*a.pendingLimits)
		a.pendingLimits = nil
	}

	a.flows.MarkChangedServices(next)
	stats := programStats{startedAt: time.Now()}
	for range 2 { // the second attempt follows after the kernel was read again
		if a.needsResync {
			if err := a.resyncTables(); err != nil {
				return nil, err
			}
		}
		failed, err = a.programServices(ctx, next, &stats)
		if !a.needsResync || ctx.Err() != nil {
			break
		}
	}

	if err == nil {
		a.closeExposedFrontends(next, failed)
	}

	a.metrics.recordProgram(stats, a.tables, err != nil || len(failed) > 0)
	return failed, err
}

// programServices plans and commits the Services that differ from those in the kernel.
func (a *Applier) programServices(ctx context.Context, next *model.Snapshot, stats *programStats) (serviceErrors, error) {
	stats.isFullSync = stats.isFullSync || a.lastSnapshot == nil
	for _, c := range model.Diff(a.lastSnapshot, next).Services {
		a.dirty[c.Name] = true
		if !stats.isFullSync {
			stats.triggers = append(stats.triggers, a.metrics.recordServiceChange(c)...)
		}
	}

	a.lastSnapshot = next
	if err := a.programNode(next); err != nil {
		a.needsResync = true
		return nil, err
	}

	for n := range a.dirty {
		if next.Service(n) == nil {
			delete(a.dirty, n)
			a.awaitingReap[n] = true
		}
	}

	stats.hadChanges = stats.hadChanges || len(a.dirty) > 0
	r, err := a.runRound(ctx, next, a.dirty, false)
	maps.Copy(a.awaitingReap, r.needsReap)
	if err != nil {
		return r.failed, err
	}

	a.dirty = r.failedNames()
	if next.Complete {
		err = a.enableServiceCIDRs()
	}
	return r.failed, err
}

// enableServiceCIDRs writes the service ranges of new tables, now that these have all Services.
func (a *Applier) enableServiceCIDRs() error {
	for _, t := range a.tables {
		if !t.awaitingServices {
			continue
		}
		t.awaitingServices = false
		if err := t.writeNodeSets(*a.node, a.cfg.ServiceCIDRs); err != nil {
			a.needsResync = true
			return err
		}
		t.onInstalled()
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
		if err := t.writeNodeSets(node, a.cfg.ServiceCIDRs); err != nil {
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

	if !next.Complete || a.needsResync || a.hasOutdatedTable() {
		return nil
	}
	defer a.deleteStaleFlows(next)

	for n := range a.dirty {
		delete(a.awaitingReap, n)
	}

	r, err := a.runRound(ctx, next, a.awaitingReap, true)
	if err == nil {
		a.awaitingReap, err = r.failedNames(), errors.Join(slices.Collect(maps.Values(r.failed))...)
	}
	if err != nil {
		a.metrics.cleanupFailures.Inc()
		return fmt.Errorf("delete frontends: %w", err)
	}
	if a.needsSweep && len(a.dirty) == 0 {
		return a.sweepTables()
	}
	return nil
}

// runRound brings some Services to their plans, and records what has to happen in the next round.
func (a *Applier) runRound(ctx context.Context, next *model.Snapshot, names serviceSet, reap bool) (*syncRound, error) {
	r := &syncRound{
		tables:      a.tables,
		metrics:     &a.metrics,
		batch:       nfnl.NewBatch(),
		failed:      serviceErrors{},
		needsReap:   serviceSet{},
		planService: func(n model.ServiceName) assign.Plan { return a.planService(next, n, reap) },
	}

	err := r.run(ctx, slices.SortedFunc(maps.Keys(names), model.ServiceName.Compare))
	a.needsResync = a.needsResync || err != nil
	a.needsSweep = a.needsSweep || r.commitFailed
	maps.DeleteFunc(a.resyncedFor, func(n model.ServiceName, _ *model.Service) bool { return names[n] && r.failed[n] == nil })
	for n, err := range r.failed {
		var refusal *nfnl.Error
		if svc := next.Service(n); errors.As(err, &refusal) && (svc == nil || a.resyncedFor[n] != svc) {
			// the kernel may differ from the recorded state
			a.needsResync = true
			a.resyncedFor[n] = svc
		}
	}
	return r, err
}

// planService returns what a snapshot requires for a Service.
func (a *Applier) planService(next *model.Snapshot, n model.ServiceName, reap bool) assign.Plan {
	plan := func(n model.ServiceName) *nftables.ServicePlan {
		return nftables.PlanService(next.Service(n), next.Node, a.excluded[n])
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

// sweepTables deletes the elements that belong to no Service.
func (a *Applier) sweepTables() error {
	for _, t := range a.tables {
		t.pending.Add(assign.Sweep(t.state))
		if err := t.commitPending(nfnl.NewBatch()); err != nil {
			a.needsResync = true
			return fmt.Errorf("delete elements that belong to no Service: %w", err)
		}
	}
	a.needsSweep = false
	return nil
}

// deleteStaleFlows deletes the flows that no longer lead anywhere.
func (a *Applier) deleteStaleFlows(next *model.Snapshot) {
	a.flows.Clean(conntrack.ProgrammedState{
		Snapshot:     next,
		Excluded:     a.excluded,
		Pending:      a.dirty,
		FailedClosed: a.failedClosed,
		HasFrontend: func(k nftables.Key) bool {
			_, ok := a.lookupLocked(k)
			if !ok && slices.Contains(next.Node.Addrs, k.Addr) { // earlier versions had a NodePort at each address
				_, ok = a.lookupLocked(k.WithUnspecifiedAddr())
			}
			return ok
		},
	})
}
