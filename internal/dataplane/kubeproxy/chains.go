//go:build linux

package kubeproxy

import (
	"fmt"
	"slices"
	"strings"

	"minato/internal/sys/nfnl"
)

// iptablesTable is one table of iptables-nft or iptables-legacy, for one IP family.
type iptablesTable struct {
	family  nfnl.Family
	variant string // "nft" or "legacy"
	name    string
	chains  []string
	store   ruleStore
}

// ruleStore gives access to the rules of a table, in either variant of iptables.
type ruleStore interface {
	// editRules reads the rules, passes them to plan, and applies the resulting change in one transaction. It may call
	// plan twice.
	editRules(plan func([]iptablesRule) tableChange) (tableChange, error)
}

// iptablesRule holds the properties of a rule that the cleanup needs.
type iptablesRule struct {
	id                  uint64 // identifies the rule to its ruleStore
	chain               string
	target              string // the chain to which the rule jumps, if any
	hasKubeProxyComment bool   // the rule has one of kubeProxyComments
}

// tableChange lists the rules and chains to remove from a table.
type tableChange struct {
	deletedRules  []iptablesRule  // rules in the built-in chains
	flushedChains map[string]bool // chains that lose all their rules
	deletedChains map[string]bool // flushed chains that are also deleted
	keptChains    []string        // kube-proxy's chains that stay because other rules need them
}

func (t *iptablesTable) String() string {
	binary := "iptables"
	if t.family == nfnl.IPv6 {
		binary = "ip6tables"
	}
	return fmt.Sprintf("table %s of %s-%s", t.name, binary, t.variant)
}

// tableNames lists the iptables tables in which kube-proxy creates chains.
var tableNames = []string{"nat", "filter", "mangle"}

const (
	markMasqChain    = "KUBE-MARK-MASQ"
	postroutingChain = "KUBE-POSTROUTING"
)

// kubeProxyChains lists, by table, the chains that kube-proxy creates in iptables mode and IPVS mode
// (k8s.io/kubernetes/pkg/proxy). A name that ends in a dash is a prefix. Other chains that start with KUBE- belong to
// kube-router or to the kubelet, such as KUBE-FIREWALL.
var kubeProxyChains = map[string][]string{
	"nat": {
		"KUBE-SERVICES", "KUBE-NODEPORTS", "KUBE-NODE-PORT", "KUBE-LOAD-BALANCER", "KUBE-PROXY-CANARY",
		markMasqChain, postroutingChain,
		"KUBE-SVC-", "KUBE-SVL-", "KUBE-SEP-", "KUBE-EXT-", "KUBE-FW-", "KUBE-XLB-",
	},
	"filter": {
		"KUBE-SERVICES", "KUBE-EXTERNAL-SERVICES", "KUBE-NODEPORTS", "KUBE-NODE-PORT", "KUBE-FORWARD",
		"KUBE-PROXY-FIREWALL", "KUBE-SOURCE-RANGES-FIREWALL", "KUBE-IPVS-FILTER", "KUBE-IPVS-OUT-FILTER",
		"KUBE-PROXY-CANARY",
	},
	"mangle": {"KUBE-PROXY-CANARY"},
}

func (t *iptablesTable) isKubeProxyChain(chain string) bool {
	return slices.ContainsFunc(kubeProxyChains[t.name], func(name string) bool {
		isPrefix := strings.HasSuffix(name, "-")
		return chain == name || (isPrefix && strings.HasPrefix(chain, name))
	})
}

// hasServices reports whether the table has a chain for at least one Service.
func (t *iptablesTable) hasServices() bool {
	return slices.ContainsFunc(t.chains, func(chain string) bool { return strings.HasPrefix(chain, "KUBE-SVC-") })
}

// hasLeftovers reports whether a cleanup would remove anything from the table.
func (t *iptablesTable) hasLeftovers() (found bool, err error) {
	// Return early without reading the rules. This check runs every minute, and a table with Services may be huge.
	if t.hasServices() {
		return true, nil
	}

	_, err = t.store.editRules(func(rules []iptablesRule) tableChange {
		change := t.planRemoval(rules)
		flushesRules := slices.ContainsFunc(rules, func(r iptablesRule) bool { return change.flushedChains[r.chain] })
		found = flushesRules || len(change.deletedRules) > 0 || len(change.deletedChains) > 0
		return tableChange{} // dry run
	})
	return found, err
}

// kubeProxyComments lists the comments of the rules that kube-proxy adds to the built-in chains.
var kubeProxyComments = []string{
	"kubernetes service portals",
	"kubernetes externally-visible service portals",
	"kubernetes health check service ports",
	"kubernetes health check rules",
	"kubernetes forwarding rules",
	"kubernetes postrouting rules",
	"kubernetes load balancer firewall",
	"kubernetes ipvs access filter",
	"kube-proxy firewall rules",
}

var builtInChains = []string{"PREROUTING", "INPUT", "FORWARD", "OUTPUT", "POSTROUTING"}

// isJumpFromBuiltInChain reports whether a rule is one of kube-proxy's jumps from a built-in chain to its own chains.
func (t *iptablesTable) isJumpFromBuiltInChain(rule iptablesRule) bool {
	if !rule.hasKubeProxyComment || !slices.Contains(builtInChains, rule.chain) {
		return false
	}
	return rule.target != markMasqChain && t.isKubeProxyChain(rule.target)
}

// planStopDNAT returns the change that stops kube-proxy's DNAT of new connections, but keeps its masquerading.
func (t *iptablesTable) planStopDNAT(rules []iptablesRule) tableChange {
	var change tableChange
	for _, rule := range rules {
		if t.name == "nat" && t.isJumpFromBuiltInChain(rule) && rule.target != postroutingChain {
			change.deletedRules = append(change.deletedRules, rule)
		}
	}
	return change
}

// planRemoval returns the change that removes all of kube-proxy's rules and chains. A chain that another program's rule
// jumps to cannot be deleted, so it is only flushed.
func (t *iptablesTable) planRemoval(rules []iptablesRule) tableChange {
	// Find the chains to which the rules of other programs jump.
	usedByOthers := map[string]bool{}
	for _, rule := range rules {
		if !t.isJumpFromBuiltInChain(rule) && !t.isKubeProxyChain(rule.chain) {
			usedByOthers[rule.target] = true
		}
	}

	// The CNI plugin portmap can jump to markMasqChain to get its connections masqueraded. That needs the rules of both
	// markMasqChain and postroutingChain.
	keepsRules := func(chain string) bool {
		return usedByOthers[markMasqChain] && (chain == markMasqChain || chain == postroutingChain)
	}

	change := tableChange{flushedChains: map[string]bool{}, deletedChains: map[string]bool{}}
	for _, rule := range rules {
		if t.isJumpFromBuiltInChain(rule) && !keepsRules(rule.target) {
			change.deletedRules = append(change.deletedRules, rule)
		}
	}

	for _, chain := range t.chains {
		if !t.isKubeProxyChain(chain) {
			continue
		}
		switch {
		case keepsRules(chain):
			change.keptChains = append(change.keptChains, chain)
		case usedByOthers[chain]:
			change.keptChains = append(change.keptChains, chain)
			change.flushedChains[chain] = true
		default:
			change.flushedChains[chain] = true
			change.deletedChains[chain] = true
		}
	}
	return change
}
