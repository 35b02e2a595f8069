package model

import (
	"iter"
	"slices"
)

// Share is a weighted backend of a Gateway port. The kernel forwards that share of the port's connections to the
// endpoints of a Service.
type Share struct {
	Service ServiceName // zero for an invalid backend, whose connections are refused (TCP) or dropped (UDP)
	Port    uint16      // the port of Service
	Weight  int
}

// ServiceShare is a Share whose Service has been looked up.
type ServiceShare struct {
	Share
	// Target is the Service that the share names, or nil if the share is invalid. It has neither frontends nor shares, so
	// shares cannot form a cycle.
	Target   *Service
	PortName string // the name of Share.Port in Target
	Problem  string // tells the user why the share is invalid
}

// HasShares reports whether a port forwards to the endpoints of other Services instead of its own.
func (s *Service) HasShares(portName string) bool { return len(s.Shares[portName]) > 0 }

// ReachableBackends is like Backends, but for a port with shares it yields the backends of all shares with a non-zero
// weight.
func (s *Service) ReachableBackends(portName string, p Protocol) iter.Seq[*Backend] {
	if !s.HasShares(portName) {
		return s.Backends(portName, p)
	}

	return func(yield func(*Backend) bool) {
		for _, share := range s.Shares[portName] {
			if share.Target == nil || share.Weight == 0 {
				continue
			}
			for b := range share.Target.Backends(share.PortName, p) {
				if !yield(b) {
					return
				}
			}
		}
	}
}

// NoBackendVerdict returns the verdict for the connections of a share that has no backend.
func NoBackendVerdict(p Protocol) Verdict {
	if p == TCP {
		return Reject
	}
	return Drop
}

// ShareSelection is the result of Select for one share.
type ShareSelection struct {
	ServiceShare
	Selection
	Fraction float64 // the share's fraction of the port's connections, from 0 to 1
}

// SelectShares runs Select for each share of the frontend's port, in the order of the route. It returns nil for a port
// without shares. The traffic policy is always Cluster, regardless of the scope and of the Services' settings.
func SelectShares(svc *Service, f Frontend, node *Node) []ShareSelection {
	shares := svc.Shares[f.PortName]
	var totalWeight int
	for _, share := range shares {
		totalWeight += share.Weight
	}

	var selections []ShareSelection
	for _, share := range shares {
		selections = append(selections, ShareSelection{
			ServiceShare: share,
			Selection:    selectShareBackends(svc, share, f, node),
			Fraction:     float64(share.Weight) / float64(max(1, totalWeight)),
		})
	}
	return selections
}

// selectShareBackends chooses the backends for one share of frontend f of svc.
func selectShareBackends(svc *Service, share ServiceShare, f Frontend, node *Node) Selection {
	var sel Selection
	if share.Target != nil {
		// Select on a copy of the target Service, because only svc knows which nodes are dead.
		target := *share.Target
		target.DeadNodes = svc.DeadNodes

		// Shares always have the policy Cluster. To get it, select as for a LoadBalancer frontend and a packet from Inside.
		frontend := Frontend{Addr: f.Addr, Protocol: f.Protocol, Kind: LoadBalancer, PortName: share.PortName}
		sel = Select(&target, frontend, node, Inside)
	}

	// A share with weight 0 gets no connections, so report all its backends as excluded.
	if share.Weight == 0 {
		for _, b := range sel.Backends {
			sel.exclude(b, ZeroWeight)
		}
		sel.Backends = nil
		sel.Fallback = false
	}

	if len(sel.Backends) == 0 {
		sel.Verdict = NoBackendVerdict(f.Protocol)
	}
	return sel
}

// mergeShareSelections combines the selections of all shares of a port. The verdict is Forward if any share forwards.
func mergeShareSelections(shares []ShareSelection, p Protocol) Selection {
	sel := Selection{Verdict: NoBackendVerdict(p)}
	anyReady := false
	for _, share := range shares {
		sel.Backends = append(sel.Backends, share.Backends...)
		if share.Verdict == Forward && !share.Fallback {
			anyReady = true
		}
	}

	// Several shares may name the same Service. List a backend as excluded only once, and only if no share chose it.
	listed := map[*Backend]bool{}
	for _, b := range sel.Backends {
		listed[b] = true
	}
	for _, share := range shares {
		for _, excluded := range share.Excluded {
			if !listed[excluded.Backend] {
				listed[excluded.Backend] = true
				sel.Excluded = append(sel.Excluded, excluded)
			}
		}
	}

	slices.SortFunc(sel.Backends, compareBackends)
	sel.Backends = slices.CompactFunc(sel.Backends, func(a, b *Backend) bool { return a.Addr == b.Addr })
	if len(sel.Backends) > 0 {
		sel.Verdict = Forward
		sel.Fallback = !anyReady // every share that forwards has only terminating backends
	}
	return sel
}
