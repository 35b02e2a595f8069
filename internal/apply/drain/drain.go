// Package drain decides when to close an open connection: after the drain timeout of its Service, or when the node of
// its backend has failed. It does no I/O and reads no clock. Package drainer carries out its decisions.
package drain

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"minato/internal/model"
)

// Timers decides when to close open connections, both in the kernel and in the HTTP proxy. There are three rules:
//
//   - With model.DrainAnnotation, connections are closed once their backend has been inactive for that long.
//   - TCP connections are closed if their backend is not serving and its node is confirmed dead, which means that both
//     the heartbeats and the Kubernetes API report the node as failed.
//   - UDP and SCTP flows are closed if their backend's node has missed heartbeats for model.StallGracePeriod, and
//     another backend is ready.
//
// Each timer starts when Timers first sees its cause, so restarting the process never shortens one. The caller provides
// the current time. Timers is not safe for concurrent use.
type Timers struct {
	keepDeadNodeConns bool
	snapshot          *model.Snapshot // from the last Update
	suspectNodes      suspectNodes
	// services holds only the Services that have a drain timeout, or a backend that is down or stalled.
	services map[model.ServiceName]*serviceState
	// routeServices holds the Services that forward to other Services, for a TCPRoute or UDPRoute.
	routeServices map[model.ServiceName]bool
	nextClose     model.ScheduledClose // may be too early, but is never later than the first pending close
}

// NewTimers returns Timers that track no Services yet. keepDeadNodeConns disables both rules for dead nodes.
func NewTimers(keepDeadNodeConns bool) *Timers {
	return &Timers{
		keepDeadNodeConns: keepDeadNodeConns,
		snapshot:          model.EmptySnapshot(),
		suspectNodes:      suspectNodes{},
		services:          map[model.ServiceName]*serviceState{},
		routeServices:     map[model.ServiceName]bool{},
	}
}

// Snapshot returns the snapshot that was last passed to Update.
func (t *Timers) Snapshot() *model.Snapshot { return t.snapshot }

// Update starts and stops timers according to next, which must be a complete snapshot.
func (t *Timers) Update(next *model.Snapshot, now time.Time) {
	changes := model.Diff(t.snapshot, next)
	suspectsChanged := t.suspectNodes.update(t.snapshot, next, changes.NodeChanges, now)
	for _, change := range changes.Services {
		t.updateService(change, next.Node, now)
	}

	if suspectsChanged {
		t.scheduleAll()
	}
	t.snapshot = next
}

// updateService starts and stops the timers of one Service that was created, changed or deleted.
func (t *Timers) updateService(change model.ServiceChange, node *model.Node, now time.Time) {
	svc := change.New
	delete(t.routeServices, change.Name)
	if svc == nil {
		delete(t.services, change.Name)
		return
	}
	if len(svc.Shares) > 0 {
		t.routeServices[change.Name] = true
	}

	// Start tracking the backends when the Service is first seen with a drain timeout.
	state := cmp.Or(t.services[change.Name], new(serviceState))
	if state.drainTimeout == nil && svc.DrainTimeout != nil {
		atStartup := t.snapshot.Revision == 0 // the previous snapshot is still the empty one
		state.startDrainTracking(change, atStartup, now)
	}

	state.updateDrainingBackends(svc, node, now)
	if !t.keepDeadNodeConns {
		state.updateDownBackends(change, t.suspectNodes, now)
		state.updateStalledBackends(svc, node, now)
	}
	t.scheduleService(change.Name, state)
}

// scheduleService drops the Service's obsolete timers, and updates nextClose if one of the remaining timers
// expires earlier. It stops tracking a Service that has no drain timeout and no timers.
func (t *Timers) scheduleService(name model.ServiceName, state *serviceState) {
	// Forget the draining backends whose connections a sweep has already closed.
	maps.DeleteFunc(state.drainingBackends, func(_ model.BackendKey, timer backendTimer) bool {
		return state.closeTimeForDraining(timer).IsDue(state.sweptAt)
	})
	// Forget a removed backend once its node is no longer suspected of failure, or a sweep has closed its connections.
	maps.DeleteFunc(state.downBackends, func(_ model.BackendKey, timer backendTimer) bool {
		_, isSuspect := t.suspectNodes[timer.node]
		return timer.removed && (!isSuspect || t.closeTimeForDeadNode(timer).IsDue(state.sweptAt))
	})

	if state.drainTimeout == nil && len(state.downBackends) == 0 && len(state.stalledBackends) == 0 {
		delete(t.services, name)
		return
	}

	t.services[name] = state
	t.nextClose = t.nextClose.Earlier(t.earliestPendingClose(state))
}

