//go:build linux

// Package kernel enforces the plan of package policy on all nodes of an instance. It keeps a table of nftables on each
// while there are policies, and ends the connections that they forbid. The tables stay when the process ends.
//
//	kernel.go   the Applier: takes all nodes through each change, and sets policies aside that do not fit
//	node.go     the transactions of one node
//	rules.go    the sets and rules
//	flows.go    ends forbidden connections
//	proxy.go    the connections of the Ingress proxy
//	denials.go  reads what was denied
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

// Config is what an Applier works with.
type Config struct {
	Nodes []Node
	Audit bool // count denied packets, but let them pass
	Log   *slog.Logger
}

// Applier programs the nodes. It is safe for concurrent use.
type Applier struct {
	ProxyConnTracker
	cfg   Config
	nodes []*node

	mu                sync.Mutex
	policies          map[model.ObjectName]*model.NetworkPolicy // closed if they are too large by themselves
	members           map[netip.Addr]*policy.Member
	tooLargeReasons   map[model.ObjectName]string // with the reason; see netpol.FailClosed
	overBudgetReasons map[model.ObjectName]string // the same for those that do not fit beside the others
	plan              *policy.Plan                // nil if there are no policies, or if the kernel may differ
	inSync            bool                        // the kernel has the plan, or rightly has no table
	needsConnReset    bool                        // open connections may be forbidden by now
	comparedAt        time.Time                   // when all elements were last known to be right
}

// Open changes nothing yet, so the tables of an earlier process stay in force until the first Update.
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
		needsIPv6Fence := len(n.Families) == 1 && n.Families[0].ClusterDNS.Is4() && !cfg.Audit && netns.HasIPv6()
		a.nodes = append(a.nodes, &node{Node: n, conn: conn, audit: cfg.Audit, needsIPv6Fence: needsIPv6Fence})
	}
	return a, nil
}

// Close leaves the tables in force.
func (a *Applier) Close() {
	for _, n := range a.nodes {
		n.conn.Close()
	}
}

// Update returns when the changes are in force on all nodes. After an error, the next call tries again.
func (a *Applier) Update(changes policy.Changes) error {
	a.mu.Lock()
	defer a.mu.Unlock()

	changes.Policies = maps.Clone(changes.Policies)
	mayFit := false
	for name, p := range changes.Policies {
		a.needsConnReset = true
		mayFit = mayFit || (len(a.overBudgetReasons) > 0 && a.policies[name] != nil)
		delete(a.tooLargeReasons, name)
		delete(a.overBudgetReasons, name)
		if p == nil {
			delete(a.policies, name)
			continue
		}
		if reason := policy.TooLargeReason(p); reason != "" {
			a.tooLargeReasons[name], changes.Policies[name] = reason, new(netpol.FailClosed(*p))
		}
		a.policies[name] = changes.Policies[name]
	}

	for addr, m := range changes.Members {
		a.needsConnReset = a.needsConnReset || a.members[addr] != nil
		a.members[addr] = m
		if m == nil {
			delete(a.members, addr)
		}
	}

	switch {
	case a.plan == nil && a.inSync && len(a.policies) == 0:
		return nil
	case a.plan == nil || len(a.policies) == 0 || mayFit:
		return catchPanic(a.rebuild)
	}
	return a.rebuildOnError(catchPanic(func() error { return a.applySteps(a.plan.Update(changes)) }))
}

// catchPanic returns a panic as an error. After any error, the plan is discarded.
func catchPanic(f func() error) (err error) {
	if p := guard.Run(func() { err = f() }); p != nil {
		return p
	}
	return err
}

// QuarantinedPolicies returns the policies that grant nothing, each with the reason.
func (a *Applier) QuarantinedPolicies() map[model.ObjectName]string {
	a.mu.Lock()
	defer a.mu.Unlock()
	reasons := maps.Clone(a.tooLargeReasons)
	maps.Copy(reasons, a.overBudgetReasons)
	return reasons
}

// DeniesEgress reports whether the policies deny a pod's TCP connection, or whether that is not known.
func (a *Applier) DeniesEgress(pod netip.Addr, to netip.AddrPort) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.plan == nil {
		return !a.inSync
	}
	return !a.plan.Allows(netpol.Egress, pod, to.Addr(), model.TCP, to.Port())
}

func (a *Applier) applySteps(steps []policy.Step, err error) error {
	for i := 0; i < len(steps) && err == nil; i++ {
		if i > 0 {
			waitForInFlightPackets()
		}
		err = a.forEachNode(func(n *node) error { return n.applyStep(steps[i]) })
	}
	return err
}

