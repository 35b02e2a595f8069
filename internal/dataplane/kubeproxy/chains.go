//go:build linux

package kubeproxy

import (
	"fmt"
	"slices"
	"strings"

	"minato/internal/sys/nfnl"
)

// iptablesTable is a table of iptables.
type iptablesTable struct {
	family  nfnl.Family
	variant string // "nft" or "legacy"
	name    string
	chains  []string
	store   ruleStore
}

// ruleStore is where the kernel keeps a table.
type ruleStore interface {
	// editRules reads the rules, and carries out the plan for them in one transaction. It may call plan twice.
	editRules(plan func([]iptablesRule) tableChange) (tableChange, error)
}

// iptablesRule is what matters of a rule of iptables.
type iptablesRule struct {
	id                  uint64 // for its store
	chain               string
	target              string // the chain to which it jumps, if any
	hasKubeProxyComment bool   // like kube-proxy's rules in the built-in chains
}

// tableChange is what is to be removed from a table.
type tableChange struct {
	deletedRules  []iptablesRule  // of the built-in chains
	flushedChains map[string]bool // chains that lose all their rules
	deletedChains map[string]bool // those of them that go themselves
	keptChains    []string        // kube-proxy's chains that stay
}

func (t *iptablesTable) String() string {
	program := "iptables"
	if t.family == nfnl.IPv6 {
		program = "ip6tables"
	}
	return fmt.Sprintf("table %s of %s-%s", t.name, program, t.variant)
}

var tableNames = []string{"nat", "filter", "mangle"}

const (
	markChain        = "KUBE-MARK-MASQ"
	postroutingChain = "KUBE-POSTROUTING"
)

// kubeProxyChains are the chains of the modes iptables and IPVS (k8s.io/kubernetes/pkg/proxy), by table. A final dash makes a
// name a prefix. Other chains that begin with KUBE- belong to the kubelet, such as KUBE-FIREWALL, or to kube-router.
var kubeProxyChains = map[string][]string{
	"nat": {"KUBE-SERVICES", "KUBE-NODEPORTS", "KUBE-NODE-PORT", "KUBE-LOAD-BALANCER", "KUBE-PROXY-CANARY", markChain,
		postroutingChain, "KUBE-SVC-", "KUBE-SVL-", "KUBE-SEP-", "KUBE-EXT-", "KUBE-FW-", "KUBE-XLB-"},
	"filter": {"KUBE-SERVICES", "KUBE-EXTERNAL-SERVICES", "KUBE-NODEPORTS", "KUBE-NODE-PORT", "KUBE-FORWARD",
		"KUBE-PROXY-FIREWALL", "KUBE-SOURCE-RANGES-FIREWALL", "KUBE-IPVS-FILTER", "KUBE-IPVS-OUT-FILTER",
		"KUBE-PROXY-CANARY"},
	"mangle": {"KUBE-PROXY-CANARY"},
}

// isKubeProxyChain reports whether a chain is kube-proxy's.
func (t *iptablesTable) isKubeProxyChain(chain string) bool {
	return slices.ContainsFunc(kubeProxyChains[t.name], func(own string) bool {
		return chain == own || (strings.HasSuffix(own, "-") && strings.HasPrefix(chain, own))
	})
}

// hasServices reports whether the table has the chain of a Service.
func (t *iptablesTable) hasServices() bool {
	return slices.ContainsFunc(t.chains, func(chain string) bool { return strings.HasPrefix(chain, "KUBE-SVC-") })
}

// hasLeftovers reports whether a cleanup would remove anything from the table.
func (t *iptablesTable) hasLeftovers() (found bool, err error) {
	if t.hasServices() { // then it may have too many rules to read them every minute
		return true, nil
	}
	_, err = t.store.editRules(func(rules []iptablesRule) tableChange {
		c := t.planRemoval(rules)
		found = len(c.deletedRules)+len(c.deletedChains) > 0 || slices.ContainsFunc(rules, func(r iptablesRule) bool { return c.flushedChains[r.chain] })
		return tableChange{}
	})
	return found, err
}

// kubeProxyComments are those of kube-proxy's rules in the built-in chains.
var kubeProxyComments = []string{"kubernetes service portals", "kubernetes externally-visible service portals",
	"kubernetes health check service ports", "kubernetes health check rules", "kubernetes forwarding rules",
	"kubernetes postrouting rules", "kubernetes load balancer firewall", "kubernetes ipvs access filter",
	"kube-proxy firewall rules"}

var builtInChains = []string{"PREROUTING", "INPUT", "FORWARD", "OUTPUT", "POSTROUTING"}

// isEntryRule reports whether kube-proxy has added a rule to a built-in chain.
func (t *iptablesTable) isEntryRule(r iptablesRule) bool {
	return r.hasKubeProxyComment && slices.Contains(builtInChains, r.chain) && r.target != markChain && t.isKubeProxyChain(r.target)
}

// planUnhook plans the removal of the rules by which new connections reach kube-proxy's translation.
func (t *iptablesTable) planUnhook(rules []iptablesRule) (c tableChange) {
	for _, r := range rules {
		if t.name == "nat" && t.isEntryRule(r) && r.target != postroutingChain {
			c.deletedRules = append(c.deletedRules, r)
		}
	}
	return c
}

// planRemoval plans the removal of all that is kube-proxy's. A chain to which a foreign rule jumps cannot be deleted, so it
// is only flushed. The CNI plugin portmap can jump to markChain to get its connections masqueraded. In that case,
// markChain and postroutingChain keep their rules.
func (t *iptablesTable) planRemoval(rules []iptablesRule) tableChange {
	needed := map[string]bool{}
	for _, r := range rules {
		if !t.isEntryRule(r) && !t.isKubeProxyChain(r.chain) {
			needed[r.target] = true
		}
	}

	intact := func(chain string) bool { return needed[markChain] && (chain == markChain || chain == postroutingChain) }
	c := tableChange{flushedChains: map[string]bool{}, deletedChains: map[string]bool{}}
	for _, r := range rules {
		if t.isEntryRule(r) && !intact(r.target) {
			c.deletedRules = append(c.deletedRules, r)
		}
	}

	for _, chain := range t.chains {
		switch {
		case !t.isKubeProxyChain(chain):
		case intact(chain):
			c.keptChains = append(c.keptChains, chain)
		case needed[chain]:
			c.keptChains, c.flushedChains[chain] = append(c.keptChains, chain), true
		default:
			c.flushedChains[chain], c.deletedChains[chain] = true, true
		}
	}
	return c
}
