package model

import (
	"iter"
	"slices"
)

// Share is one weighted backendRef of a TCPRoute or UDPRoute. The kernel forwards that share of a Gateway port's
// connections to the endpoints of Service.
type Share struct {
	Service ServiceName // zero for an invalid backend, whose connections are refused (TCP) or dropped (UDP)
	Port    uint16      // a port number in the spec of Service
	Weight  int
}

// ServiceShare is a Share whose Service has been looked up.
type ServiceShare struct {
	Share
	// Target is the Service that gets the traffic, or nil if the share is invalid. It is a copy without Frontends and
	// Shares, so forwarding cannot form a cycle.
	Target   *Service
	PortName string // the name that Target gives to the port number
	Problem  string // tells the user why the share is invalid
}

// HasShares reports whether a port forwards to the endpoints of other Services instead of its own.
func (s *Service) HasShares(portName string) bool { return len(s.Shares[portName]) > 0 }

// ReachableBackends iterates over the backends that a port's traffic can reach. If the port forwards to other Services,
// those are the backends of each Service with a non-zero weight.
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

// NoBackendVerdict returns what happens to a connection that a route sends to a Service without backends.
func NoBackendVerdict(p Protocol) Verdict {
	if p == TCP {
		return Reject
	}
	return Drop
}

// ShareSelection holds the backends that were chosen in one of the Services to which a port forwards.
type ShareSelection struct {
	ServiceShare
	Selection
	Fraction float64 // the share's fraction of the port's connections, from 0 to 1
}

// SelectShares chooses backends in each of the Services to which the frontend's port forwards, in the order of the
// route. It returns nil if the port does not forward to other Services. The traffic policy is always Cluster.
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

// selectShareBackends chooses backends in share.Target, one of the Services to which frontend f of svc forwards.
func selectShareBackends(svc *Service, share ServiceShare, f Frontend, node *Node) Selection {
	var sel Selection
	if share.Target != nil {
		// DeadNodes is set only on svc, so pass it on in a copy of the target.
		target := *share.Target
		target.DeadNodes = svc.DeadNodes

		// Ignore the target's traffic policies: a LoadBalancer frontend always uses Cluster for packets from Inside.
		frontend := Frontend{Addr: f.Addr, Protocol: f.Protocol, Kind: LoadBalancer, PortName: share.PortName}
		sel = Select(&target, frontend, node, Inside)
	}

	// A share with weight 0 gets no connections, so report all its backends as excluded.
	if share.Weight == 0 {
		for _, b := range sel.Backends {
			sel.exclude(b, ZeroWeight)
		}
		sel.Backends = nil
		sel.UsesTerminating = false
	}

	if len(sel.Backends) == 0 {
		sel.Verdict = NoBackendVerdict(f.Protocol)
	}
	return sel
}

// mergeShareSelections combines the backends that SelectShares has chosen for a port into one Selection.
func mergeShareSelections(shares []ShareSelection, p Protocol) Selection {
	sel := Selection{Verdict: NoBackendVerdict(p)}
	anyReady := false
	for _, share := range shares {
		sel.Backends = append(sel.Backends, share.Backends...)
		if share.Verdict == Forward && !share.UsesTerminating {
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
		sel.UsesTerminating = !anyReady
	}
	return sel
}
