package model

import (
	"iter"
	"slices"
)

// Share is a part of the connections to a port of a Gateway, which the kernel forwards to the endpoints of a Service.
type Share struct {
	Service ServiceName // zero: the backend is invalid, so these connections are refused (TCP) or dropped (UDP)
	Port    uint16      // of the Service
	Weight  int
}

// ServiceShare is a Share of a port of a Service, joined with the Service that it names.
type ServiceShare struct {
	Share
	// Target is nil if the share is invalid. It has neither frontends nor shares, so shares cannot form a cycle.
	Target   *Service
	PortName string // of Share.Port in Target
	Problem  string // why the share is invalid, worded for the user
}

// HasShares reports whether a port forwards to the endpoints of other Services instead of its own.
func (s *Service) HasShares(portName string) bool { return len(s.Shares[portName]) > 0 }

// ReachableBackends is like Backends. But for a port with shares, it yields the backends of all shares with a weight.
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
	Fraction float64 // of the connections to the port, from 0 to 1
}

// SelectShares runs Select for each share of a frontend's port, in the order of the route. It returns nil for a port
// without shares. The policy is Cluster in both scopes, whatever the Services say.
func SelectShares(s *Service, f Frontend, n *Node) (all []ShareSelection) {
	total := 0
	for _, share := range s.Shares[f.PortName] {
		total += share.Weight
	}

	for _, share := range s.Shares[f.PortName] {
		var sel Selection
		if share.Target != nil {
			target := *share.Target
			target.DeadNodes = s.DeadNodes
			sel = Select(&target, Frontend{
				Addr:     f.Addr,
				Protocol: f.Protocol,
				Kind:     LoadBalancer,
				PortName: share.PortName,
			}, n, Inside)
		}

		if share.Weight == 0 {
			for _, b := range sel.Backends {
				sel.Excluded = append(sel.Excluded, ExcludedBackend{b, ZeroWeight})
			}
			sel.Backends = nil
			sel.Fallback = false
		}

		if len(sel.Backends) == 0 {
			sel.Verdict = NoBackendVerdict(f.Protocol)
		}
		all = append(all, ShareSelection{share, sel, float64(share.Weight) / float64(max(1, total))})
	}
	return all
}

// mergeShareSelections makes one Selection of those of all shares. It forwards if any share does.
func mergeShareSelections(shares []ShareSelection, p Protocol) Selection {
	sel := Selection{Verdict: NoBackendVerdict(p)}
	ready := false
	for _, share := range shares {
		sel.Backends = append(sel.Backends, share.Backends...)
		ready = ready || (share.Verdict == Forward && !share.Fallback)
	}

	listed := map[*Backend]bool{} // several shares may name the same Service
	for _, b := range sel.Backends {
		listed[b] = true
	}

	for _, share := range shares {
		for _, l := range share.Excluded {
			if !listed[l.Backend] {
				listed[l.Backend] = true
				sel.Excluded = append(sel.Excluded, l)
			}
		}
	}

	slices.SortFunc(sel.Backends, compareBackends)
	sel.Backends = slices.CompactFunc(sel.Backends, func(a, b *Backend) bool { return a.Addr == b.Addr })
	if len(sel.Backends) > 0 {
		sel.Verdict = Forward
		sel.Fallback = !ready
	}
	return sel
}
