//go:build linux

package nodes

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"
	"time"

	"minato/internal/sys/nfnl"
)

// The tables of iptables-legacy are not accessible over netlink. So if its filter table is in use, minato runs the
// iptables-legacy binary to insert the same accept rules as for iptables-nft.

const (
	legacyCheckInterval  = 3 * time.Second
	legacyCommandTimeout = 5 * time.Second
)

// iptablesLegacy is iptables-legacy or ip6tables-legacy in a namespace.
type iptablesLegacy struct {
	*nsHandle
	instance string
	ipv6     bool
}

func (l iptablesLegacy) command() string {
	if l.ipv6 {
		return "ip6tables-legacy"
	}
	return "iptables-legacy"
}

// inUse reports whether the filter table exists. It reads /proc, because running iptables-legacy would create the
// table.
func (l iptablesLegacy) inUse() bool {
	file := "/proc/thread-self/net/ip_tables_names" // missing if the kernel lacks legacy iptables
	if l.ipv6 {
		file = "/proc/thread-self/net/ip6_tables_names"
	}
	var tables []byte
	err := l.ns.Do(func() (err error) {
		tables, err = os.ReadFile(file)
		return err
	})
	return err == nil && slices.Contains(strings.Fields(string(tables)), filterTable)
}

func (l iptablesLegacy) isInstalled() bool {
	_, err := exec.LookPath(l.command())
	return err == nil
}

func (l iptablesLegacy) run(ctx context.Context, input, name string, args ...string) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, legacyCommandTimeout)
	defer cancel()
	var out, stderr strings.Builder
	cmd := exec.CommandContext(ctx, name, append(args, "--wait")...)
	cmd.Stdin = strings.NewReader(input)
	cmd.Stdout = &out
	cmd.Stderr = &stderr
	if err := l.ns.Do(cmd.Run); err != nil {
		return "", fmt.Errorf("run %s: %w: %s", name, err, strings.TrimSpace(stderr.String()))
	}
	return out.String(), nil
}

// listRules returns the lines of `iptables-legacy -S`, or none if the table is not in use or cannot be read here.
func (l iptablesLegacy) listRules(ctx context.Context) ([]string, error) {
	if !l.inUse() || !l.isInstalled() {
		return nil, nil
	}
	out, err := l.run(ctx, "", l.command(), "-S")
	return strings.Split(out, "\n"), err
}

// apply runs several iptables commands atomically, through iptables-restore.
func (l iptablesLegacy) apply(ctx context.Context, lines []string) error {
	if len(lines) == 0 {
		return nil
	}
	_, err := l.run(ctx, "*filter\n"+strings.Join(lines, "\n")+"\nCOMMIT\n", l.command()+"-restore", "--noflush")
	return err
}

func (l iptablesLegacy) commentMatch() string {
	return `-m comment --comment "` + ownerMark(l.instance) + `"`
}

// deleteCommands returns the lines that delete our rules from the chains whose names start with chain.
func (l iptablesLegacy) deleteCommands(rules []string, chain string) (lines []string) {
	for _, r := range rules {
		if strings.HasPrefix(r, "-A "+chain) && strings.Contains(r, l.commentMatch()) {
			lines = append(lines, "-D"+r[len("-A"):])
		}
	}
	return lines
}

// ensureAcceptRules reinserts our accept rules into each chain that has the wrong number of them; force reinserts them
// everywhere. It reports the user's rules that drop cluster traffic before it reaches ours.
func (l iptablesLegacy) ensureAcceptRules(
	ctx context.Context, b boundary, force bool,
) (found []HostProblem, err error) {
	rules, err := l.listRules(ctx)
	if err != nil || rules == nil {
		return nil, err
	}

	var lines []string
	for _, o := range []allowedChainTraffic{{chain: forwardChain, traffic: b.forwardedTraffic()},
		{chain: inputChain, traffic: b.inputTraffic()}, {chain: outputChain, traffic: b.trafficAtHook(nfnl.Output)}} {
		deleteOurs := l.deleteCommands(rules, o.chain+" ")
		// OUTPUT needs our rules only if its policy is DROP.
		if o.chain == outputChain && !slices.Contains(rules, "-P OUTPUT DROP") {
			continue
		}
		// deleteOurs has one entry for each of our existing rules. If none is missing, only look for blocking rules.
		if len(deleteOurs) == len(o.traffic) && !force {
			found = append(found, l.findBlockingRule(b, o.chain, rules)...)
			continue
		}
		lines = append(lines, deleteOurs...)
		// -I inserts at the top, so go backward to keep the order.
		for _, p := range slices.Backward(o.traffic) {
			lines = append(lines, "-I "+o.chain+" "+l.commentMatch()+" "+p.iptablesSyntax())
		}
	}
	return found, l.apply(ctx, lines)
}

