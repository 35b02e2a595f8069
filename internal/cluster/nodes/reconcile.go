//go:build linux

package nodes

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"minato/internal/sys/wake"
)

// Other programs change the host while the instance runs, such as a VPN, a firewall or NetworkManager. Run reconciles
// the host in steps. Each step checks one part, repairs what belongs to the instance, and reports the remaining
// problems.

// reconcileStep reconciles one part of the host. It must change nothing if the part is correct, because each change
// wakes Run again.
type reconcileStep struct {
	subject  string    // what the step repairs, for the message "cannot repair SUBJECT"
	triggers changeSet // changes that run the step; a failed step is also retried periodically
	run      func(ctx context.Context) ([]HostProblem, error)
}

// steps lists the reconcile steps in order. The packet filter comes first, so that the host never forwards without it.
func (n *Network) steps() []reconcileStep {
	const routing = linksChanged | addressesChanged | routesChanged
	return []reconcileStep{
		{"the packet filter of the host", routing, asStepFunc(n.host.repairFilter)},
		{"the networks inside the ranges", routing, asStepFunc(n.updateRangeLayout)},
		{"the guard of the ranges", routing | intervalElapsed, n.repairRangeFilter},
		{"the tables of the host", rulesetChanged, asStepFunc(n.host.repairTables)},
		{"the hostPorts of pods", rulesetChanged | addressesChanged, asStepFunc(n.repairHostPorts)},
		{"the rules in iptables", rulesetChanged, asStepFunc(n.host.firewall().repairRules)},
		{"the link to the nodes", routing, n.repairHostLink},
		{"the routes of the host", routing, asStepFunc(n.repairRoutes)},
		{"the policy rules of the host", ipRulesChanged, asStepFunc(n.host.repairIPRules)},
		{"the ranges of the cluster", routing | ipRulesChanged, n.FindOverlaps},
		{"forwarding", intervalElapsed | linksChanged, n.host.repairForwarding},
		{"the parameters of the bridge", intervalElapsed, asStepFunc(n.lan.repairSysctls)},
		{"the rules in iptables-legacy", intervalElapsed, n.repairLegacyIPTables},
		{"the firewall", rulesetChanged | routing | ipRulesChanged, n.host.findBlockingChains},
		{"the ports of Ingresses", rulesetChanged | routing, n.reconciler.ingressChecker.stepFunc(n.host)},
		{"the port of the LAN zone", rulesetChanged | routing | ipRulesChanged, n.host.findBlockedDNSPort},
		{"the link to the LAN", linksChanged | addressesChanged, n.host.findDownLinks},
		{"the ways to the nodes", intervalElapsed, n.probePaths},
	}
}

// asStepFunc adapts a plain repair function to the signature of reconcileStep.run.
func asStepFunc(repair func() error) func(context.Context) ([]HostProblem, error) {
	return func(context.Context) ([]HostProblem, error) { return nil, repair() }
}

// HostProblem is a problem with the host's network that only the user can fix.
type HostProblem struct {
	Text         string      // the cause, and then the fix
	IsError      bool        // true for an error, false for a warning
	BlockedPaths TrafficPath // the affected traffic, if known
	causeUnknown bool        // if set, omit this problem when another one explains the same path
}

// TrafficPath is a bit mask of the paths that packets take through the host.
type TrafficPath uint8

// The paths.
const (
	HostToNodes   TrafficPath = 1 << iota // from the host to the nodes and load balancers, or to the pods of a Host node
	PodsToHost                            // from pods and nodes to the API
	PodsToOutside                         // from pods and nodes to other machines
	LANToServices                         // from other machines to exposed Services
	PodsToPods                            // between the pods of a Host node
	PodsToDNS                             // from the pods of a Host node to the cluster's DNS
	HostToKubelet                         // from the API to the kubelet of a Host node
)

const (
	// reconcileInterval is how often Run polls state that has no change notifications, such as sysctls.
	reconcileInterval = time.Second
	// debounceDelay lets a program finish a series of changes before the steps run.
	debounceDelay     = 100 * time.Millisecond
	maxReconcilePause = time.Second
)

