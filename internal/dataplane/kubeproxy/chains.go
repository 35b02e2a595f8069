//go:build linux

package kubeproxy

import (
	"fmt"
	"slices"
	"strings"

	"minato/internal/sys/nfnl"
)

// table is a table of iptables.
type table struct {
	family nfnl.Family
	kind   string // "nft" or "legacy"
	name   string
	chains []string
	store  store
}

// store is where the kernel keeps a table.
type store interface {
	// edit reads the rules, and carries out the plan for them in one transaction. It may call plan twice.
	edit(plan func([]rule) change) (change, error)
}

// rule is what matters of a rule of iptables.
type rule struct {
	id        uint64 // for its store
	chain     string
	target    string // the chain to which it jumps, if any
	commented bool   // like kube-proxy's rules in the built-in chains
}

// change is what is to be removed from a table.
type change struct {
	rules   []rule          // of the built-in chains
	flushed map[string]bool // chains that lose all their rules
	deleted map[string]bool // those of them that go themselves
	kept    []string        // kube-proxy's chains that stay
}

func (t *table) String() string {
	program := "iptables"
	if t.family == nfnl.IPv6 {
		program = "ip6tables"
	}
	return fmt.Sprintf("table %s of %s-%s", t.name, program, t.kind)
}

var tableNames = []string{"nat", "filter", "mangle"}

const (
	markChain        = "KUBE-MARK-MASQ"
	postroutingChain = "KUBE-POSTROUTING"
)

// ownChains are the chains of the modes iptables and IPVS (k8s.io/kubernetes/pkg/proxy), by table. A final dash makes a
// name a prefix. Other chains that begin with KUBE- belong to the kubelet, such as KUBE-FIREWALL, or to kube-router.
var ownChains = map[string][]string{
	"nat": {"KUBE-SERVICES", "KUBE-NODEPORTS", "KUBE-NODE-PORT", "KUBE-LOAD-BALANCER", "KUBE-PROXY-CANARY", markChain,
		postroutingChain, "KUBE-SVC-", "KUBE-SVL-", "KUBE-SEP-", "KUBE-EXT-", "KUBE-FW-", "KUBE-XLB-"},
	"filter": {"KUBE-SERVICES", "KUBE-EXTERNAL-SERVICES", "KUBE-NODEPORTS", "KUBE-NODE-PORT", "KUBE-FORWARD",
		"KUBE-PROXY-FIREWALL", "KUBE-SOURCE-RANGES-FIREWALL", "KUBE-IPVS-FILTER", "KUBE-IPVS-OUT-FILTER",
		"KUBE-PROXY-CANARY"},
	"mangle": {"KUBE-PROXY-CANARY"},
}

// owns reports whether a chain is kube-proxy's.
func (t *table) owns(chain string) bool {
	return slices.ContainsFunc(ownChains[t.name], func(own string) bool {
		return chain == own || (strings.HasSuffix(own, "-") && strings.HasPrefix(chain, own))
	})
}

// hasServices reports whether the table has the chain of a Service.
func (t *table) hasServices() bool {
	return slices.ContainsFunc(t.chains, func(chain string) bool { return strings.HasPrefix(chain, "KUBE-SVC-") })
}

// hasLeftovers reports whether a cleanup would remove anything from the table.
func (t *table) hasLeftovers() (found bool, err error) {
	if t.hasServices() { // then it may have too many rules to read them every minute
		return true, nil
	}
	_, err = t.store.edit(func(rules []rule) change {
		c := t.removal(rules)
		found = len(c.rules)+len(c.deleted) > 0 || slices.ContainsFunc(rules, func(r rule) bool { return c.flushed[r.chain] })
		return change{}
	})
	return found, err
}

// comments are those of kube-proxy's rules in the built-in chains.
var comments = []string{"kubernetes service portals", "kubernetes externally-visible service portals",
	"kubernetes health check service ports", "kubernetes health check rules", "kubernetes forwarding rules",
	"kubernetes postrouting rules", "kubernetes load balancer firewall", "kubernetes ipvs access filter",
	"kube-proxy firewall rules"}

var builtIn = []string{"PREROUTING", "INPUT", "FORWARD", "OUTPUT", "POSTROUTING"}

// hooks reports whether kube-proxy has added a rule to a built-in chain.
func (t *table) hooks(r rule) bool {
	return r.commented && slices.Contains(builtIn, r.chain) && r.target != markChain && t.owns(r.target)
}

// unhook plans the removal of the rules by which new connections reach kube-proxy's translation.
func (t *table) unhook(rules []rule) (c change) {
	for _, r := range rules {
		if t.name == "nat" && t.hooks(r) && r.target != postroutingChain {
			c.rules = append(c.rules, r)
		}
	}
	return c
}

// removal plans the removal of all that is kube-proxy's. A chain to which a foreign rule jumps cannot be deleted, so it
// is only flushed. The CNI plugin portmap can jump to markChain to get its connections masqueraded. In that case,
// markChain and postroutingChain keep their rules.
func (t *table) removal(rules []rule) change {
	needed := map[string]bool{}
	for _, r := range rules {
		if !t.hooks(r) && !t.owns(r.chain) {
			needed[r.target] = true
		}
	}

	intact := func(chain string) bool { return needed[markChain] && (chain == markChain || chain == postroutingChain) }
	c := change{flushed: map[string]bool{}, deleted: map[string]bool{}}
	for _, r := range rules {
		if t.hooks(r) && !intact(r.target) {
			c.rules = append(c.rules, r)
		}
	}

	for _, chain := range t.chains {
		switch {
		case !t.owns(chain):
		case intact(chain):
			c.kept = append(c.kept, chain)
		case needed[chain]:
			c.kept, c.flushed[chain] = append(c.kept, chain), true
		default:
			c.flushed[chain], c.deleted[chain] = true, true
		}
	}
	return c
}
