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

	mu       sync.Mutex
	policies map[model.ObjectName]*model.NetworkPolicy // closed if they are too large by themselves
	members  map[netip.Addr]*policy.Member
	tooLarge map[model.ObjectName]string // with the reason; see netpol.FailClosed
	crowded  map[model.ObjectName]string // the same for those that do not fit beside the others
	plan     *policy.Plan                // nil if there are no policies, or if the kernel may differ
	settled  bool                        // the kernel has the plan, or rightly has no table
	narrowed bool                        // open connections may be forbidden by now
	compared time.Time                   // when all elements were last known to be right
}

// Open changes nothing yet, so the tables of an earlier process stay in force until the first Update.
func Open(cfg Config) (*Applier, error) {
	a := &Applier{
		cfg:      cfg,
		policies: map[model.ObjectName]*model.NetworkPolicy{},
		members:  map[netip.Addr]*policy.Member{},
		tooLarge: map[model.ObjectName]string{},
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
		fenced := len(n.Families) == 1 && n.Families[0].ClusterDNS.Is4() && !cfg.Audit && netns.HasIPv6()
		a.nodes = append(a.nodes, &node{Node: n, conn: conn, audit: cfg.Audit, fenced: fenced})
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
func (a *Applier) Update(c policy.Changes) error {
	a.mu.Lock()
	defer a.mu.Unlock()

	c.Policies = maps.Clone(c.Policies)
	mayFit := false
	for name, p := range c.Policies {
		a.narrowed = true
		mayFit = mayFit || (len(a.crowded) > 0 && a.policies[name] != nil)
		delete(a.tooLarge, name)
		delete(a.crowded, name)
		if p == nil {
			delete(a.policies, name)
			continue
		}
		if reason := policy.TooLargeReason(p); reason != "" {
			a.tooLarge[name], c.Policies[name] = reason, new(netpol.FailClosed(*p))
		}
		a.policies[name] = c.Policies[name]
	}

	for addr, m := range c.Members {
		a.narrowed = a.narrowed || a.members[addr] != nil
		a.members[addr] = m
		if m == nil {
			delete(a.members, addr)
		}
	}

	switch {
	case a.plan == nil && a.settled && len(a.policies) == 0:
		return nil
	case a.plan == nil || len(a.policies) == 0 || mayFit:
		return guarded(a.rebuild)
	}
	return a.repair(guarded(func() error { return a.apply(a.plan.Update(c)) }))
}

// guarded returns a panic as an error. After any error, the plan is discarded.
func guarded(f func() error) (err error) {
	if p := guard.Run(func() { err = f() }); p != nil {
		return p
	}
	return err
}

// QuarantinedPolicies returns the policies that grant nothing, each with the reason.
func (a *Applier) QuarantinedPolicies() map[model.ObjectName]string {
	a.mu.Lock()
	defer a.mu.Unlock()
	all := maps.Clone(a.tooLarge)
	maps.Copy(all, a.crowded)
	return all
}

// DeniesEgress reports whether the policies deny a pod's TCP connection, or whether that is not known.
func (a *Applier) DeniesEgress(pod netip.Addr, to netip.AddrPort) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.plan == nil {
		return !a.settled
	}
	return !a.plan.Allows(netpol.Egress, pod, to.Addr(), model.TCP, to.Port())
}

func (a *Applier) apply(steps []policy.Step, err error) error {
	for i := 0; i < len(steps) && err == nil; i++ {
		if i > 0 {
			awaitPackets()
		}
		err = a.each(func(n *node) error { return n.apply(steps[i]) })
	}
	return err
}

func (a *Applier) each(do func(*node) error) error {
	for _, n := range a.nodes {
		if err := do(n); err != nil {
			return fmt.Errorf("node %s: %w", n.Name, err)
		}
	}
	return nil
}

// awaitPackets returns when the kernel has finished all packets that it was working on: the barrier waits for a grace
// period of RCU.
func awaitPackets() {
	const global = 1 // MEMBARRIER_CMD_GLOBAL, which a kernel with nohz_full refuses
	if _, _, errno := unix.Syscall(unix.SYS_MEMBARRIER, global, 0, 0); errno != 0 {
		time.Sleep(50 * time.Millisecond)
	}
}

// repair replaces the tables if there is a cause.
func (a *Applier) repair(cause error) error {
	if cause == nil {
		return nil
	}
	a.cfg.Log.Warn("replacing the tables for NetworkPolicies", "error", cause)
	return guarded(a.rebuild)
}

// rebuild plans everything again. While the old and the new tables are both in force, they allow what both allow.
func (a *Applier) rebuild() error {
	wereCrowded := a.crowded
	a.plan = nil
	a.settled = false
	a.crowded = nil
	var plan *policy.Plan
	if len(a.policies) > 0 {
		var err error
		if plan, err = a.prepare(wereCrowded); err != nil {
			return err
		}
		awaitPackets() // until every proxy uses its address
		if err := a.each((*node).activate); err != nil {
			return err
		}
	}

	others := map[*node][]nfnl.Table{}
	found := false
	err := a.each(func(n *node) (err error) {
		if plan == nil {
			n.table = ""
		}
		others[n], err = n.others()
		if len(others[n]) > 0 && !found {
			found = true
			awaitPackets()
		}
		return errors.Join(err, n.deactivate(others[n]))
	})
	if err == nil && found {
		awaitPackets()
		err = a.each(func(n *node) error { return n.delete(others[n]) })
	}

	if err == nil {
		a.plan = plan
		a.settled = true
		a.narrowed = true
		a.compared = time.Now()
	}
	return err
}

// harmless is the number of elements up to which a policy is not the reason why the kernel has no room.
const harmless = 1000

// prepare closes the heaviest policies until the others fit into the plan and into the kernel. It begins with
// those that were closed before, so that no working policy takes their place by chance.
func (a *Applier) prepare(wereCrowded map[model.ObjectName]string) (*policy.Plan, error) {
	policies := maps.Clone(a.policies)
	crowded := map[model.ObjectName]string{}
	for round := 1; ; round++ {
		plan := policy.New()
		_, err := plan.Update(policy.Changes{Policies: policies, Members: a.members})
		reason := fmt.Sprintf("it is among the largest, and all together need more than %d elements, or too long to plan",
			policy.MaxElements)
		fits := err == nil
		if fits {
			err = a.each(func(n *node) error { return n.prepare(plan) })
			if err == nil {
				a.crowded = crowded
				return plan, nil
			}
			reason = "the kernel has no room for it: " + err.Error()
		}

		heaviest, most := plan.LargestPolicies(round)
		if len(heaviest) == 0 ||
			(fits && (most <= harmless || (!errors.Is(err, unix.ENOMEM) && !errors.Is(err, unix.EMSGSIZE)))) {
			return nil, err
		}

		var again []*model.NetworkPolicy
		for name := range wereCrowded {
			if p := policies[name]; p != nil && round == 1 {
				again = append(again, p)
			}
		}

		if len(again) > 0 {
			heaviest = again
		}

		for _, p := range heaviest {
			name := model.ObjectName{Namespace: p.Namespace, Name: p.Name}
			policies[name], crowded[name] = new(netpol.FailClosed(*p)), reason
		}
	}
}

// compareEvery is how often Tend compares all elements.
const compareEvery = 5 * time.Minute

// Reconcile removes unused elements, and repairs what other programs have changed. Call it every second.
func (a *Applier) Reconcile() error {
	a.mu.Lock()
	defer a.mu.Unlock()

	if a.plan == nil {
		return nil
	}

	err := a.each((*node).checkRules)
	if err == nil && a.plan.HasUnused() {
		awaitPackets()
		err = guarded(func() error { return a.apply(a.plan.Reap()) })
	}
	if err == nil && time.Since(a.compared) > compareEvery {
		a.compared, err = time.Now(), a.each(func(n *node) error { return n.compare(a.plan) })
	}
	return a.repair(err)
}

// Diff says how the kernel differs from the plan, by node.
func (a *Applier) Diff() map[string]string {
	a.mu.Lock()
	defer a.mu.Unlock()
	all := map[string]string{}
	for i := 0; a.plan != nil && i < len(a.nodes); i++ {
		if err := a.nodes[i].compare(a.plan); err != nil {
			all[a.nodes[i].Name], a.compared = err.Error(), time.Time{}
		}
	}
	return all
}
