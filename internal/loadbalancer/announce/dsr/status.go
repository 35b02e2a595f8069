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

// findFallbackReason explains why the node cannot use DSR for an address, or returns "" if it can. The node's firewall
// and qdiscs are checked separately, by pass.EgressPath.
func (a *Applier) findFallbackReason(family *familyState, announcement *announce.Announcement) string {
	_, isKnown := a.snapshot.Liveness.Peer(a.cfg.Node.Name)
	switch {
	case announcement.UsesBGP() && !announcement.UsesLayer2():
		return "the IP is advertised only by BGP, where the router spreads the connections"
	case announcement.Reason != 0 && announcement.Reason != announce.NoEndpoint:
		return announcement.Reason.String()
	case a.unsupportedErr != nil:
		return a.unsupportedErr.Error()
	case a.snapshot.Liveness.HasStarted() && !isKnown:
		return "not every ready agent has reported that it supports it in a cluster of this size"
	}
	return family.linkFallbackReason(announcement)
}

// warnIfDegraded records a Kubernetes Event if DSR permanently cannot reach some pods of an address. It returns the
// warning, or "" if there is none. A warning that equals lastWarning is not recorded again.
func (a *Applier) warnIfDegraded(announcement *announce.Announcement, state addressState, lastWarning string) string {
	if !a.shouldRecordEvents(announcement) {
		return ""
	}

	warning := a.formatWarning(announcement.Addr, state)
	if warning != "" && warning != lastWarning {
		var names []model.ServiceName
		for _, svc := range announcement.DSRServices() {
			names = append(names, svc.Name)
		}
		a.cfg.Warn(names, warning)
	}
	return warning
}

// shouldRecordEvents reports whether this node records the Events about an address. Normally the announcing node does.
// An address that is not announced on the LAN has no such node, so the candidates for leader election record them,
// unless the address merely has no endpoints.
func (a *Applier) shouldRecordEvents(announcement *announce.Announcement) bool {
	if announcement.Node == a.cfg.Node.Name {
		return true
	}
	if announcement.UsesLayer2() || announcement.Reason == announce.NoEndpoint {
		return false
	}
	return a.snapshot.IsLeaderCandidate(a.cfg.Node.Name)
}

// formatWarning explains why an address does not use DSR, or else lists the nodes whose pods DSR cannot reach. It
// returns "" if there is no problem.
func (a *Applier) formatWarning(addr netip.Addr, state addressState) string {
	self := a.cfg.Node.Name
	if state.fallbackReason != "" {
		return fmt.Sprintf("node %s cannot use direct server return for %s: %s", self, addr, state.fallbackReason)
	}

	var unreachable []string
	for _, port := range state.ports {
		for _, skipped := range port.SkippedNodes {
			isPermanent := skipped.Reason == announce.NoDSRSupport || skipped.Reason == announce.OtherSubnet
			if skipped.Node != self && isPermanent {
				unreachable = append(unreachable, skipped.String())
			}
		}
	}
	if len(unreachable) == 0 {
		return ""
	}

	slices.Sort(unreachable)
	nodes := strings.Join(slices.Compact(unreachable), "; ")
	return fmt.Sprintf("direct server return for %s leaves out the pods on %s", addr, nodes)
}

// DSRPorts returns the ports of an address for which this node uses DSR. If a Service requests DSR but the node cannot
// provide it for some or all ports, obstacle says why. The caller must not modify the ports.
func (a *Applier) DSRPorts(addr netip.Addr) (ports []announce.DSRPort, obstacle string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	state := a.addresses[addr]
	return state.ports, state.fallbackReason
}

// Problem returns the error of the last attempt to program the kernel, or "" if it succeeded.
func (a *Applier) Problem() string {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.programErr == nil {
		return ""
	}
	return a.programErr.Error()
}

// Diff compares the kernel with the plan, and returns one line for each port that differs. The next Program repairs
// these ports.
func (a *Applier) Diff() (lines []string, err error) {
	a.mu.Lock()
	defer a.mu.Unlock()

	if a.hasInheritedRules {
		return nil, nil // the rules are still the previous process's, so there is no plan to compare
	}

	for family, state := range a.families {
		actual, _, err := state.readPorts()
		if err != nil {
			return nil, err
		}

		reportDrift := func(port netip.AddrPort, problem string) {
			lines = append(lines, fmt.Sprintf("direct server return for %s: %s", port, problem))
			state.installedPorts = nil // makes the next Program reread the kernel
		}
		for port, want := range a.plannedHops(family) {
			if actual[port] == nil {
				reportDrift(port, "the kernel lacks its rules")
			} else if *actual[port] != *want {
				reportDrift(port, "the kernel passes packets to other nodes than planned")
			}
			delete(actual, port)
		}
		// Any ports that remain in actual are not in the plan.
		for port := range actual {
			reportDrift(port, "the kernel has it, but no Service asks for it")
		}
	}

	slices.Sort(lines)
	return lines, nil
}
