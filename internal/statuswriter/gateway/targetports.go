package gateway

import (
	"slices"
	"strconv"

	"minato/internal/model"
)

const targetPortCount = model.LastGatewayTargetPort - model.FirstGatewayTargetPort + 1

// targetPortAllocator chooses the proxy ports to which Gateway Services send their traffic. It reuses a freed port as
// late as possible, because a node with outdated rules may still send the old Gateway's traffic to that port.
type targetPortAllocator struct {
	freeCount uint64
	freedAt   [targetPortCount]uint64 // freeCount when each port was last freed; 0 if never
}

func (t *targetPortAllocator) free(port uint16) {
	t.freeCount++
	t.freedAt[port-model.FirstGatewayTargetPort] = t.freeCount
}

// choose returns the unused port that has been free the longest, or 0 if all are used. Ties go to the ports above the
// highest used one, because the previous leader may have just freed the lower ones.
func (t *targetPortAllocator) choose(used map[uint16]bool) uint16 {
	// start and best are offsets from FirstGatewayTargetPort. The search wraps around at the end of the range.
	start := 0
	best := -1
	for port := range used {
		start = max(start, int(port)-model.FirstGatewayTargetPort+1)
	}

	for n := range targetPortCount {
		i := (start + n) % targetPortCount
		if !used[uint16(model.FirstGatewayTargetPort+i)] && (best < 0 || t.freedAt[i] < t.freedAt[best]) {
			best = i
		}
	}

	if best < 0 {
		return 0
	}
	return uint16(model.FirstGatewayTargetPort + best)
}

// targetPortsByName returns a Service's target ports that are in the range reserved for Gateways, by port name.
func targetPortsByName(svc *model.Service) map[string]uint16 {
	byName := map[string]uint16{}
	for _, p := range svc.Ports {
		port, err := strconv.Atoi(p.TargetPort)
		if err == nil && model.IsGatewayTargetPort(port) && p.Protocol == model.TCP {
			byName[p.Name] = uint16(port)
		}
	}
	return byName
}

// recordTargetPorts stores the current target ports of a Gateway's Service, and frees the ports that it no longer uses.
func (sr *serviceReconciler) recordTargetPorts(state *serviceState, byName map[string]uint16) {
	for name, port := range state.targetsByPortName {
		if byName[name] != port {
			sr.targetPorts.free(port)
		}
	}
	state.targetsByPortName = byName
}

// targetPortsOfOtherGateways returns the target ports that all Gateways except self use, including Gateways of other
// classes. recorded is the subset known from this process's own state.
//
// That state is preferred to the snapshot, which may lack the latest writes or contain a user's edit that minato will
// revert.
func (sr *serviceReconciler) targetPortsOfOtherGateways(
	s *model.Snapshot, self model.ObjectName,
) (used, recorded map[uint16]bool) {
	used, recorded = map[uint16]bool{}, map[uint16]bool{}
	for n, g := range s.GatewayAPI.Gateways.All() {
		if n == self {
			continue
		}

		if state := sr.states[n]; state != nil && state.targetsByPortName != nil {
			for _, port := range state.targetsByPortName {
				used[port] = true
				recorded[port] = true
			}
		} else if svc := s.Service(model.GatewayService(n)); svc != nil && svc.GatewayUID == g.UID {
			for _, port := range targetPortsByName(svc) {
				used[port] = true
			}
		}
	}
	return used, recorded
}

// assignTargetPorts gives each proxied port a target port. It prefers the one that the Service has in the API (live),
// then the one that this process last recorded, and otherwise allocates a new one. If two Gateways claim a port, its
// first user keeps it. TargetPort stays 0 if no port is free.
func (sr *serviceReconciler) assignTargetPorts(
	s *model.Snapshot, g *model.Gateway, state *serviceState, live map[string]uint16,
) {
	used, recorded := sr.targetPortsOfOtherGateways(s, g.Ref.ObjectName)

	// First keep the target ports on which the API and this process's record agree. Only the record of another Gateway can
	// override them, not an edit of another Gateway's Service.
	for i := range state.ports {
		p := &state.ports[i]
		p.TargetPort = 0
		if p.Proxied && live[p.Name()] == state.targetsByPortName[p.Name()] && !recorded[live[p.Name()]] {
			p.TargetPort = live[p.Name()]
			used[p.TargetPort] = true
		}
	}

	// assign asks find for a target port for each port that has none yet, and uses the result if it is free.
	assign := func(find func(name string) uint16) {
		for i := range state.ports {
			p := &state.ports[i]
			if !p.Proxied || p.TargetPort != 0 {
				continue
			}
			if port := find(p.Name()); port != 0 && !used[port] {
				p.TargetPort = port
				used[port] = true
			}
		}
	}

	assign(func(name string) uint16 { return live[name] })
	assign(func(name string) uint16 { return state.targetsByPortName[name] })
	for _, port := range live { // don't reuse the targets of ports that this write removes
		used[port] = true
	}

	assign(func(string) uint16 { return sr.targetPorts.choose(used) })
	state.targetPortsExhausted = slices.ContainsFunc(state.ports, lacksTargetPort)
}
