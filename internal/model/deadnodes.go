package model

import (
	"iter"
	"slices"
)

// WithLiveness returns a copy of the snapshot with an agent's record, in which Service.DeadNodes is set for every
// Service with endpoints on dead nodes. Only those Services get new pointers, so only they are planned again.
//
// s must come from a source.Builder, and last must be the previous result of WithLiveness.
func (s *Snapshot) WithLiveness(record Liveness, last *Snapshot) *Snapshot {
	next := s.WithDeadNodes(record.DeadNodes(), last)
	next.Liveness = record
	return next
}

// WithDeadNodes is the part of WithLiveness that marks the Services.
func (s *Snapshot) WithDeadNodes(nodes []string, last *Snapshot) *Snapshot {
	next := *s
	next.deadNodes = nodes
	next.servicesWithoutDeadNodes = s.services
	if len(nodes) == 0 {
		return &next
	}

	// If the dead nodes are the same as before, visit only the changed Services. Otherwise, visit all endpoints once.
	if slices.Equal(nodes, last.deadNodes) {
		next.setDeadNodesInChangedServices(last)
	} else {
		next.setDeadNodesInAllServices(last)
	}
	return &next
}

// setDeadNodesInChangedServices recomputes Service.DeadNodes only for the Services that have changed since the previous
// snapshot, and reuses all others. Both snapshots must have the same dead nodes.
func (s *Snapshot) setDeadNodesInChangedServices(last *Snapshot) {
	s.services = last.services
	s.servicesWithoutDeadNodes.Diff(last.servicesWithoutDeadNodes, func(name ServiceName, _, svc *Service) {
		if svc == nil {
			s.services = s.services.Delete(name)
		} else {
			s.services = s.services.Set(name, svc.withDeadNodes(s.deadNodes))
		}
	})
}

// setDeadNodesInAllServices sets Service.DeadNodes in every Service with endpoints on a dead node. A Service that is
// the same as in the previous snapshot keeps its pointer, so that it does not look changed.
func (s *Snapshot) setDeadNodesInAllServices(last *Snapshot) {
	for name, svc := range s.servicesWithoutDeadNodes.All() {
		marked := svc.withDeadNodes(s.deadNodes)
		if marked == svc {
			continue // no ready endpoint is on a dead node
		}

		// Reuse the previous copy if neither the Service nor its dead nodes have changed.
		lastUnmarked, _ := last.servicesWithoutDeadNodes.Get(name)
		lastMarked := last.Service(name)
		if lastUnmarked == svc && slices.Equal(lastMarked.DeadNodes, marked.DeadNodes) {
			marked = lastMarked
		}
		s.services = s.services.Set(name, marked)
	}
}

// withDeadNodes returns a copy of the Service whose DeadNodes lists the dead nodes that host its ready endpoints. If
// there are none, it returns s itself.
func (s *Service) withDeadNodes(deadNodes []string) *Service {
	var affected []string
	collectNodes := func(svc *Service) {
		for b := range svc.AllBackends() {
			if b.Ready && slices.Contains(deadNodes, b.NodeName) && !slices.Contains(affected, b.NodeName) {
				affected = append(affected, b.NodeName)
			}
		}
	}

	// Check the Service's own endpoints, and those of the Services that it forwards to.
	collectNodes(s)
	for _, shares := range s.Shares {
		for _, share := range shares {
			if share.Target != nil {
				collectNodes(share.Target)
			}
		}
	}
	if affected == nil {
		return s
	}

	slices.Sort(affected)
	marked := *s
	marked.DeadNodes = affected
	return &marked
}

// DeadNodeFilter returns a function that reports whether node should avoid a ready backend because that backend's node
// is dead.
//
// A backend is avoided only if candidates has another ready backend on a live node, with the same port and IP family.
// Services with publishNotReadyAddresses are exempt.
func (s *Service) DeadNodeFilter(node *Node, candidates iter.Seq[*Backend]) func(*Backend) bool {
	if len(s.DeadNodes) == 0 || s.PublishNotReady {
		return func(*Backend) bool { return false }
	}

	type portKey struct {
		name     string
		protocol Protocol
		ipv6     bool
	}
	portOf := func(b *Backend) portKey {
		return portKey{name: b.PortName, protocol: b.Protocol, ipv6: b.Addr.Addr().Is6()}
	}
	isOnDeadNode := func(b *Backend) bool {
		// A node never treats itself as dead.
		return slices.Contains(s.DeadNodes, b.NodeName) && (node == nil || b.NodeName != node.Name)
	}

	hasLiveBackend := map[portKey]bool{}
	for b := range candidates {
		if b.Ready && !isOnDeadNode(b) {
			hasLiveBackend[portOf(b)] = true
		}
	}

	return func(b *Backend) bool {
		return b.Ready && isOnDeadNode(b) && hasLiveBackend[portOf(b)]
	}
}

// DeadNodes returns the nodes that were passed to WithDeadNodes. The caller must not modify the slice.
func (s *Snapshot) DeadNodes() []string { return s.deadNodes }
