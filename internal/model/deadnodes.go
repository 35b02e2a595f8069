package model

import (
	"iter"
	"slices"
)

// DeadNodes returns the nodes that the agent of node self has heard before and no longer hears, sorted. If self is
// cut off from most other agents, the fault is its own, and the result is empty.
func DeadNodes(self string, peers []Peer) (nodes []string) {
	for _, p := range peers {
		switch {
		case p.NodeName == self && p.State == PeerPartitioned:
			return nil
		case p.State == PeerDead:
			nodes = append(nodes, p.NodeName)
		}
	}
	return nodes
}

// WithDeadNodes returns the snapshot with Service.DeadNodes set in the Services that have endpoints on the given nodes.
// Only these Services become new pointers, so every applier plans only them anew.
//
// s comes from a Builder, and last is the previous result. If the nodes are the same as in last, the work is
// proportional to the difference between the two snapshots. Otherwise, WithDeadNodes goes over all endpoints once.
func (s *Snapshot) WithDeadNodes(nodes []string, last *Snapshot) *Snapshot {
	cp := *s
	cp.deadNodes = nodes
	cp.unmarkedServices = s.services
	switch {
	case len(nodes) == 0:
	case slices.Equal(nodes, last.deadNodes):
		cp.services = last.services
		s.services.Diff(last.unmarkedServices, func(n ServiceName, _, now *Service) {
			if now == nil {
				cp.services = cp.services.Delete(n)
			} else {
				cp.services = cp.services.Set(n, now.withDeadNodes(nodes))
			}
		})
	default:
		for name, svc := range s.services.All() {
			marked := svc.withDeadNodes(nodes)
			if marked == svc {
				continue
			}
			before, _ := last.unmarkedServices.Get(name)
			if old := last.Service(name); before == svc && slices.Equal(old.DeadNodes, marked.DeadNodes) {
				marked = old
			}
			cp.services = cp.services.Set(name, marked)
		}
	}
	return &cp
}

// withDeadNodes returns a copy with those of the nodes that have endpoints of the Service, or s itself if none has.
func (s *Service) withDeadNodes(nodes []string) *Service {
	var silent []string
	note := func(of *Service) {
		for b := range of.AllBackends() {
			if b.Ready && slices.Contains(nodes, b.NodeName) && !slices.Contains(silent, b.NodeName) {
				silent = append(silent, b.NodeName)
			}
		}
	}

	note(s)
	for _, shares := range s.Shares {
		for _, share := range shares {
			if share.Target != nil {
				note(share.Target)
			}
		}
	}

	if silent == nil {
		return s
	}

	slices.Sort(silent)
	cp := *s
	cp.DeadNodes = silent
	return &cp
}

// DeadNodeFilter returns a function that reports whether new connections from node n avoid a ready backend, because the
// heartbeats of its node have stopped. This needs another ready one of the same port and IP family among the backends,
// on a node that is heard. With publishNotReadyAddresses, all backends are wanted.
func (s *Service) DeadNodeFilter(n *Node, among iter.Seq[*Backend]) func(*Backend) bool {
	if len(s.DeadNodes) == 0 || s.PublishNotReady {
		return func(*Backend) bool { return false }
	}

	type port struct {
		name     string
		protocol Protocol
		ipv6     bool
	}

	of := func(b *Backend) port { return port{b.PortName, b.Protocol, b.Addr.Addr().Is6()} }
	silent := func(b *Backend) bool {
		return slices.Contains(s.DeadNodes, b.NodeName) && (n == nil || b.NodeName != n.Name)
	}

	heard := map[port]bool{}
	for b := range among {
		if b.Ready && !silent(b) {
			heard[of(b)] = true
		}
	}
	return func(b *Backend) bool { return b.Ready && silent(b) && heard[of(b)] }
}

// DeadNodes returns the nodes that WithDeadNodes has marked. The caller must not change the slice.
func (s *Snapshot) DeadNodes() []string { return s.deadNodes }
