//go:build linux

// Package kernel enforces the plan of package policy on all nodes of an instance. While there are policies, it
// maintains an nftables table on each node and terminates the connections that they forbid. The tables remain after the
// process exits.
//
//	kernel.go   the Applier, which applies each change to all nodes and quarantines policies that do not fit
//	node.go     the nftables transactions of one node
//	rules.go    the sets and rules
//	flows.go    terminates forbidden connections
//	proxy.go    tracks the connections of the Ingress proxy
//	denials.go  reads the denied connections
package kernel

import (
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net/netip"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"minato/internal/dataplane/policy"
	"minato/internal/model"
	"minato/internal/model/netpol"
	"minato/internal/sys/guard"
	"minato/internal/sys/netns"
	"minato/internal/sys/nfnl"
)

// Config configures an Applier.
type Config struct {
	Nodes []Node
	Audit bool // count denied packets, but let them pass
	Log   *slog.Logger
}

// Applier programs NetworkPolicies into the nftables of each node. It is safe for concurrent use.
type Applier struct {
	ProxyConnTracker
	cfg   Config
	nodes []*node

	mu                sync.Mutex
	policies          map[model.ObjectName]*model.NetworkPolicy // oversized ones are replaced by netpol.FailClosed
	members           map[netip.Addr]*policy.Member
	tooLargeReasons   map[model.ObjectName]string // policies that are too large on their own
	overBudgetReasons map[model.ObjectName]string // policies that do not fit alongside the others
	plan              *policy.Plan                // nil without policies, and after a failed rebuild
	inSync            bool                        // the kernel matches the plan, or has no table and needs none
	needsConnReset    bool                        // open connections may have become forbidden
	lastComparedAt    time.Time                   // when the kernel's elements last matched the plan
}

// Open connects to each node's netlink. It changes nothing, so the tables of a previous process stay active until the
// first Update.
func Open(cfg Config) (*Applier, error) {
	a := &Applier{
		cfg:             cfg,
		policies:        map[model.ObjectName]*model.NetworkPolicy{},
		members:         map[netip.Addr]*policy.Member{},
		tooLargeReasons: map[model.ObjectName]string{},
	}

	for _, n := range cfg.Nodes {
		conn, err := nfnl.Open(n.Netns)
		if err != nil {
			a.Close()
			return nil, fmt.Errorf("node %s: %w", n.Name, err)
		}
		if n.Commit == nil {
			n.Commit = conn.Commit
		}

		// In an IPv4-only cluster, pods could bypass policies by reaching the node over link-local IPv6.
		ipv4Only := len(n.Families) == 1 && n.Families[0].ClusterDNS.Is4()
		blocksIPv6FromPods := ipv4Only && !cfg.Audit && netns.HasIPv6()
		a.nodes = append(a.nodes, &node{Node: n, conn: conn, auditOnly: cfg.Audit, blocksIPv6FromPods: blocksIPv6FromPods})
	}
	return a, nil
}

// Close closes the netlink connections. The tables stay active.
func (a *Applier) Close() {
	for _, n := range a.nodes {
		n.conn.Close()
	}
}

// Update applies changes, and returns once they are enforced on all nodes. After an error, the next call tries again.
func (a *Applier) Update(changes policy.Changes) error {
	a.mu.Lock()
	defer a.mu.Unlock()

	changes.Policies = maps.Clone(changes.Policies) // recordPolicies modifies the map
	retryOverBudget := a.recordPolicies(changes.Policies)
	a.recordMembers(changes.Members)

	switch {
	case a.plan == nil && a.inSync && len(a.policies) == 0:
		return nil // there are no policies, and no tables to remove
	case a.plan == nil || len(a.policies) == 0 || retryOverBudget:
		// There is no plan to update, the last policy is gone, or a quarantined policy may fit now.
		return catchPanic(a.rebuild)
	}

	// Usually only the changed elements are written. If that fails, the tables are replaced.
	err := catchPanic(func() error { return a.applySteps(a.plan.Update(changes)) })
	return a.rebuildOnError(err)
}

