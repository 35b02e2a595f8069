//go:build linux

package nodes

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"minato/internal/sys/nfnl"
)

// firewall lets cluster traffic through the host's iptables, where Docker and ufw set the FORWARD policy to DROP. An
// accept in our own nftables table cannot override a drop in another table. So minato inserts accept rules, marked with
// a comment, at the top of the iptables chains. It does not touch other firewalls.
type firewall struct {
	*nsHandle
	instance   string
	boundaries []boundary
}

// The filter table of iptables and its chains, as iptables-nft creates them. Docker reserves DOCKER-USER for other
// programs' rules.
const (
	filterTable  = "filter"
	forwardChain = "FORWARD"
	dockerChain  = "DOCKER-USER"
	inputChain   = "INPUT"
	outputChain  = "OUTPUT"
)

func hasChain(chains []nfnl.Chain, name string) bool {
	return slices.ContainsFunc(chains, func(ch nfnl.Chain) bool { return ch.Name == name })
}

// allowedChainTraffic is the traffic that one chain of iptables must accept.
type allowedChainTraffic struct {
	family  nfnl.Family
	chain   string
	traffic []trafficMatch
}

// allowedTrafficByChain returns the iptables chains that need accept rules, each with the traffic to accept.
func (w firewall) allowedTrafficByChain() (openings []allowedChainTraffic, err error) {
	for _, b := range w.boundaries {
		chains, err := w.nft.Chains(b.nftFamily(), filterTable)
		if err != nil {
			return nil, err
		}

		// Put our rules into DOCKER-USER instead of FORWARD, but only if FORWARD jumps to that chain.
		forward := forwardChain
		if hasChain(chains, dockerChain) && hasChain(chains, forwardChain) {
			rules, err := w.nft.Rules(b.nftFamily(), filterTable, forwardChain)
			if err != nil {
				return nil, err
			}
			if slices.ContainsFunc(rules, jumpsToDocker) { // `iptables -F` removes the jump
				forward = dockerChain
			}
		}

		for _, o := range []allowedChainTraffic{{b.nftFamily(), forward, b.forwardedTraffic()},
			{b.nftFamily(), inputChain, b.inputTraffic()},
			{b.nftFamily(), outputChain, b.trafficAtHook(nfnl.Output)}} {
			// OUTPUT needs accept rules only if its policy is DROP.
			needed := func(ch nfnl.Chain) bool { return ch.Name == o.chain && (ch.Name != outputChain || ch.PolicyDrop) }
			if slices.ContainsFunc(chains, needed) {
				openings = append(openings, o)
			}
		}
	}
	return openings, nil
}

func jumpsToDocker(r nfnl.Rule) bool { return r.JumpTarget() == dockerChain }

// allowClusterTraffic inserts accepting rules into the chains of iptables. It returns a notice for each other firewall
// that may drop the nodes' packets.
func (w firewall) allowClusterTraffic() ([]Notice, error) {
	if err := w.insertRules(); err != nil {
		return nil, err
	}
	// A failure with iptables-legacy must not block startup. Network.Run retries, and reports it.
	_, _ = w.insertLegacyRules(context.Background(), true)
	return w.foreignFirewallNotices()
}

// insertRules replaces our rules in iptables' chains.
func (w firewall) insertRules() error {
	openings, err := w.allowedTrafficByChain()
	if err != nil {
		return err
	}

	b := nfnl.NewBatch()
	if err := w.addRuleDeletions(b); err != nil {
		return err
	}

	for _, o := range openings {
		// Each rule is inserted at the top, so go backward to keep their order.
		for _, p := range slices.Backward(o.traffic) {
			b.InsertRule(nfnl.Rule{
				Family:  o.family,
				Table:   filterTable,
				Chain:   o.chain,
				Comment: ownerMark(w.instance),
				Exprs:   p.acceptRule(),
			})
		}
	}

	if err := w.nft.Commit(b); err != nil {
		return fmt.Errorf("let the nodes through the host's firewall: %w", err)
	}
	return nil
}

// repairRules reinserts our accept rules if a chain has the wrong number of them. It ignores their position, so that a
// rule that the user has inserted above ours stays in effect.
func (w firewall) repairRules() error {
	openings, err := w.allowedTrafficByChain()
	if err != nil {
		return err
	}

	for _, o := range openings {
		rules, err := w.nft.Rules(o.family, filterTable, o.chain)
		if err != nil {
			return err
		}
		ours := slices.DeleteFunc(rules, func(r nfnl.Rule) bool { return ruleComment(r) != ownerMark(w.instance) })
		if len(ours) != len(o.traffic) {
			return w.insertRules()
		}
	}
	return nil
}

