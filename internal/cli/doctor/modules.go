//go:build linux

package doctor

import (
	"cmp"
	"errors"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"minato/internal/dataplane/nftables/rules"
	"minato/internal/dataplane/reset"
	"minato/internal/sys/netns"
	"minato/internal/sys/nfnl"
	"minato/internal/sys/xtables"
)

// module is a kernel module of netfilter, with a rule that needs it.
type module struct {
	name, kernelOption string
	chainType          string // the type of the rule's chain
	rule               []nfnl.Expr
	impact             string // as in Feature
}

func (m module) toFeature(err error) Feature {
	return Feature{Name: "module " + m.name, Module: m.name, KernelOption: m.kernelOption, Impact: m.impact, Err: err}
}

var nfTablesModule = module{name: "nf_tables", kernelOption: "NF_TABLES", chainType: "filter"}

// netfilterModules lists the modules that minato's rules need. One without a rule brings the type of chain for those after it.
func netfilterModules(f nfnl.Family) []module {
	r := nfnl.R(0)
	ip := "ipv4"
	addr := nfnl.Immediate(r, make([]byte, 4))
	if f == nfnl.IPv6 {
		ip = "ipv6"
		addr = nfnl.Immediate(r, make([]byte, 16))
	}

	const iptables = "minato cannot open the firewall of iptables, ufw or Docker"
	return []module{
		nfTablesModule,
		{"nft_counter", "NFT_COUNTER", "filter", []nfnl.Expr{nfnl.Counter()}, ""}, // part of nf_tables from Linux 5.17 on
		{"nft_ct", "NFT_CT", "filter", []nfnl.Expr{nfnl.Ct(nfnl.CtState, r)}, ""},
		{"nft_numgen", "NFT_NUMGEN", "filter", []nfnl.Expr{nfnl.Random(2, r)}, ""},
		{"nft_reject_" + ip, "NFT_REJECT", "filter", []nfnl.Expr{nfnl.RejectPortUnreachable(f)}, ""},
		{"nft_dup_" + ip, "NFT_DUP_" + strings.ToUpper(ip), "filter", []nfnl.Expr{addr, nfnl.Duplicate(r)},
			"connections break when a LoadBalancer IP moves to another node, and direct server return is unavailable"},
		{"nft_compat", "NFT_COMPAT", "filter", []nfnl.Expr{xtables.MatchState(xtables.StateEstablishedRelated).Expr()},
			iptables},
		{"nft_chain_nat", "NFT_NAT", "nat", nil, ""},
		{"nft_nat", "NFT_NAT", "nat", []nfnl.Expr{addr, nfnl.SNAT(f, r)}, ""},
		{"nft_masq", "NFT_MASQ", "nat", []nfnl.Expr{nfnl.Masquerade()}, ""},
	}
}

// probeModules commits one rule for each kernel module, and returns the modules that are missing.
func probeModules(c *nfnl.Conn, f nfnl.Family) (missing []Feature) {
	for _, m := range netfilterModules(f) {
		if m.name == "nft_numgen" && c.LacksExpr(f, m.rule...) {
			m.rule = nfnl.HashedRandom(2, nfnl.R(0)) // nft_hash serves as well
		}

		chain := nfnl.Chain{Family: f, Table: "doctor", Name: m.name, Type: m.chainType, Hook: nfnl.Input}
		if m.chainType == "nat" {
			chain.Hook = nfnl.Postrouting
		}

		b := nfnl.NewBatch()
		b.AddTable(nfnl.Table{Family: f, Name: chain.Table})
		b.AddChain(chain)
		b.AddRule(nfnl.Rule{Family: f, Table: chain.Table, Chain: chain.Name, Exprs: m.rule})
		if err := c.Commit(b); err != nil {
			missing = append(missing, m.toFeature(err))
			if m.rule == nil {
				return missing
			}
		}
	}

	if err := c.Flows(f, unix.IPPROTO_UDP, func(nfnl.Flow) {}); err != nil {
		if errors.Is(err, unix.EINVAL) { // the answer of nfnetlink for a subsystem that it does not have
			err = unix.EOPNOTSUPP
		}
		missing = append(missing, module{name: "nf_conntrack_netlink", kernelOption: "NF_CT_NETLINK"}.toFeature(err))
	}
	return missing
}

// probeServiceRules installs every kind of rule for Services, unless a module for them is missing.
func probeServiceRules(c *nfnl.Conn, families []*rules.Family) (features []Feature) {
	b := nfnl.NewBatch()
	name := "rules for Services"
	var noNumgen, noFib bool
	for _, f := range families {
		for _, m := range probeModules(c, f.ID) {
			if !slices.ContainsFunc(features, func(known Feature) bool { return known.Name == m.Name }) {
				features = append(features, m)
			}
		}
		table := rules.Table{Family: f, Name: "services", MaxAffinityClients: 1, NodePortsOnAllAddrs: true}.AdaptToKernel(c)
		noNumgen = noNumgen || table.NoNumgen
		noFib = noFib || table.NoFib
		table.Install(b)
		table.AddSampleClasses(b)
	}

	if slices.ContainsFunc(features, func(f Feature) bool { return f.Impact == "" }) {
		return features
	}
	if noNumgen {
		name += ", without numgen"
	}
	if noFib {
		name += ", without fib"
	}
	return append(features, Feature{Name: name, Err: c.Commit(b)}, probeTCPResets(c, families))
}

func probeTCPResets(c *nfnl.Conn, families []*rules.Family) Feature {
	b := nfnl.NewBatch()
	for _, f := range families {
		reset.InstallTable(b, f.ID)
	}
	return Feature{
		Name:   "TCP resets",
		Impact: reset.UnavailableImpact,
		Err:    cmp.Or(c.Commit(b), reset.CheckProbePermissions(netns.NS{})),
	}
}
