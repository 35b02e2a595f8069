//go:build linux

package kernel

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"time"

	"minato/internal/dataplane/conntrack"
	"minato/internal/dataplane/nftables"
	"minato/internal/dataplane/nftables/assign"
	"minato/internal/model"
	"minato/internal/sys/nfnl"
)

// reapMode says whether a sync deletes the frontends that are no longer in the snapshot.
type reapMode bool

const (
	keepRemoved   reapMode = false
	deleteRemoved reapMode = true
)

// Program adds and updates frontends until every frontend of next works. Frontends that are not in next stay until
// Reap. It processes only the Services that changed since the last call, and those that failed in it.
//
// failed holds the Services that could not be programmed. They keep their previous frontends, and do not affect other
// Services. A non-nil err means that the state of the whole node is unknown; the next call then reads the kernel first.
func (a *Applier) Program(ctx context.Context, next *model.Snapshot) (failed map[model.ServiceName]error, err error) {
	a.mu.Lock()
	defer a.mu.Unlock()

	if next.Node == nil {
		return nil, errors.New("program nftables: the snapshot is of no node")
	}
	// If another minato version wrote the table, leave it in place until the snapshot has all Services to replace it with.
	if a.hasOutdatedTable() && !next.Complete {
		return nil, nil
	}

	if a.pendingConntrackLimits != nil {
		a.flowCleaner.SetLimits(*a.pendingConntrackLimits)
		a.pendingConntrackLimits = nil
	}
	a.flowCleaner.MarkChangedServices(next)

	// If programming fails in a way that suggests our copy of the tables is wrong, reload it from the kernel and retry
	// once.
	stats := syncStats{startedAt: time.Now()}
	for range 2 {
		if a.needsResync {
			if err := a.resyncTables(); err != nil {
				return nil, err
			}
		}
		if a.lastSnapshot == nil {
			a.announceFullSync()
		}

		failed, err = a.programServices(ctx, next, &stats)
		if !a.needsResync || ctx.Err() != nil {
			break
		}
	}
	if err == nil {
		a.closeExposedFrontends(next, failed)
	}

	stats.failed = err != nil || len(failed) > 0
	a.metrics.recordSync(stats, a.tables)
	return failed, err
}

// announceFullSync calls BeforeFullSync. The caller must hold a.mu, which is released meanwhile.
func (a *Applier) announceFullSync() {
	if a.cfg.BeforeFullSync == nil {
		return
	}

	a.mu.Unlock()
	defer a.mu.Lock()
	a.cfg.BeforeFullSync()
}

// programServices is one attempt of Program. It plans and commits the Services that have changed or are dirty.
func (a *Applier) programServices(
	ctx context.Context, next *model.Snapshot, stats *syncStats,
) (serviceErrors, error) {
	// Mark the changed Services as dirty. Without a previous snapshot, that is all of them.
	if a.lastSnapshot == nil {
		stats.isFullSync = true
	}
	changes := model.Diff(a.lastSnapshot, next)
	clusterSourcesChanged := a.needsClusterSources && changes.NodeAddrsChanged()
	for _, change := range changes.Services {
		a.dirtyServices[change.Name] = true
		if change.New != nil && change.New.GuardsAllFrontends && !a.needsClusterSources {
			a.needsClusterSources = true
			clusterSourcesChanged = true
		}
		if !stats.isFullSync {
			triggers := a.metrics.recordServiceChange(change)
			stats.triggers = append(stats.triggers, triggers...)
		}
	}
	a.lastSnapshot = next

	if err := a.programNode(next, clusterSourcesChanged); err != nil {
		a.needsResync = true
		return nil, err
	}

	// Skip deleted Services here. Reap removes their rules later.
	for name := range a.dirtyServices {
		if next.Service(name) == nil {
			delete(a.dirtyServices, name)
			a.awaitingReap[name] = true
		}
	}
	if len(a.dirtyServices) > 0 {
		stats.hadChanges = true
	}

	// Program the dirty Services. Those that fail stay dirty, so that the next call retries them.
	round, err := a.runRound(ctx, next, a.dirtyServices, keepRemoved)
	maps.Copy(a.awaitingReap, round.awaitingReap)
	if err != nil {
		return round.failedServices, err
	}
	a.dirtyServices = round.failedNames()

	if next.Complete {
		err = a.enableServiceCIDRs()
	}
	return round.failedServices, err
}

// enableServiceCIDRs writes the Service CIDRs to each new table, now that it has all Services.
func (a *Applier) enableServiceCIDRs() error {
	for _, t := range a.tables {
		if !t.awaitsInitialSync {
			continue
		}

		t.awaitsInitialSync = false
		if err := t.writeNodeSets(*a.nodePlan, a.cfg.ServiceCIDRs); err != nil {
			a.needsResync = true
			return err
		}
		t.onInstalled()
	}
	return nil
}