// scheduleAll recomputes nextClose from the timers of all Services.
func (t *Timers) scheduleAll() {
	t.nextClose = model.ScheduledClose{}
	for name, state := range t.services {
		t.scheduleService(name, state)
	}
}

// closeTimeForDeadNode returns when to close the connections to a backend that is down. It returns the zero value unless
// the backend's node is confirmed dead, or will be if nothing changes.
func (t *Timers) closeTimeForDeadNode(timer backendTimer) model.ScheduledClose {
	confirmedAt, ok := t.suspectNodes[timer.node].confirmedDeadAt()
	if !ok {
		return model.ScheduledClose{}
	}
	return model.ScheduledClose{Reason: model.CloseDeadNode, At: laterOf(confirmedAt, timer.since), Pod: timer.pod}
}

// closeTimeForStalled returns when to close the flows to a stalled backend. It returns the zero value unless the backend's
// node misses heartbeats.
func (t *Timers) closeTimeForStalled(state *serviceState, timer backendTimer) model.ScheduledClose {
	deadSince := t.suspectNodes[timer.node].heartbeatLostAt
	if deadSince.IsZero() {
		return model.ScheduledClose{}
	}

	at := laterOf(deadSince.Add(state.stallGracePeriod), timer.since)
	if state.stallGracePeriod < model.StallGracePeriod { // the drain timeout has shortened the grace period
		at = laterOf(at, state.timeoutChangedAt)
	}
	return model.ScheduledClose{Reason: model.CloseDeadNode, At: at, Pod: timer.pod}
}

// earliestPendingClose returns the Service's earliest scheduled close that no sweep has handled yet.
func (t *Timers) earliestPendingClose(state *serviceState) model.ScheduledClose {
	var earliest model.ScheduledClose
	consider := func(scheduled model.ScheduledClose) {
		if !scheduled.IsDue(state.sweptAt) {
			earliest = earliest.Earlier(scheduled)
		}
	}

	// With a drain timeout, connections to backends that are neither active nor draining expire too.
	if state.drainTimeout != nil {
		consider(state.closeTimeForUnknownBackends())
	}
	if len(state.newFrontends) > 0 {
		// The Service has new addresses. Sweep at once, only to find the connections that a deleted Service left there.
		consider(model.ScheduledClose{Reason: model.CloseDrainTimeout, At: state.trackingSince})
	}

	for _, timer := range state.stalledBackends {
		consider(t.closeTimeForStalled(state, timer))
	}
	for _, timer := range state.drainingBackends {
		consider(state.closeTimeForDraining(timer))
	}
	for _, timer := range state.downBackends {
		consider(t.closeTimeForDeadNode(timer))
	}
	return earliest
}

// NextDeadline returns the time after which DueServices may return Services. It is zero if no timer is running.
func (t *Timers) NextDeadline() time.Time { return t.nextClose.At }

// DueServices returns the Services that may have connections to close. It skips the Services for which held returns
// true. Those are not programmed yet, so their clients would reconnect to the same backends.
//
// admit is called with the namespace of each Service whose own timer has expired, and can postpone the Service by
// returning false.
func (t *Timers) DueServices(
	now time.Time, held func(model.ServiceName) bool, admit func(namespace string) bool,
) map[model.ServiceName]*model.Service {
	due := map[model.ServiceName]*model.Service{}
	for name, state := range t.services {
		expired := t.earliestPendingClose(state).IsDue(now)
		if expired && !held(name) && admit(name.Namespace) {
			due[name] = t.snapshot.Service(name)
		}
	}

	// The Service of a TCPRoute or UDPRoute forwards to other Services (its shares). It is due whenever one of those is,
	// without a call to admit.
	isShareDue := func(share model.ServiceShare) bool { return due[share.Service] != nil }
	for name := range t.routeServices {
		svc := t.snapshot.Service(name)
		for _, shares := range svc.Shares {
			if !held(name) && slices.ContainsFunc(shares, isShareDue) {
				due[name] = svc
			}
		}
	}
	return due
}

