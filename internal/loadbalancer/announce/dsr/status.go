//go:build linux

package dsr

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"minato/internal/loadbalancer/announce"
	"minato/internal/model"
)

// findObstacle says why the node serves an address as with plain Local; empty if it spreads its connections.
func (a *Applier) findObstacle(f *familyState, planned *announce.Announcement) string {
	switch {
	case planned.UsesBGP() && !planned.UsesLayer2():
		return "the IP is advertised only by BGP, where the router spreads the connections"
	case planned.Reason != 0 && planned.Reason != announce.NoEndpoint:
		return planned.Reason.String()
	case a.unsupportedErr != nil:
		return a.unsupportedErr.Error()
	case a.snapshot.NodeCount() > model.MaxHeartbeatNodes:
		return fmt.Sprintf("it sends no heartbeats in a cluster of more than %d nodes", model.MaxHeartbeatNodes)
	}
	return f.linkObstacle(planned)
}

// warnIfDegraded records an Event if the node that announces an address cannot use all pods for a lasting reason, and the text
// is not the last one. For an address without such a node, the candidates for the leader do so.
func (a *Applier) warnIfDegraded(planned *announce.Announcement, now addressState, last string) (text string) {
	node := a.cfg.Node.Name
	var idle []string
	for _, s := range now.ports {
		for _, l := range s.SkippedNodes {
			if l.Node != node && (l.Reason == announce.NoDSRSupport || l.Reason == announce.OtherSubnet) {
				idle = append(idle, l.String())
			}
		}
	}

	switch {
	case planned.Node != node && (planned.UsesLayer2() || planned.Reason == announce.NoEndpoint ||
		!a.snapshot.IsLeaderCandidate(node)):
	case now.obstacle != "":
		text = fmt.Sprintf("node %s cannot use direct server return for %s: %s", node, planned.Addr, now.obstacle)
	case len(idle) > 0:
		slices.Sort(idle)
		text = fmt.Sprintf("direct server return for %s leaves out the pods on %s", planned.Addr,
			strings.Join(slices.Compact(idle), "; "))
	}

	if text != "" && text != last {
		var names []model.ServiceName
		for _, s := range planned.DSRServices() {
			names = append(names, s.Name)
		}
		a.cfg.Warn(names, text)
	}
	return text
}

// DSRPorts returns the ports of an address whose connections the node spreads, or why it does not although a Service
// asks for that. The caller must not change them.
func (a *Applier) DSRPorts(addr netip.Addr) (all []announce.DSRPort, obstacle string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.addresses[addr].ports, a.addresses[addr].obstacle
}

// Problem says why the kernel does not have the plan; empty if it has.
func (a *Applier) Problem() string {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.programErr == nil {
		return ""
	}
	return a.programErr.Error()
}

// Diff compares the kernel with the plan, and returns a line for each port that differs. These are then repaired.
func (a *Applier) Diff() (lines []string, err error) {
	a.mu.Lock()
	defer a.mu.Unlock()

	if a.hasInheritedRules {
		return nil, nil
	}

	for id, f := range a.families {
		have, _, err := f.readPorts()
		if err != nil {
			return nil, err
		}

		differs := func(at netip.AddrPort, how string) {
			lines = append(lines, fmt.Sprintf("direct server return for %s: %s", at, how))
			f.installed = nil
		}

		for at, want := range a.plannedHops(id) {
			if have[at] == nil {
				differs(at, "the kernel lacks its rules")
			} else if *have[at] != *want {
				differs(at, "the kernel passes packets to other nodes than planned")
			}
			delete(have, at)
		}

		for at := range have {
			differs(at, "the kernel has it, but no Service asks for it")
		}
	}

	slices.Sort(lines)
	return lines, nil
}
