package drain

import (
	"slices"
	"time"

	"minato/internal/model"
)

// serviceState holds the timers for the backends of one Service.
type serviceState struct {
	drainTimeout  *time.Duration // the drain timeout; nil without the annotation
	trackingSince time.Time      // when startDrainTracking ran; the drain timeout of unknown backends starts here
	// ownFrontends and newFrontends decide who owns a connection to an unknown backend, which is one that is neither
	// active nor draining. At ownFrontends, such a connection belongs to this Service.
	ownFrontends []model.Frontend
	// newFrontends lists the TCP frontends that the Service has just gained. A connection to an unknown backend there
	// belongs to a deleted Service that had the address before. The first sweep clears the list.
	newFrontends     []model.Frontend
	timeoutChangedAt time.Time
	activeBackends   map[model.BackendKey]*model.Backend // backends that get new connections
	drainingBackends map[model.BackendKey]backendTimer   // backends that no longer get new connections
	downBackends     map[model.BackendKey]backendTimer   // TCP: not serving, or removed while the node was suspect
	stalledBackends  map[model.BackendKey]backendTimer   // UDP and SCTP: avoided because the node misses heartbeats
	stallGracePeriod time.Duration
	sweptAt          time.Time // connections that were due before this time have been closed
}

// startDrainTracking runs when a Service is first seen with a drain timeout. It starts the timer for unknown backends, which
// were removed before the annotation was added or before this process started.
//
// It also decides at which frontends the connections to unknown backends belong to this Service. Conntrack does not
// record that, and an address may still have connections from its previous Service.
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
			// Claim every frontend, because there is no other way to finish a drain that was in progress before the restart.
			s.ownFrontends = append(s.ownFrontends, frontend)
		case frontend.Kind.IsExternal():
			// At an external address, the owner of such connections cannot be determined.
		case existed:
			s.ownFrontends = append(s.ownFrontends, frontend)
		case frontend.Protocol == model.TCP:
			// The Service has only just got this address, so such connections are older than the Service.
			s.newFrontends = append(s.newFrontends, frontend)
		}
	}
}

// updateDrainingBackends starts the drain timer of each backend that has become inactive, and stops it for each active backend.
func (s *serviceState) updateDrainingBackends(svc *model.Service, node *model.Node, now time.Time) {
	// Without the annotation, nothing is drained.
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

// updateDownBackends updates s.down, the TCP backends that are not serving. Removed backends stay in s.down too, because a
// database operator may move its label to another pod before the node is confirmed dead.
func (s *serviceState) updateDownBackends(change model.ServiceChange, suspects suspectNodes, now time.Time) {
	// First mark as removed every old backend that was down or on a suspect node. The loops below correct this for the
	// backends that still exist.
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

// markDown stores timer for a TCP backend whose node is known. If the backend was already down on the same node, the
// timer keeps its original start time.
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

// updateStalledBackends tracks the UDP and SCTP backends that new flows avoid because their node misses heartbeats. The clients
// of existing flows would never notice the failure by themselves.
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

// closeTimeForDraining returns when the connections to a draining backend reach the drain timeout. That is never before
// the timeout was last changed.
func (s *serviceState) closeTimeForDraining(timer backendTimer) model.ScheduledClose {
	at := laterOf(timer.since.Add(*s.drainTimeout), s.timeoutChangedAt)
	return model.ScheduledClose{Reason: model.CloseDrainTimeout, At: at, Pod: timer.pod}
}

// closeTimeForUnknownBackends returns when the connections to unknown backends reach the drain timeout.
func (s *serviceState) closeTimeForUnknownBackends() model.ScheduledClose {
	return s.closeTimeForDraining(backendTimer{since: s.trackingSince})
}

// isUnknownBackend reports whether the Service has a drain timeout, and the backend is neither active nor draining. s
// may be nil.
func (s *serviceState) isUnknownBackend(key model.BackendKey) bool {
	if s == nil || s.drainTimeout == nil {
		return false
	}
	_, isDraining := s.drainingBackends[key]
	return s.activeBackends[key] == nil && !isDraining
}

// backendTimer records since when a backend has been draining, down or stalled.
type backendTimer struct {
	since     time.Time
	pod, node string
	removed   bool // the backend is no longer in the Service's EndpointSlices
}

// isDown reports whether a backend is not serving. It also checks Ready, because slices that mirror Endpoints set only
// that condition.
func isDown(b *model.Backend) bool { return !b.Serving || (!b.Ready && !b.Terminating) }
