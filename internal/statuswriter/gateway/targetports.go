package gateway

import (
	"slices"
	"strconv"

	"minato/internal/model"
)

const targetPortCount = model.LastGatewayTargetPort - model.FirstGatewayTargetPort + 1

// targetPortAllocator chooses the proxy ports to which Gateway Services send their traffic. It reuses a freed port as
// late as possible, because a lagging node may still send the previous Gateway's clients there.
type targetPortAllocator struct {
	freeCount uint64                  // counts the calls to free
	freedAt   [targetPortCount]uint64 // the clock when each port was freed; 0 if this process never freed it
}

func (t *targetPortAllocator) free(port uint16) {
	t.freeCount++
	t.freedAt[port-model.FirstGatewayTargetPort] = t.freeCount
}

// choose returns the unused port that has been free the longest, or 0 if all are used. The search starts after the
// highest port in use, because a previous process may have just freed the lower ports.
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

// targetPortsByName returns the reserved target ports of a Service by the names of its ports.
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
// classes. recorded is the subset that this process has recorded itself.
//
// The records take precedence over the snapshot. The snapshot lacks the latest writes, and may contain someone else's
// edit that will be reverted.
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

// assignTargetPorts gives each proxied port a target port. It prefers the one in the live Service, then the one recorded
// earlier, then a new one. In a conflict, the Gateway that had the port first keeps it. TargetPort stays 0 if no port
// is free.
func (sr *serviceReconciler) assignTargetPorts(
	s *model.Snapshot, g *model.Gateway, state *serviceState, live map[string]uint16,
) {
	used, recorded := sr.targetPortsOfOtherGateways(s, g.Ref.ObjectName)

	// A port keeps its live target if that is also its recorded one, and is not recorded for another Gateway. This holds
	// even if the snapshot shows the target in another Gateway's Service.
	for i := range state.ports {
		p := &state.ports[i]
		p.TargetPort = 0
		if p.Proxied && live[p.Name()] == state.targetsByPortName[p.Name()] && !recorded[live[p.Name()]] {
			p.TargetPort = live[p.Name()]
			used[p.TargetPort] = true
		}
	}

	// assign gives each port that still lacks a target the one that find proposes, unless it is in use.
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