// reconciler is the state of Run.
type reconciler struct {
	mu                sync.Mutex // held while the steps run
	stepResults       []stepResult
	rulesetGeneration uint32 // nftables' change counter, as last read
	prober            prober
	lastLegacyCheck   legacyIPTablesCheck
	ingressChecker    ingressPortChecker

	findingsMu sync.Mutex
	findings   []HostProblem
}

// stepResult is the outcome of a step's last run.
type stepResult struct {
	findings            []HostProblem
	consecutiveFailures int
}

// Run reconciles the host until ctx ends. It calls report with all findings whenever they have changed.
func (n *Network) Run(ctx context.Context, report func([]HostProblem)) error {
	events, err := watchChanges(n.host.ns, n.host.isRelevantRoute)
	if err != nil {
		return err
	}
	defer events.close()

	tick := time.NewTicker(reconcileInterval)
	defer tick.Stop()

	var reported []HostProblem
	for changed := allChanged; ; {
		began := time.Now()
		n.reconcile(ctx, changed)
		if now := n.HostProblems(); !slices.Equal(now, reported) {
			report(now)
			reported = now
		}

		// Reconciling is slow with a huge routing table or firewall. Sleep nine times as long as it took, so that constant
		// events use about 10% of a CPU.
		_ = wake.Sleep(ctx, min(9*time.Since(began), maxReconcilePause))
		select {
		case <-ctx.Done():
			return nil
		case <-tick.C:
			changed = intervalElapsed
		case <-events.eventArrived:
			changed = 0
			_ = wake.Sleep(ctx, debounceDelay)
		}
		changed |= events.takePending()
	}
}

// Reconcile runs all steps once, without waiting for an event. Failures are reported by HostProblems.
func (n *Network) Reconcile(ctx context.Context) error {
	n.reconcile(ctx, allChanged)
	return ctx.Err()
}

// HostProblems returns the problems that the last reconcile found on the host.
func (n *Network) HostProblems() []HostProblem {
	n.reconciler.findingsMu.Lock()
	defer n.reconciler.findingsMu.Unlock()
	return slices.Clone(n.reconciler.findings)
}

// reconcile runs the steps that the changes trigger, and updates the findings.
func (n *Network) reconcile(ctx context.Context, changed changeSet) {
	state := &n.reconciler
	state.mu.Lock()
	defer state.mu.Unlock()

	// Changes to nftables are not watched. Detect them by the kernel's generation counter instead.
	if generation, err := n.host.nft.Generation(); err != nil || generation != state.rulesetGeneration {
		state.rulesetGeneration = generation
		changed = changed | rulesetChanged
	}
	if state.ingressChecker.refresh() { // the Ingress ports have changed, so check the firewall again
		changed |= rulesetChanged
	}

	steps := n.steps()
	if state.stepResults == nil {
		state.stepResults = make([]stepResult, len(steps))
	}

	var problems []HostProblem
	for i, s := range steps {
		if ctx.Err() != nil {
			return
		}
		r := &state.stepResults[i]
		retry := r.consecutiveFailures > 0 && changed&intervalElapsed != 0
		if changed&s.triggers != 0 || retry {
			r.runStep(ctx, s)
		}

		// Omit a problem of unknown cause, such as a failed probe, if an earlier step has found what blocks that traffic.
		for _, f := range r.findings {
			samePath := func(other HostProblem) bool { return other.BlockedPaths&f.BlockedPaths != 0 }
			if !f.causeUnknown || !slices.ContainsFunc(problems, samePath) {
				problems = append(problems, f)
			}
		}
	}

	for _, f := range problems {
		if !slices.Contains(state.findings, f) {
			n.host.log.Warn("found a problem on the host", "problem", f.Text)
		}
	}

	state.findingsMu.Lock()
	defer state.findingsMu.Unlock()

	state.findings = problems
}

// runStep runs s and stores its result. It reports an error only after repeated failures, because a step may fail
// briefly while another program changes the same settings.
func (r *stepResult) runStep(ctx context.Context, s reconcileStep) {
	const tolerated = 2
	findings, err := s.run(ctx)
	if err == nil {
		*r = stepResult{findings: findings}
	} else {
		r.consecutiveFailures++
		if r.consecutiveFailures > tolerated {
			r.findings = append(findings, HostProblem{Text: fmt.Sprintf("cannot repair %s: %v", s.subject, err), IsError: true})
		}
	}
}