// MarkSwept records that all connections of the given Services that were due before cutoff have been closed.
func (t *Timers) MarkSwept(services map[model.ServiceName]*model.Service, cutoff time.Time) {
	for name := range services {
		state := t.services[name]
		if state == nil {
			continue
		}

		state.sweptAt = laterOf(state.sweptAt, cutoff)
		if state.trackingSince.Before(cutoff) {
			// This sweep has found the connections that are older than the Service. Later sweeps cannot recognize them, because
			// an unknown backend may then be one that was drained and forgotten.
			state.newFrontends = nil
		}
	}
	t.scheduleAll()
}

// ScheduledClose returns when and why a connection will be closed if nothing changes.
func (t *Timers) ScheduledClose(conn model.Connection) model.ScheduledClose {
	scheduled := t.closeTimeForKnownBackend(conn.Service, conn.BackendKey)

	// A backend that is neither active nor draining is no longer part of the Service. Its connections get the drain
	// timeout too, unless they may belong to a deleted Service with the same address.
	state := t.services[conn.Service]
	if state.isUnknownBackend(conn.BackendKey) && !conn.Inherited {
		viaHTTPProxy := conn.Via == model.Frontend{}
		if viaHTTPProxy || slices.Contains(state.ownFrontends, conn.Via) {
			scheduled = scheduled.Earlier(state.closeTimeForUnknownBackends())
		}
	}

	// The Service of a TCPRoute or UDPRoute also follows the timers of the Services that it forwards to.
	if t.routeServices[conn.Service] {
		scheduled = scheduled.Earlier(t.closeTimeForRoute(conn))
	}
	return scheduled
}

// PredatesService reports whether a connection is certainly older than the Service that now has its ClusterIP. That is
// the case if Timers has seen the Service get the address and has seen all its backends since, but the connection leads
// to none of them. This proof needs no clock, but it works only until the Service's first sweep.
func (t *Timers) PredatesService(conn model.Connection) bool {
	state := t.services[conn.Service]
	if !state.isUnknownBackend(conn.BackendKey) || t.routeServices[conn.Service] {
		return false
	}
	return slices.Contains(state.newFrontends, conn.Via)
}

// closeTimeForKnownBackend returns the earliest scheduled close for a backend that is down, draining or stalled. It returns
// the zero value for any other backend.
func (t *Timers) closeTimeForKnownBackend(service model.ServiceName, key model.BackendKey) model.ScheduledClose {
	state := t.services[service]
	if state == nil {
		return model.ScheduledClose{}
	}

	scheduled := t.closeTimeForDeadNode(state.downBackends[key])
	if timer, ok := state.drainingBackends[key]; ok {
		scheduled = scheduled.Earlier(state.closeTimeForDraining(timer))
	}
	return scheduled.Earlier(t.closeTimeForStalled(state, state.stalledBackends[key]))
}

// closeTimeForRoute returns the scheduled close for a connection of a TCPRoute or UDPRoute, based on the Services that
// the route refers to. Conntrack does not record which of them the connection went through, so it stays open as long as
// any of them keeps the backend.
func (t *Timers) closeTimeForRoute(conn model.Connection) model.ScheduledClose {
	// Find the latest close among the route's Services, and collect those that schedule none.
	var latest model.ScheduledClose
	var sharesWithoutClose []model.ServiceShare
	for _, share := range t.snapshot.Service(conn.Service).Shares[conn.Via.PortName] {
		if share.Target == nil {
			continue
		}

		scheduled := t.closeTimeForKnownBackend(share.Service, conn.BackendKey)
		switch {
		case scheduled.Reason == "":
			sharesWithoutClose = append(sharesWithoutClose, share)
		case scheduled.At.After(latest.At):
			latest = scheduled
		}
	}
	if latest.Reason == "" {
		return latest // no Service schedules a close
	}

	// A Service without a scheduled close keeps the connection open, but only if it has this backend.
	for _, share := range sharesWithoutClose {
		for backend := range share.Target.Backends(share.PortName, conn.Protocol) {
			if backend.Addr == conn.Backend {
				return model.ScheduledClose{}
			}
		}
	}
	return latest
}

// DrainingCount returns the number of backends whose drain timeout is running.
func (t *Timers) DrainingCount() int {
	var count int
	for _, state := range t.services {
		count += len(state.drainingBackends)
	}
	return count
}
