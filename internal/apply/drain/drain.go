// Package drain decides when to close an open connection: after the drain timeout of its Service, when the node of its
// backend has failed, or when its TCPRoute is gone. It does no I/O and reads no clock. Package drainer carries out its
// decisions.
package drain

import (
	"cmp"
	"maps"
	"net/netip"
	"slices"
	"time"

	"minato/internal/model"
)

// Timers decides when to close open connections, both in the kernel and in the HTTP proxy. There are four rules:
//
//   - With model.DrainAnnotation, connections are closed once their backend has been inactive for that long.
//   - TCP connections are closed if their backend is not serving and its node is confirmed dead, which means that both
//     the heartbeats and the Kubernetes API report the node as failed.
//   - UDP and SCTP flows are closed if their backend's node has missed heartbeats for model.StallGracePeriod, and
//     another backend is ready.
//   - The connections of a TCPRoute are closed routeGracePeriod after their port has lost its last route.
//
// Each timer starts when Timers first sees its cause, so restarting the process never shortens one. The caller provides
// the current time. Timers is not safe for concurrent use.
type Timers struct {
	keepDeadNodeConns bool
	snapshot          *model.Snapshot // from the last Update
	suspectNodes      suspectNodes
	// services holds only the Services with a drain timeout, or with a backend that a node failure may affect.
	services map[model.ServiceName]*serviceState
	// routeServices holds the Services that forward to other Services, for a TCPRoute or UDPRoute.
	routeServices map[model.ServiceName]bool
	removedRoutes removedRoutes
	nextClose     model.ScheduledClose // the next timer to expire, or an earlier one that was since stopped
}