// programNode writes the node's own addresses, and those of the cluster, if they have changed. If the node has changed,
// it also marks all Services as dirty.
func (a *Applier) programNode(next *model.Snapshot, clusterSourcesChanged bool) error {
	nodeChanged := a.nodePlan == nil || !a.nodePlan.MatchesNode(next.Node)
	if !nodeChanged && !clusterSourcesChanged {
		return nil
	}
	if next.Node.KubeProxy != nil && !a.cfg.NodePortsOnAllAddrs {
		return errors.New("program nftables: the tables have no rules for NodePorts at all addresses")
	}

	if nodeChanged {
		for svc := range next.Services() {
			a.dirtyServices[svc.Name] = true
		}
	}

	node := nftables.PlanNode(next.Node)
	if a.needsClusterSources {
		node.ClusterSourceCIDRs = next.ClusterSourceCIDRs(next.Node)
	}
	for _, t := range a.tables {
		if err := t.writeNodeSets(node, a.cfg.ServiceCIDRs); err != nil {
			return err
		}
	}
	a.nodePlan = &node
	return nil
}

// Reap deletes all elements that are not in next, and then the stale conntrack flows. It does nothing until a snapshot
// is complete. A Service that could not be programmed keeps its previous frontends.
func (a *Applier) Reap(ctx context.Context, next *model.Snapshot) error {
	a.mu.Lock()
	defer a.mu.Unlock()

	if !next.Complete || a.needsResync || a.hasOutdatedTable() {
		return nil
	}
	defer a.deleteStaleFlows(next)

	// Dirty Services are not programmed yet, so leave their old frontends alone.
	for name := range a.dirtyServices {
		delete(a.awaitingReap, name)
	}

	round, err := a.runRound(ctx, next, a.awaitingReap, deleteRemoved)
	if err == nil {
		a.awaitingReap = round.failedNames()
		errs := slices.Collect(maps.Values(round.failedServices))
		err = errors.Join(errs...)
	}
	if err != nil {
		a.metrics.cleanupFailures.Inc()
		return fmt.Errorf("delete frontends: %w", err)
	}

	// An element looks orphaned until its Service is programmed, so wait until all Services are.
	if a.mayHaveOrphans && len(a.dirtyServices) == 0 {
		return a.deleteOrphanedElements()
	}
	return nil
}

// runRound syncs the named Services to their plans, and records whether a resync or a sweep is needed afterwards. It
// returns the round even if there is an error.
func (a *Applier) runRound(
	ctx context.Context, next *model.Snapshot, names serviceSet, mode reapMode,
) (*syncRound, error) {
	round := &syncRound{
		tables:         a.tables,
		metrics:        &a.metrics,
		batch:          nfnl.NewBatch(),
		failedServices: serviceErrors{},
		awaitingReap:   serviceSet{},
		planService:    func(name model.ServiceName) assign.Plan { return a.planService(next, name, mode) },
	}

	err := round.run(ctx, slices.SortedFunc(maps.Keys(names), model.ServiceName.Compare))
	if err != nil {
		a.needsResync = true
	}
	if round.commitFailed {
		a.mayHaveOrphans = true
	}

	// A Service that was programmed successfully may trigger a resync again when it next fails.
	maps.DeleteFunc(a.resyncedServiceVersions, func(name model.ServiceName, _ *model.Service) bool {
		return names[name] && round.failedServices[name] == nil
	})
	// If the kernel rejected a Service, our copy of the tables may be wrong, so reload it. Do that only once per version
	// of the Service, because a second reload would not help.
	for name, cause := range round.failedServices {
		svc := next.Service(name)
		alreadyResynced := svc != nil && a.resyncedServiceVersions[name] == svc
		if isKernelRejection(cause) && !alreadyResynced {
			a.needsResync = true
			a.resyncedServiceVersions[name] = svc
		}
	}
	return round, err
}

func (a *Applier) planService(next *model.Snapshot, name model.ServiceName, mode reapMode) assign.Plan {
	planFor := func(name model.ServiceName) *nftables.ServicePlan {
		return nftables.PlanService(next.Service(name), next.Node, a.excludedServices[name])
	}

	return assign.Plan{
		Name:                   name,
		ServicePlan:            planFor(name),
		DeleteRemovedFrontends: mode == deleteRemoved,
		WantsFrontend: func(other model.ServiceName, k nftables.Key) bool {
			_, _, wants := planFor(other).Frontend(k)
			return wants
		},
	}
}

func (a *Applier) deleteOrphanedElements() error {
	for _, t := range a.tables {
		t.pendingChanges.Add(assign.SweepOrphans(t.state))
		if err := t.commitPending(nfnl.NewBatch()); err != nil {
			a.needsResync = true
			return fmt.Errorf("delete elements that belong to no Service: %w", err)
		}
	}

	a.mayHaveOrphans = false
	return nil
}

// deleteStaleFlows deletes the conntrack flows whose frontend or endpoint no longer exists.
func (a *Applier) deleteStaleFlows(next *model.Snapshot) {
	hasFrontend := func(k nftables.Key) bool {
		_, ok := a.lookupLocked(k)
		return ok
	}

	var clusterSources []netip.Prefix
	if a.nodePlan != nil {
		clusterSources = slices.Concat(a.nodePlan.InsideCIDRs, a.nodePlan.ClusterSourceCIDRs)
	}

	a.flowCleaner.Clean(conntrack.ProgrammedState{
		ClusterSources: clusterSources,
		Snapshot:       next,
		Excluded:       a.excludedServices,
		Unprogrammed:   a.dirtyServices,
		FailedClosed:   a.failedClosedServices,
		HasFrontend:    hasFrontend,
	})
}
