package drain

import (
	"slices"
	"time"

	"minato/internal/model"
)

// serviceState holds the timers for the backends of one Service.
type serviceState struct {
	timeout       *time.Duration // the drain timeout; nil without the annotation
	trackingSince time.Time      // when startTracking ran; the drain timeout of unknown backends starts here
	// ownFrontends lists the frontends at which connections to unknown backends count as this Service's own.
	ownFrontends []model.Frontend
	// newFrontends lists the frontends at which connections to unknown backends belong to a deleted Service. It is cleared
	// by the first sweep.
	newFrontends     []model.Frontend
	timeoutChangedAt time.Time
	active           map[model.BackendKey]*model.Backend // backends that get new connections
	draining         map[model.BackendKey]backendTimer   // backends that no longer get new connections
	down             map[model.BackendKey]backendTimer   // TCP: not serving, or removed while the node was suspect
	stalled          map[model.BackendKey]backendTimer   // UDP and SCTP: avoided because the node misses heartbeats
	stallGracePeriod time.Duration
	sweptAt          time.Time // connections that were due before this time have been closed
}

// startTracking runs when a Service is first seen with a drain timeout. It starts the timer for unknown backends, which
// were removed before the annotation was added or before this process started.
//
// Conntrack does not record which Service a removed backend belonged to, and an address may still have connections from
// its previous Service. So external addresses and new frontends count as the Service's own only at startup, when there
// is no other way to finish a drain that is in progress.
func (s *serviceState) startTracking(change model.ServiceChange, atStartup bool, now time.Time) {
	s.trackingSince = now
	s.draining = map[model.BackendKey]backendTimer{}
	s.active = map[model.BackendKey]*model.Backend{}
	for backend := range change.New.AllBackends() {
		s.active[backend.Key()] = backend
	}

	s.ownFrontends = nil
	s.newFrontends = nil
	for _, frontend := range change.New.Frontends {
		existed := change.Old != nil && slices.Contains(change.Old.Frontends, frontend)
		switch {
		case atStartup:
			s.ownFrontends = append(s.ownFrontends, frontend)
		case frontend.Kind.IsExternal():
			// The owner of such connections cannot be determined.
		case existed:
			s.ownFrontends = append(s.ownFrontends, frontend)
		case frontend.Protocol == model.TCP:
			s.newFrontends = append(s.newFrontends, frontend)
		}
	}
}

// updateDraining starts the drain timer of each backend that has become inactive, and stops it for each active backend.
func (s *serviceState) updateDraining(svc *model.Service, node *model.Node, now time.Time) {
	if svc.DrainTimeout == nil {
		s.timeout = nil
		s.active = nil
		s.draining = nil
		s.newFrontends = nil
		return
	}
	if s.timeout == nil || *s.timeout != *svc.DrainTimeout {
		s.timeoutChangedAt = now
	}

	active := svc.ActiveBackends(node)
	for key, backend := range s.active {
		if active[key] == nil {
			s.draining[key] = backendTimer{since: now, pod: backend.Pod}
		}
	}
	for key := range active {
		delete(s.draining, key)
	}

	s.timeout = svc.DrainTimeout
	s.active = active
}

// updateDown tracks the TCP backends that are not serving. It also remembers removed backends, because a database
// operator may move its label to another pod before the node is confirmed dead.
func (s *serviceState) updateDown(change model.ServiceChange, suspects suspectNodes, now time.Time) {
	// Assume that the old backends were removed. The loops below correct this for those that still exist.
	if change.Old != nil && len(suspects)+len(s.down) > 0 {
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

	// This is a separate pass, so that a serving backend wins if its address is listed twice.
	for backend := range change.New.AllBackends() {
		if !isDown(backend) && len(s.down) > 0 {
			delete(s.down, backend.Key())
		}
	}
}

// markDown stores timer for a TCP backend whose node is known. If the backend was already down on the same node, the
// timer keeps its original start time.
func (s *serviceState) markDown(backend *model.Backend, timer backendTimer) {
	if backend.Protocol != model.TCP || backend.NodeName == "" {
		return
	}
	if s.down == nil {
		s.down = map[model.BackendKey]backendTimer{}
	}

	timer.pod = backend.Pod
	timer.node = backend.NodeName
	if previous := s.down[backend.Key()]; previous.node == timer.node {
		timer.since = previous.since
	}
	s.down[backend.Key()] = timer
}

// updateStalled tracks the UDP and SCTP backends that new flows avoid because their node misses heartbeats. The clients
// of existing flows would never notice the failure by themselves.
func (s *serviceState) updateStalled(svc *model.Service, node *model.Node, now time.Time) {
	previouslyStalled := s.stalled
	s.stalled = nil
	s.stallGracePeriod = svc.StallGracePeriod()
	if len(svc.DeadNodes) == 0 {
		return
	}

	s.stalled = map[model.BackendKey]backendTimer{}
	isAvoided := svc.DeadNodeFilter(node, svc.AllBackends())
	for backend := range svc.AllBackends() {
		if backend.Protocol == model.TCP || !isAvoided(backend) {
			continue
		}

		timer := backendTimer{since: now, pod: backend.Pod, node: backend.NodeName}
		if previous := previouslyStalled[backend.Key()]; previous.node == timer.node {
			timer.since = previous.since
		}
		s.stalled[backend.Key()] = timer
	}
}

// drainTimeoutClose returns when the connections to a draining backend reach the drain timeout. That is never before
// the timeout was last changed.
func (s *serviceState) drainTimeoutClose(timer backendTimer) model.ScheduledClose {
	at := laterOf(timer.since.Add(*s.timeout), s.timeoutChangedAt)
	return model.ScheduledClose{Reason: model.CloseDrainTimeout, At: at, Pod: timer.pod}
}

// unknownBackendClose returns when the connections to unknown backends reach the drain timeout.
func (s *serviceState) unknownBackendClose() model.ScheduledClose {
	return s.drainTimeoutClose(backendTimer{since: s.trackingSince})
}

// isUnknownBackend reports whether the Service has a drain timeout, and the backend is neither active nor draining. s
// may be nil.
func (s *serviceState) isUnknownBackend(key model.BackendKey) bool {
	if s == nil || s.timeout == nil {
		return false
	}
	_, isDraining := s.draining[key]
	return s.active[key] == nil && !isDraining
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