// NewTimers returns Timers that track no Services yet. With keepDeadNodeConns, a node failure never closes connections;
// only drain timeouts do.
func NewTimers(keepDeadNodeConns bool) *Timers {
	return &Timers{
		keepDeadNodeConns: keepDeadNodeConns,
		snapshot:          model.EmptySnapshot(),
		suspectNodes:      suspectNodes{},
		services:          map[model.ServiceName]*serviceState{},
		routeServices:     map[model.ServiceName]bool{},
		removedRoutes:     removedRoutes{},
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

	t.removedRoutes.update(changes.Services, now)
	t.scheduleRemovedRoutes()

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

// scheduleService deletes the Service's finished timers, and includes the remaining ones in t.nextClose. It forgets a
// Service that has neither timers nor a drain timeout.
func (t *Timers) scheduleService(name model.ServiceName, state *serviceState) {
	// Forget the draining backends whose connections are already closed.
	maps.DeleteFunc(state.drainingBackends, func(_ model.BackendKey, timer backendTimer) bool {
		return state.closeTimeForDraining(timer).IsDue(state.sweptAt)
	})
	// Forget a backend that has left the Service, once its node has recovered or its connections are closed.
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
	t.scheduleRemovedRoutes()
}

func (t *Timers) scheduleRemovedRoutes() {
	for _, route := range t.removedRoutes {
		t.nextClose = t.nextClose.Earlier(route.scheduledClose())
	}
}

// closeTimeForDeadNode returns when to close the TCP connections to a backend that is not serving. It returns the zero
// value unless both heartbeats and the Kubernetes API report the backend's node as failed.
func (t *Timers) closeTimeForDeadNode(timer backendTimer) model.ScheduledClose {
	confirmedAt, ok := t.suspectNodes[timer.node].confirmedDeadAt()
	if !ok {
		return model.ScheduledClose{}
	}
	return model.ScheduledClose{Reason: model.CloseDeadNode, At: laterOf(confirmedAt, timer.since), Pod: timer.pod}
}

// closeTimeForStalled returns when to close the UDP and SCTP flows to a backend whose node misses heartbeats. It
// returns the zero value if the heartbeats arrive.
func (t *Timers) closeTimeForStalled(state *serviceState, timer backendTimer) model.ScheduledClose {
	deadSince := t.suspectNodes[timer.node].heartbeatLostAt
	if deadSince.IsZero() {
		return model.ScheduledClose{}
	}

	at := laterOf(deadSince.Add(state.stallGracePeriod), timer.since)
	if state.stallGracePeriod < model.StallGracePeriod { // a shorter drain timeout applies instead
		at = laterOf(at, state.timeoutChangedAt)
	}
	return model.ScheduledClose{Reason: model.CloseDeadNode, At: at, Pod: timer.pod}
}

// earliestPendingClose returns the next time at which connections of the Service must be closed. It ignores the times
// that MarkSwept has marked as done.
func (t *Timers) earliestPendingClose(state *serviceState) model.ScheduledClose {
	var earliest model.ScheduledClose
	consider := func(scheduled model.ScheduledClose) {
		if !scheduled.IsDue(state.sweptAt) {
			earliest = earliest.Earlier(scheduled)
		}
	}

	// The drain timeout also applies to backends that were removed before this process began to track the Service.
	if state.drainTimeout != nil {
		consider(state.closeTimeForUnknownBackends())
	}
	if len(state.newFrontends) > 0 {
		// A deleted Service may have left connections at this Service's new ClusterIP. Make the Service due at once, so that
		// the caller lists its connections and finds those with PredatesService.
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

// NextDeadline returns when the caller should next call DueServices. It is zero if no timer is running.
func (t *Timers) NextDeadline() time.Time { return t.nextClose.At }

// DueServices returns the Services that may have connections to close. It skips a Service if held reports that its
// programming has failed, because its clients would reconnect to the same backends.
//
// admit gets the namespace of each Service with an expired timer. If it returns false, that Service is skipped too.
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

	// The Service of a TCPRoute or UDPRoute forwards to other Services. If one of those has connections to close, the
	// route's Service may have some too.
	isShareDue := func(share model.ServiceShare) bool { return due[share.Service] != nil }
	for name := range t.routeServices {
		svc := t.snapshot.Service(name)
		for _, shares := range svc.Shares {
			if !held(name) && slices.ContainsFunc(shares, isShareDue) {
				due[name] = svc
			}
		}
	}

	for _, route := range t.removedRoutes {
		name := route.service
		if route.scheduledClose().IsDue(now) && !held(name) && admit(name.Namespace) {
			due[name] = route.withFrontend(cmp.Or(due[name], t.snapshot.Service(name)))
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
			// The caller has now seen all connections that a deleted Service left at the new frontends. From here on, a
			// connection to an unknown backend may be this Service's own, because drained backends are forgotten.
			state.newFrontends = nil
		}
	}

	maps.DeleteFunc(t.removedRoutes, func(_ netip.AddrPort, route removedRoute) bool {
		swept := services[route.service]
		return swept != nil && slices.Contains(swept.Frontends, route.frontend) && route.scheduledClose().IsDue(cutoff)
	})
	t.scheduleAll()
}

// ScheduledClose returns when and why a connection will be closed if nothing changes.
func (t *Timers) ScheduledClose(conn model.Connection) model.ScheduledClose {
	scheduled := t.closeTimeForKnownBackend(conn.Service, conn.BackendKey)

	// The drain timeout also applies to a backend that the Service no longer lists, but only if the connection is this
	// Service's own. It could also belong to a deleted Service that had the same address.
	state := t.services[conn.Service]
	if state.isUnknownBackend(conn.BackendKey) && !conn.PredatesService {
		viaHTTPProxy := conn.ServiceFrontend == model.Frontend{}
		if viaHTTPProxy || slices.Contains(state.ownFrontends, conn.ServiceFrontend) {
			scheduled = scheduled.Earlier(state.closeTimeForUnknownBackends())
		}
	}

	// The Service of a TCPRoute or UDPRoute also follows the timers of the Services that it forwards to.
	if t.routeServices[conn.Service] {
		scheduled = scheduled.Earlier(t.closeTimeForRoute(conn))
	}
	return scheduled.Earlier(t.removedRoutes.closeTime(conn, t.snapshot.Service(conn.Service)))
}

// PredatesService reports whether a connection is certainly older than the Service that now has its ClusterIP. That is
// so if the ClusterIP is new to the Service, and the connection leads to a backend that the Service never had. It
// always returns false after MarkSwept has covered the Service, because old backends are then forgotten.
func (t *Timers) PredatesService(conn model.Connection) bool {
	state := t.services[conn.Service]
	if !state.isUnknownBackend(conn.BackendKey) || t.routeServices[conn.Service] {
		return false
	}
	return slices.Contains(state.newFrontends, conn.ServiceFrontend)
}

// closeTimeForKnownBackend returns when the first of a backend's timers expires, or the zero value if the backend has
// no timer.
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

// closeTimeForRoute returns when to close a connection of a TCPRoute or UDPRoute. Several of the route's Services may
// have the connection's backend, and conntrack does not record which Service was chosen. The connection therefore stays
// open until all of those Services would close it.
func (t *Timers) closeTimeForRoute(conn model.Connection) model.ScheduledClose {
	// Find the latest close time among the route's Services.
	var latest model.ScheduledClose
	var sharesWithoutClose []model.ServiceShare
	for _, share := range t.snapshot.Service(conn.Service).Shares[conn.ServiceFrontend.PortName] {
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
		return latest
	}

	// Keep the connection open if another of the route's Services has this backend and no timer for it.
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