// recordPolicies stores the changed policies, and deletes those that are nil. A policy that is too large is replaced,
// also in changed, by one that fails closed. retryOverBudget is true if the change may make room for a policy that did
// not fit alongside the others.
func (a *Applier) recordPolicies(changed map[model.ObjectName]*model.NetworkPolicy) (retryOverBudget bool) {
	for name, p := range changed {
		a.needsConnReset = true // any change of a policy may forbid open connections
		if len(a.overBudgetReasons) > 0 && a.policies[name] != nil {
			retryOverBudget = true
		}

		// Forget why the previous version of the policy was too large.
		delete(a.tooLargeReasons, name)
		delete(a.overBudgetReasons, name)
		if p == nil {
			delete(a.policies, name)
			continue
		}

		if reason := policy.TooLargeReason(p); reason != "" {
			a.tooLargeReasons[name] = reason
			changed[name] = new(netpol.FailClosed(*p))
		}
		a.policies[name] = changed[name]
	}
	return retryOverBudget
}

// recordMembers stores the changed members, and deletes those that are nil.
func (a *Applier) recordMembers(changed map[netip.Addr]*policy.Member) {
	for addr, m := range changed {
		// Changing or deleting an existing member may forbid its open connections.
		a.needsConnReset = a.needsConnReset || a.members[addr] != nil
		a.members[addr] = m
		if m == nil {
			delete(a.members, addr)
		}
	}
}

// catchPanic calls f and converts a panic into an error. This is safe because the plan is discarded after any error.
func catchPanic(f func() error) (err error) {
	panicked := guard.Run(func() { err = f() })
	if panicked != nil {
		return panicked
	}
	return err
}

// QuarantinedPolicies returns the policies that fail closed because they do not fit, each with the reason.
func (a *Applier) QuarantinedPolicies() map[model.ObjectName]string {
	a.mu.Lock()
	defer a.mu.Unlock()
	reasons := maps.Clone(a.tooLargeReasons)
	maps.Copy(reasons, a.overBudgetReasons)
	return reasons
}

// DeniesEgress reports whether the policies deny a TCP connection from a pod. It also returns true if the state of the
// kernel is unknown.
func (a *Applier) DeniesEgress(pod netip.Addr, to netip.AddrPort) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.plan == nil {
		return !a.inSync
	}
	return !a.plan.Allows(netpol.Egress, pod, to.Addr(), model.TCP, to.Port())
}

// applySteps applies each step to all nodes before it starts the next. If planning failed with planErr, it only returns
// that error.
func (a *Applier) applySteps(steps []policy.Step, planErr error) error {
	if planErr != nil {
		return planErr
	}

	for i, step := range steps {
		if i > 0 {
			waitForInFlightPackets()
		}
		err := a.forEachNode(func(n *node) error { return n.applyStep(step) })
		if err != nil {
			return err
		}
	}
	return nil
}

func (a *Applier) forEachNode(do func(*node) error) error {
	for _, n := range a.nodes {
		if err := do(n); err != nil {
			return fmt.Errorf("node %s: %w", n.Name, err)
		}
	}
	return nil
}

// waitForInFlightPackets blocks until the kernel has finished the packets that it is currently processing. It uses
// membarrier(2), which waits for an RCU grace period. Kernels with nohz_full reject the call, so it sleeps instead.
func waitForInFlightPackets() {
	const membarrierCmdGlobal = 1
	if _, _, errno := unix.Syscall(unix.SYS_MEMBARRIER, membarrierCmdGlobal, 0, 0); errno != 0 {
		time.Sleep(50 * time.Millisecond)
	}
}

// rebuildOnError logs cause and rebuilds the tables. It does nothing if cause is nil.
func (a *Applier) rebuildOnError(cause error) error {
	if cause == nil {
		return nil
	}
	a.cfg.Log.Warn("replacing the tables for NetworkPolicies", "error", cause)
	return catchPanic(a.rebuild)
}

// rebuild computes a new plan and replaces the tables, or only removes them if there are no policies. While the old and
// new tables are both active, a packet must pass both.
func (a *Applier) rebuild() error {
	// Until the rebuild succeeds, the state of the kernel is unknown.
	wasOverBudget := a.overBudgetReasons
	a.plan = nil
	a.inSync = false
	a.overBudgetReasons = nil

	var plan *policy.Plan
	if len(a.policies) > 0 {
		var err error
		if plan, err = a.prepareTables(wasOverBudget); err != nil {
			return err
		}
		waitForInFlightPackets() // let packets pass that the new proxy SNAT rule has missed
		if err := a.forEachNode((*node).activateTable); err != nil {
			return err
		}
	}

	if err := a.removeStaleTables(plan); err != nil {
		return err
	}

	a.plan = plan
	a.inSync = true
	a.needsConnReset = true
	a.lastComparedAt = time.Now()
	return nil
}