// findBlockingRule reports a rule before ours that drops all traffic, or all traffic from the cluster.
func (l iptablesLegacy) findBlockingRule(b boundary, chain string, rules []string) []HostProblem {
	hook := nfnl.Forward
	paths := PodsToOutside | LANToServices
	problem := "pods do not reach the outside"
	if b.hostNode != nil {
		paths |= PodsToPods
	}

	if chain == inputChain {
		hook = nfnl.Input
		paths = PodsToHost
		problem = "pods do not reach the API"
	}

	cluster := b.trafficAtHook(hook)
	// Read the chain from the top. Skip LOG rules, which have no verdict, and the OUTPUT chain.
	for _, r := range rules {
		rule, ok := strings.CutPrefix(r, "-A "+chain+" ")
		match, target, _ := strings.Cut(rule, "-j ")
		if !ok || chain == outputChain || strings.HasPrefix(target, "LOG") {
			continue
		}
		if target != "DROP" && !strings.HasPrefix(target, "REJECT") {
			break // this rule may accept the traffic, so later ones prove nothing
		}

		// Report a drop rule that matches every packet, or exactly the cluster's traffic.
		if match == "" || match+"-j ACCEPT" == cluster[0].iptablesSyntax() {
			fix := joinCommands(cluster, l.command()+" -I "+chain+" ", trafficMatch.iptablesSyntax)
			return []HostProblem{{
				IsError:      true,
				BlockedPaths: paths,
				Text: fmt.Sprintf("the rule `%s` of %s drops packets, so %s; "+
					"change that, or run: %s", r, l.command(), problem, fix),
			}}
		}
	}
	return nil
}

func (w firewall) insertLegacyRules(ctx context.Context, force bool) (found []HostProblem, err error) {
	for _, b := range w.boundaries {
		some, failed := iptablesLegacy{w.nsHandle, w.instance, b.isIPv6()}.ensureAcceptRules(ctx, b, force)
		found = append(found, some...)
		err = errors.Join(err, failed)
	}
	return found, err
}

func (w firewall) removeLegacyRules(ctx context.Context) (err error) {
	for _, ipv6 := range []bool{false, true} {
		l := iptablesLegacy{w.nsHandle, w.instance, ipv6}
		rules, failed := l.listRules(ctx)
		err = errors.Join(err, failed, l.apply(ctx, l.deleteCommands(rules, "")))
	}
	return err
}

// legacyIPTablesNotices warns if the iptables-legacy filter table is in use, but the binary to edit it is not
// installed.
func (w firewall) legacyIPTablesNotices() (all []Notice) {
	for _, b := range w.boundaries {
		if l := (iptablesLegacy{w.nsHandle, w.instance, b.isIPv6()}); l.inUse() && !l.isInstalled() {
			all = append(all, Notice{"If the FORWARD chain of " + l.command() + " drops, the nodes do not reach the outside.",
				joinCommands(b.forwardedTraffic(), l.command()+" -I FORWARD ", trafficMatch.iptablesSyntax)})
		}
	}
	return all
}

// repairLegacyIPTables is the reconcile step for iptables-legacy. It runs less often than the others, because it starts
// a process.
func (n *Network) repairLegacyIPTables(ctx context.Context) (found []HostProblem, err error) {
	last := &n.reconciler.lastLegacyCheck
	if time.Since(last.checkedAt) >= legacyCheckInterval {
		last.problems, last.err = n.host.firewall().insertLegacyRules(ctx, false)
		last.checkedAt = time.Now()
	}
	return last.problems, last.err
}

type legacyIPTablesCheck struct {
	checkedAt time.Time
	problems  []HostProblem
	err       error
}
