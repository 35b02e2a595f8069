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

// iptables-legacy has tables of its own, which netlink neither shows nor changes, and which send no events. While its
// filter table is in use, it gets the same rules as iptables-nft, by its own commands.

const (
	legacyInterval = 3 * time.Second
	legacyTimeout  = 5 * time.Second
)

// legacy is iptables-legacy or ip6tables-legacy in a namespace.
type legacy struct {
	*space
	instance string
	ipv6     bool
}

func (l legacy) command() string {
	if l.ipv6 {
		return "ip6tables-legacy"
	}
	return "iptables-legacy"
}

// inUse reports whether the filter table exists. Any command would create it.
func (l legacy) inUse() bool {
	file := "/proc/thread-self/net/ip_tables_names" // only if the kernel has the interface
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

func (l legacy) installed() bool {
	_, err := exec.LookPath(l.command())
	return err == nil
}

func (l legacy) run(ctx context.Context, input, name string, args ...string) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, legacyTimeout)
	defer cancel()
	var out, complaint strings.Builder
	cmd := exec.CommandContext(ctx, name, append(args, "--wait")...)
	cmd.Stdin = strings.NewReader(input)
	cmd.Stdout = &out
	cmd.Stderr = &complaint
	if err := l.ns.Do(cmd.Run); err != nil {
		return "", fmt.Errorf("run %s: %w: %s", name, err, strings.TrimSpace(complaint.String()))
	}
	return out.String(), nil
}

// rules returns the lines of `iptables-legacy -S`, or none if the table is not in use or cannot be read here.
func (l legacy) rules(ctx context.Context) ([]string, error) {
	if !l.inUse() || !l.installed() {
		return nil, nil
	}
	out, err := l.run(ctx, "", l.command(), "-S")
	return strings.Split(out, "\n"), err
}

// apply runs lines with options of iptables in one step.
func (l legacy) apply(ctx context.Context, lines []string) error {
	if len(lines) == 0 {
		return nil
	}
	_, err := l.run(ctx, "*filter\n"+strings.Join(lines, "\n")+"\nCOMMIT\n", l.command()+"-restore", "--noflush")
	return err
}

func (l legacy) mark() string { return `-m comment --comment "` + owner(l.instance) + `"` }

// deletions returns the lines that delete our rules from the chains whose names start with chain.
func (l legacy) deletions(rules []string, chain string) (lines []string) {
	for _, r := range rules {
		if strings.HasPrefix(r, "-A "+chain) && strings.Contains(r, l.mark()) {
			lines = append(lines, "-D"+r[len("-A"):])
		}
	}
	return lines
}

// open inserts our rules into each chain that has too few or too many, or with anew into all. It returns findings about
// rules that the user has inserted before them.
func (l legacy) open(ctx context.Context, b border, anew bool) (found []HostProblem, err error) {
	rules, err := l.rules(ctx)
	if err != nil || rules == nil {
		return nil, err
	}

	var lines []string
	for _, o := range []opening{{chain: forwardChain, passages: b.forwarded()},
		{chain: inputChain, passages: b.received()}, {chain: outputChain, passages: b.passagesAt(nfnl.Output)}} {
		ours := l.deletions(rules, o.chain+" ")
		if o.chain == outputChain && !slices.Contains(rules, "-P OUTPUT DROP") {
			continue
		}
		if len(ours) == len(o.passages) && !anew {
			found = append(found, l.findBlocking(b, o.chain, rules)...)
			continue
		}
		lines = append(lines, ours...)
		for _, p := range slices.Backward(o.passages) {
			lines = append(lines, "-I "+o.chain+" "+l.mark()+" "+p.iptables())
		}
	}
	return found, l.apply(ctx, lines)
}

// findBlocking names a rule before ours that drops everything, or everything from the cluster.
func (l legacy) findBlocking(b border, chain string, rules []string) []HostProblem {
	hook := nfnl.Forward
	way := PodsToOutside | LANToServices
	problem := "pods do not reach the outside"
	if b.onHost != nil {
		way |= PodsToPods
	}

	if chain == inputChain {
		hook = nfnl.Input
		way = PodsToHost
		problem = "pods do not reach the API"
	}

	cluster := b.passagesAt(hook)
	for _, r := range rules {
		rule, ok := strings.CutPrefix(r, "-A "+chain+" ")
		match, target, _ := strings.Cut(rule, "-j ")
		if !ok || chain == outputChain || strings.HasPrefix(target, "LOG") {
			continue
		}
		if target != "DROP" && !strings.HasPrefix(target, "REJECT") {
			break // it may accept
		}

		if match == "" || match+"-j ACCEPT" == cluster[0].iptables() {
			cure := commands(cluster, l.command()+" -I "+chain+" ", passage.iptables)
			return []HostProblem{{
				Broken:       true,
				BlockedPaths: way,
				Text: fmt.Sprintf("the rule `%s` of %s drops packets, so %s; "+
					"change that, or run: %s", r, l.command(), problem, cure),
			}}
		}
	}
	return nil
}

// openLegacy opens iptables-legacy in all families.
func (w firewall) openLegacy(ctx context.Context, anew bool) (found []HostProblem, err error) {
	for _, b := range w.borders {
		some, failed := legacy{w.space, w.instance, b.ipv6()}.open(ctx, b, anew)
		found = append(found, some...)
		err = errors.Join(err, failed)
	}
	return found, err
}

// restoreLegacy deletes our rules.
func (w firewall) restoreLegacy(ctx context.Context) (err error) {
	for _, ipv6 := range []bool{false, true} {
		l := legacy{w.space, w.instance, ipv6}
		rules, failed := l.rules(ctx)
		err = errors.Join(err, failed, l.apply(ctx, l.deletions(rules, "")))
	}
	return err
}

// legacyNotices returns a notice if the filter table is in use, but its command is missing.
func (w firewall) legacyNotices() (all []Notice) {
	for _, b := range w.borders {
		if l := (legacy{w.space, w.instance, b.ipv6()}); l.inUse() && !l.installed() {
			all = append(all, Notice{"If the FORWARD chain of " + l.command() + " drops, the nodes do not reach the outside.",
				commands(b.forwarded(), l.command()+" -I FORWARD ", passage.iptables)})
		}
	}
	return all
}

// repairLegacy is the step for iptables-legacy. It runs less often than others, because it starts a process.
func (n *Network) repairLegacy(ctx context.Context) (found []HostProblem, err error) {
	last := &n.keeper.legacy
	if time.Since(last.at) >= legacyInterval {
		last.found, last.err = n.host.firewall().openLegacy(ctx, false)
		last.at = time.Now()
	}
	return last.found, last.err
}

// legacyResult is the outcome of the last look at iptables-legacy.
type legacyResult struct {
	at    time.Time
	found []HostProblem
	err   error
}