// removeRules deletes our rules from all chains of iptables' filter table.
func (w firewall) removeRules() error {
	b := nfnl.NewBatch()
	if err := w.addRuleDeletions(b); err != nil {
		return err
	}
	return errors.Join(w.nft.Commit(b), w.removeLegacyRules(context.Background()))
}

func (w firewall) addRuleDeletions(b *nfnl.Batch) error {
	for _, family := range []nfnl.Family{nfnl.IPv4, nfnl.IPv6} {
		rules, err := w.nft.Rules(family, filterTable, "")
		if err != nil {
			return err
		}
		for _, r := range rules {
			if ruleComment(r) == ownerMark(w.instance) {
				b.DeleteRule(r)
			}
		}
	}
	return nil
}

// ruleComment returns the comment of a rule. It also looks for an iptables "comment" match (struct xt_comment_info),
// because iptables-restore stores comments in that form.
func ruleComment(r nfnl.Rule) string {
	for _, e := range r.Exprs {
		if e.Name == "match" && nfnl.DecodeString(nfnl.Attr(e.Data, unix.NFTA_MATCH_NAME)) == "comment" {
			return nfnl.DecodeString(nfnl.Attr(e.Data, unix.NFTA_MATCH_INFO))
		}
	}
	return r.Comment
}

// foreignFirewallNotices returns a notice for each firewall that minato does not manage, such as firewalld. Each notice
// has the commands that let the nodes' traffic through.
func (w firewall) foreignFirewallNotices() (notices []Notice, err error) {
	firewalldRejects := false // firewalld needs a notice only while it rejects cluster traffic
	h := &host{nsHandle: w.nsHandle, instance: w.instance, boundaries: w.boundaries}
	err = h.forEachBlockingChain(func(_ boundary, ch nfnl.Chain, _ HostProblem) {
		firewalldRejects = firewalldRejects || isFirewalld(ch.Table)
	})
	firewalldRejects = firewalldRejects || err != nil // if the check failed, show the notice to be safe

	var families []nfnl.Family
	for _, b := range w.boundaries {
		families = append(families, b.nftFamily())
	}

	for _, family := range append(families, nfnl.Inet) {
		tables, err := w.nft.Tables(family)
		if err != nil {
			return nil, err
		}

		for _, t := range tables {
			if isHarmlessTable(t) || (isFirewalld(t.Name) && !firewalldRejects) {
				continue
			}
			chains, err := w.nft.Chains(t.Family, t.Name)
			if err != nil {
				return nil, err
			}
			filtersForwarded := func(ch nfnl.Chain) bool { return ch.Type == "filter" && ch.Hook == nfnl.Forward }
			if i := slices.IndexFunc(chains, filtersForwarded); i >= 0 {
				notices = append(notices, w.boundaries[0].firewallNotice(t, chains[i].Name))
			}
		}
	}
	return append(notices, w.legacyIPTablesNotices()...), nil
}

// isHarmlessTable reports whether a table will not block the cluster. That holds for iptables' filter table, where
// minato inserts accept rules, and for the tables of minato, Docker and Kubernetes, which filter their own traffic.
func isHarmlessTable(t nfnl.Table) bool {
	return (t.Family != nfnl.Inet && t.Name == filterTable) || strings.HasPrefix(t.Name, "minato") ||
		strings.HasPrefix(t.Name, "docker-") || strings.HasPrefix(t.Name, "kube-")
}

// firewallNotice warns that a chain of another program may drop the nodes' packets, and says how to accept them.
func (b boundary) firewallNotice(t nfnl.Table, chain string) Notice {
	if isFirewalld(t.Name) {
		return Notice{"firewalld rejects what the nodes forward.", b.firewalldCommands}
	}
	return Notice{
		fmt.Sprintf("If the chain %s of the nftables table %s %s drops, the nodes do not reach the outside.", chain,
			t.Family, t.Name),
		joinCommands(b.forwardedTraffic(), fmt.Sprintf("nft insert rule %s %s %s ", t.Family, t.Name, chain),
			trafficMatch.nftSyntax),
	}
}

// joinCommands returns one command for each kind of traffic, made of prefix and the formatted match.
func joinCommands(traffic []trafficMatch, prefix string, format func(trafficMatch) string) string {
	var cmds []string
	for _, p := range traffic {
		cmds = append(cmds, prefix+format(p))
	}
	return strings.Join(cmds, "; ")
}