func (a *Applier) forEachNode(do func(*node) error) error {
	for _, n := range a.nodes {
		if err := do(n); err != nil {
			return fmt.Errorf("node %s: %w", n.Name, err)
		}
	}
	return nil
}

// waitForInFlightPackets returns when the kernel has finished all packets that it was working on: the barrier waits for a grace
// period of RCU.
func waitForInFlightPackets() {
	const global = 1 // MEMBARRIER_CMD_GLOBAL, which a kernel with nohz_full refuses
	if _, _, errno := unix.Syscall(unix.SYS_MEMBARRIER, global, 0, 0); errno != 0 {
		time.Sleep(50 * time.Millisecond)
	}
}

// rebuildOnError replaces the tables if there is a cause.
func (a *Applier) rebuildOnError(cause error) error {
	if cause == nil {
		return nil
	}
	a.cfg.Log.Warn("replacing the tables for NetworkPolicies", "error", cause)
	return catchPanic(a.rebuild)
}

// rebuild plans everything again. While the old and the new tables are both in force, they allow what both allow.
func (a *Applier) rebuild() error {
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
		waitForInFlightPackets() // until every proxy uses its address
		if err := a.forEachNode((*node).activateTable); err != nil {
			return err
		}
	}

	stale := map[*node][]nfnl.Table{}
	hasStale := false
	err := a.forEachNode(func(n *node) (err error) {
		if plan == nil {
			n.tableName = ""
		}
		stale[n], err = n.staleTables()
		if len(stale[n]) > 0 && !hasStale {
			hasStale = true
			waitForInFlightPackets()
		}
		return errors.Join(err, n.deactivateTables(stale[n]))
	})
	if err == nil && hasStale {
		waitForInFlightPackets()
		err = a.forEachNode(func(n *node) error { return n.deleteTables(stale[n]) })
	}

	if err == nil {
		a.plan = plan
		a.inSync = true
		a.needsConnReset = true
		a.comparedAt = time.Now()
	}
	return err
}

// maxSmallPolicyElements is the number of elements up to which a policy is not the reason why the kernel has no room.
const maxSmallPolicyElements = 1000

// prepareTables closes the heaviest policies until the others fit into the plan and into the kernel. It begins with
// those that were closed before, so that no working policy takes their place by chance.
func (a *Applier) prepareTables(wasOverBudget map[model.ObjectName]string) (*policy.Plan, error) {
	policies := maps.Clone(a.policies)
	overBudget := map[model.ObjectName]string{}
	for round := 1; ; round++ {
		plan := policy.New()
		_, err := plan.Update(policy.Changes{Policies: policies, Members: a.members})
		reason := fmt.Sprintf("it is among the largest, and all together need more than %d elements, or too long to plan",
			policy.MaxElements)
		fits := err == nil
		if fits {
			err = a.forEachNode(func(n *node) error { return n.prepareTable(plan) })
			if err == nil {
				a.overBudgetReasons = overBudget
				return plan, nil
			}
			reason = "the kernel has no room for it: " + err.Error()
		}

		largest, maxElements := plan.LargestPolicies(round)
		if len(largest) == 0 ||
			(fits && (maxElements <= maxSmallPolicyElements || (!errors.Is(err, unix.ENOMEM) && !errors.Is(err, unix.EMSGSIZE)))) {
			return nil, err
		}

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
			policies[name], overBudget[name] = new(netpol.FailClosed(*p)), reason
		}
	}
}

// compareInterval is how often Tend compares all elements.
const compareInterval = 5 * time.Minute

// Reconcile removes unused elements, and repairs what other programs have changed. Call it every second.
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
	if err == nil && time.Since(a.comparedAt) > compareInterval {
		a.comparedAt, err = time.Now(), a.forEachNode(func(n *node) error { return n.compareWithPlan(a.plan) })
	}
	return a.rebuildOnError(err)
}

// Diff says how the kernel differs from the plan, by node.
func (a *Applier) Diff() map[string]string {
	a.mu.Lock()
	defer a.mu.Unlock()
	diffs := map[string]string{}
	for i := 0; a.plan != nil && i < len(a.nodes); i++ {
		if err := a.nodes[i].compareWithPlan(a.plan); err != nil {
			diffs[a.nodes[i].Name], a.comparedAt = err.Error(), time.Time{}
		}
	}
	return diffs
}
