package drain

import (
	"slices"
	"time"

	"minato/internal/model"
)

// serviceState holds the timers for the backends of one Service.
type serviceState struct {
	drainTimeout  *time.Duration // nil without model.DrainAnnotation
	trackingSince time.Time      // when the Service was first seen with a drain timeout
	// ownFrontends lists the frontends whose connections are all assumed to belong to this Service, even those that lead
	// to a backend which the Service does not list.
	ownFrontends []model.Frontend
	// newFrontends lists the TCP ClusterIP frontends that the Service has just gained. They may still have connections of
	// a deleted Service with the same address. MarkSwept clears the list.
	newFrontends     []model.Frontend
	timeoutChangedAt time.Time
	activeBackends   map[model.BackendKey]*model.Backend // get new connections
	drainingBackends map[model.BackendKey]backendTimer   // no longer get new connections
	downBackends     map[model.BackendKey]backendTimer   // TCP: not serving, or removed from a failing node
	stalledBackends  map[model.BackendKey]backendTimer   // UDP and SCTP: on a node that misses heartbeats
	stallGracePeriod time.Duration
	sweptAt          time.Time // connections that were due before this time have been closed
}

// startDrainTracking runs when a Service is first seen with a drain timeout. Backends that were removed earlier may
// still have connections, and their drain timeout starts now.
//
// Such a connection could also belong to a deleted Service with the same address, and conntrack does not record which.
// startDrainTracking therefore fills ownFrontends and newFrontends, which decide that for each frontend.
func (s *serviceState) startDrainTracking(change model.ServiceChange, atStartup bool, now time.Time) {
	s.trackingSince = now
	s.drainingBackends = map[model.BackendKey]backendTimer{}
	s.activeBackends = map[model.BackendKey]*model.Backend{}
	for backend := range change.New.AllBackends() {
		s.activeBackends[backend.Key()] = backend
	}

	s.ownFrontends = nil
	s.newFrontends = nil
	for _, frontend := range change.New.Frontends {
		existed := change.Old != nil && slices.Contains(change.Old.Frontends, frontend)
		switch {
		case atStartup:
			// After a restart, assume that all connections are this Service's. Otherwise a drain that the previous process
			// started would never finish.
			s.ownFrontends = append(s.ownFrontends, frontend)
		case frontend.Kind.IsExternal():
			// There is no telling which Service owns an old connection to an external address, so use neither list.
		case existed:
			s.ownFrontends = append(s.ownFrontends, frontend)
		case frontend.Protocol == model.TCP:
			// The ClusterIP or port is new to this Service, so existing connections to it belong to an earlier Service.
			s.newFrontends = append(s.newFrontends, frontend)
		}
	}
}

// updateDrainingBackends starts the drain timer of each backend that has become inactive, and stops it for each active
// backend.
func (s *serviceState) updateDrainingBackends(svc *model.Service, node *model.Node, now time.Time) {
	if svc.DrainTimeout == nil {
		s.drainTimeout = nil
		s.activeBackends = nil
		s.drainingBackends = nil
		s.newFrontends = nil
		return
	}
	if s.drainTimeout == nil || *s.drainTimeout != *svc.DrainTimeout {
		s.timeoutChangedAt = now
	}

	// Backends that were active at the last update, and no longer are, start draining now.
	active := svc.ActiveBackends(node)
	for key, backend := range s.activeBackends {
		if active[key] == nil {
			s.drainingBackends[key] = backendTimer{since: now, pod: backend.Pod}
		}
	}
	for key := range active {
		delete(s.drainingBackends, key)
	}

	s.drainTimeout = svc.DrainTimeout
	s.activeBackends = active
}

