package gateway

import (
	"slices"
	"strconv"

	"minato/internal/model"
)

const targetPortCount = model.LastGatewayTargetPort - model.FirstGatewayTargetPort + 1

// targetPortAllocator remembers the order in which target ports were freed. A node that lags behind may still lead the clients of
// the last Gateway to such a port, so it is used again as late as possible.
type targetPortAllocator struct {
	clock   uint64
	freedAt [targetPortCount]uint64 // 0: not in this process
}

func (t *targetPortAllocator) free(port uint16) {
	t.clock++
	t.freedAt[port-model.FirstGatewayTargetPort] = t.clock
}

// choose returns the unused port that has been free for the longest time; 0 if all are used. It starts behind the
// highest port in use, because an earlier process may just have freed the ports below.
func (t *targetPortAllocator) choose(used map[uint16]bool) uint16 {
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
		if port, err := strconv.Atoi(p.TargetPort); err == nil && model.IsGatewayTargetPort(port) && p.Protocol == model.TCP {
			byName[p.Name] = uint16(port)
		}
	}
	return byName
}

// recordTargets records the target ports that the Service of a Gateway has now.
func (fs *serviceReconciler) recordTargets(state *serviceState, byName map[string]uint16) {
	for name, port := range state.targetsByPortName {
		if byName[name] != port {
			fs.targetPorts.free(port)
		}
	}
	state.targetsByPortName = byName
}

// targetsOfOtherGateways returns the target ports of all other Gateways, also of other classes, and those among them that this
// process has recorded. Its records come before the snapshot, which lacks the newest writes and may have a foreign edit
// that will be undone.
func (fs *serviceReconciler) targetsOfOtherGateways(s *model.Snapshot, self model.ObjectName) (used, recorded map[uint16]bool) {
	used, recorded = map[uint16]bool{}, map[uint16]bool{}
	for n, g := range s.GatewayAPI.Gateways.All() {
		if f := fs.states[n]; n != self && f != nil && f.targetsByPortName != nil {
			for _, port := range f.targetsByPortName {
				used[port], recorded[port] = true, true
			}
		} else if svc := s.Service(model.GatewayService(n)); n != self && svc != nil && svc.GatewayUID == g.UID {
			for _, port := range targetPortsByName(svc) {
				used[port] = true
			}
		}
	}
	return used, recorded
}

// assignTargets gives each proxied port a target: the one that the Service has, or else the one that it had, or else a
// new one. A contested target stays with the Gateway that had it first. Target stays 0 if none is free.
func (fs *serviceReconciler) assignTargets(s *model.Snapshot, g *model.Gateway, state *serviceState, live map[string]uint16) {
	used, recorded := fs.targetsOfOtherGateways(s, g.Ref.ObjectName)
	for i := range state.ports {
		p := &state.ports[i]
		p.TargetPort = 0
		if p.Proxied && live[p.Name()] == state.targetsByPortName[p.Name()] && !recorded[live[p.Name()]] {
			p.TargetPort = live[p.Name()]
			used[p.TargetPort] = true
		}
	}

	assign := func(find func(name string) uint16) {
		for i := range state.ports {
			if p := &state.ports[i]; p.Proxied && p.TargetPort == 0 {
				if port := find(p.Name()); port != 0 && !used[port] {
					p.TargetPort = port
					used[port] = true
				}
			}
		}
	}

	assign(func(name string) uint16 { return live[name] })
	assign(func(name string) uint16 { return state.targetsByPortName[name] })
	for _, port := range live { // of ports that this write removes
		used[port] = true
	}

	assign(func(string) uint16 { return fs.targetPorts.choose(used) })
	state.targetsExhausted = slices.ContainsFunc(state.ports, lacksTarget)
}