// removeStaleTables deactivates and then deletes the tables that are no longer in use. If plan is nil, that is all of
// them.
func (a *Applier) removeStaleTables(plan *policy.Plan) error {
	stale := map[*node][]nfnl.Table{}
	hasStale := false
	err := a.forEachNode(func(n *node) (err error) {
		if plan == nil {
			n.tableName = "" // no table is in use, so staleTables returns all of them
		}
		stale[n], err = n.staleTables()
		// Packets that entered before the new tables were active rely on the old ones. Wait for them, once for all nodes.
		if len(stale[n]) > 0 && !hasStale {
			hasStale = true
			waitForInFlightPackets()
		}
		return errors.Join(err, n.deactivateTables(stale[n]))
	})
	if err != nil || !hasStale {
		return err
	}

	// Delete the tables only when no packet is traversing them any more.
	waitForInFlightPackets()
	return a.forEachNode(func(n *node) error { return n.deleteTables(stale[n]) })
}

// maxSmallPolicyElements protects small policies from quarantine. If the kernel runs out of memory and no policy has
// more elements than this, policy size is not the cause.
const maxSmallPolicyElements = 1000

// prepareTables computes a plan and loads it into an inactive table on each node. If the policies do not fit into the
// plan or into the kernel, it quarantines the largest ones, which makes them fail closed, and tries again.
// wasOverBudget holds the policies that the previous rebuild has quarantined.
func (a *Applier) prepareTables(wasOverBudget map[model.ObjectName]string) (*policy.Plan, error) {
	policies := maps.Clone(a.policies)
	overBudget := map[model.ObjectName]string{}
	for round := 1; ; round++ {
		plan := policy.New()
		_, err := plan.Update(policy.Changes{Policies: policies, Members: a.members})
		reason := fmt.Sprintf("it is among the largest, and all together need more than %d elements, or too long to plan",
			policy.MaxElements)
		planFits := err == nil
		if planFits {
			err = a.forEachNode(func(n *node) error { return n.prepareTable(plan) })
			if err == nil {
				a.overBudgetReasons = overBudget
				return plan, nil
			}
			reason = "the kernel has no room for it: " + err.Error()
		}

		// Quarantine at least one more policy in each round, but give up if size is not the problem.
		largest, maxElements := plan.LargestPolicies(round)
		kernelFull := errors.Is(err, unix.ENOMEM) || errors.Is(err, unix.EMSGSIZE)
		causedBySize := !planFits || (kernelFull && maxElements > maxSmallPolicyElements)
		if len(largest) == 0 || !causedBySize {
			return nil, err
		}

		// Start with the policies that were quarantined last time. Otherwise a working policy of similar size could be
		// quarantined in their place.
		var previous []*model.NetworkPolicy
		for name := range wasOverBudget {
			if p := policies[name]; p != nil && round == 1 {
				previous = append(previous, p)
			}
		}
		if len(previous) > 0 {
			largest = previous
		}

		for _, p := range largest {
			name := model.ObjectName{Namespace: p.Namespace, Name: p.Name}
			policies[name] = new(netpol.FailClosed(*p))
			overBudget[name] = reason
		}
	}
}

// compareInterval is how often Reconcile compares all elements in the kernel with the plan.
const compareInterval = 5 * time.Minute

// Reconcile removes unused elements, and rebuilds the tables if another process has changed them. Call it every second.
func (a *Applier) Reconcile() error {
	a.mu.Lock()
	defer a.mu.Unlock()

	if a.plan == nil {
		return nil
	}

	err := a.forEachNode((*node).checkRules)
	if err == nil && a.plan.HasUnused() {
		waitForInFlightPackets()
		err = catchPanic(func() error { return a.applySteps(a.plan.Reap()) })
	}
	if err == nil && time.Since(a.lastComparedAt) > compareInterval {
		a.lastComparedAt = time.Now()
		err = a.forEachNode(func(n *node) error { return n.compareWithPlan(a.plan) })
	}
	return a.rebuildOnError(err)
}

// Diff describes how the kernel differs from the plan, by node name. Any difference makes the next Reconcile compare
// all elements.
func (a *Applier) Diff() map[string]string {
	a.mu.Lock()
	defer a.mu.Unlock()

	diffs := map[string]string{}
	if a.plan == nil {
		return diffs
	}

	for _, n := range a.nodes {
		if err := n.compareWithPlan(a.plan); err != nil {
			diffs[n.Name] = err.Error()
			a.lastComparedAt = time.Time{}
		}
	}
	return diffs
}