// updateDownBackends tracks the TCP backends that are not serving. It remembers them even after they leave the Service.
// In a database failover, for example, the old primary may lose its label before its node is confirmed dead.
func (s *serviceState) updateDownBackends(change model.ServiceChange, suspects suspectNodes, now time.Time) {
	// Assume that every old backend that is not serving, or whose node may have failed, has left the Service. The two
	// loops below undo this for the backends that are still listed.
	if change.Old != nil && (len(suspects) > 0 || len(s.downBackends) > 0) {
		for backend := range change.Old.AllBackends() {
			_, isSuspect := suspects[backend.NodeName]
			if isSuspect || isDown(backend) {
				s.markDown(backend, backendTimer{since: now, removed: true})
			}
		}
	}

	for backend := range change.New.AllBackends() {
		if isDown(backend) {
			s.markDown(backend, backendTimer{since: now})
		}
	}

	// Serving backends are not down. This is a separate pass, so that serving wins if an address is listed twice.
	for backend := range change.New.AllBackends() {
		if !isDown(backend) && len(s.downBackends) > 0 {
			delete(s.downBackends, backend.Key())
		}
	}
}

// markDown records that a backend is not serving. It ignores backends that are not TCP or have no node name. A backend
// that is already recorded on the same node keeps its start time.
func (s *serviceState) markDown(backend *model.Backend, timer backendTimer) {
	if backend.Protocol != model.TCP || backend.NodeName == "" {
		return
	}
	if s.downBackends == nil {
		s.downBackends = map[model.BackendKey]backendTimer{}
	}

	timer.pod = backend.Pod
	timer.node = backend.NodeName
	if previous := s.downBackends[backend.Key()]; previous.node == timer.node {
		timer.since = previous.since
	}
	s.downBackends[backend.Key()] = timer
}

// updateStalledBackends tracks the UDP and SCTP backends that new flows avoid because their node misses heartbeats. The
// clients of existing flows would never notice the failure by themselves.
func (s *serviceState) updateStalledBackends(svc *model.Service, node *model.Node, now time.Time) {
	previouslyStalled := s.stalledBackends
	s.stalledBackends = nil
	s.stallGracePeriod = svc.StallGracePeriod()
	if len(svc.DeadNodes) == 0 {
		return
	}

	s.stalledBackends = map[model.BackendKey]backendTimer{}
	isAvoided := svc.DeadNodeFilter(node, svc.AllBackends())
	for backend := range svc.AllBackends() {
		if backend.Protocol == model.TCP || !isAvoided(backend) {
			continue
		}

		timer := backendTimer{since: now, pod: backend.Pod, node: backend.NodeName}
		if previous := previouslyStalled[backend.Key()]; previous.node == timer.node {
			timer.since = previous.since // already stalled, so the timer keeps running
		}
		s.stalledBackends[backend.Key()] = timer
	}
}

// closeTimeForDraining returns when the connections to a draining backend reach the drain timeout. If a change of the
// annotation puts that time in the past, it returns the time of the change.
func (s *serviceState) closeTimeForDraining(timer backendTimer) model.ScheduledClose {
	at := laterOf(timer.since.Add(*s.drainTimeout), s.timeoutChangedAt)
	return model.ScheduledClose{Reason: model.CloseDrainTimeout, At: at, Pod: timer.pod}
}

// closeTimeForUnknownBackends returns when to close the connections to backends that have no timer of their own, such
// as those removed before this process started.
func (s *serviceState) closeTimeForUnknownBackends() model.ScheduledClose {
	return s.closeTimeForDraining(backendTimer{since: s.trackingSince})
}

// isUnknownBackend reports whether a backend is in neither activeBackends nor drainingBackends. It returns false if s
// is nil or has no drain timeout.
func (s *serviceState) isUnknownBackend(key model.BackendKey) bool {
	if s == nil || s.drainTimeout == nil {
		return false
	}
	_, isDraining := s.drainingBackends[key]
	return s.activeBackends[key] == nil && !isDraining
}

// backendTimer records when a backend stopped getting new connections.
type backendTimer struct {
	since     time.Time
	pod, node string
	removed   bool // the backend is no longer in the Service's EndpointSlices
}

// isDown reports whether a backend is not serving. Serving alone is not reliable, because EndpointSlices that mirror an
// Endpoints object set only the Ready condition.
func isDown(b *model.Backend) bool { return !b.Serving || (!b.Ready && !b.Terminating) }
