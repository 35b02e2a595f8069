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

// module is a netfilter kernel module, with a rule that the kernel accepts only if the module is available.
type module struct {
	name, kernelOption string
	chainType          string // "filter" or "nat"
	testRule           []nfnl.Expr
	impact             string // see Feature.ImpactIfMissing
}

func (m module) toFeature(err error) Feature {
	return Feature{
		Name:            "module " + m.name,
		Module:          m.name,
		KernelOption:    m.kernelOption,
		ImpactIfMissing: m.impact,
		Err:             err,
	}
}

var nfTablesModule = module{name: "nf_tables", kernelOption: "NF_TABLES", chainType: "filter"}

// netfilterModules lists the kernel modules that minato's nftables rules need. Most are tested by adding a rule.
// nf_tables and nft_chain_nat have no testRule, and are tested by creating a "filter" or "nat" chain. Each of these two
// comes before the modules whose test needs such a chain.
func netfilterModules(f nfnl.Family) []module {
	register := nfnl.R(0)
	familyName := "ipv4"
	loadAddr := nfnl.Immediate(register, make([]byte, 4))
	if f == nfnl.IPv6 {
		familyName = "ipv6"
		loadAddr = nfnl.Immediate(register, make([]byte, 16))
	}

	return []module{
		nfTablesModule,
		// nft_counter is part of nf_tables since Linux 5.17.
		{name: "nft_counter", kernelOption: "NFT_COUNTER", chainType: "filter", testRule: []nfnl.Expr{nfnl.Counter()}},
		{name: "nft_ct", kernelOption: "NFT_CT", chainType: "filter", testRule: []nfnl.Expr{nfnl.Ct(nfnl.CtState, register)}},
		{
			name:         "nft_numgen",
			kernelOption: "NFT_NUMGEN",
			chainType:    "filter",
			testRule:     []nfnl.Expr{nfnl.Random(2, register)},
		},
		{
			name:         "nft_reject_" + familyName,
			kernelOption: "NFT_REJECT",
			chainType:    "filter",
			testRule:     []nfnl.Expr{nfnl.RejectPortUnreachable(f)},
		},
		{
			name:         "nft_dup_" + familyName,
			kernelOption: "NFT_DUP_" + strings.ToUpper(familyName),
			chainType:    "filter",
			testRule:     []nfnl.Expr{loadAddr, nfnl.Duplicate(register)},
			impact: "connections break when a LoadBalancer IP moves to another node, " +
				"and direct server return is unavailable",
		},
		{
			name:         "nft_compat",
			kernelOption: "NFT_COMPAT",
			chainType:    "filter",
			testRule:     []nfnl.Expr{xtables.MatchState(xtables.StateEstablishedRelated).Expr()},
			impact:       "minato cannot open the firewall of iptables, ufw or Docker",
		},
		{name: "nft_chain_nat", kernelOption: "NFT_NAT", chainType: "nat"},
		{name: "nft_nat", kernelOption: "NFT_NAT", chainType: "nat", testRule: []nfnl.Expr{loadAddr, nfnl.SNAT(f, register)}},
		{name: "nft_masq", kernelOption: "NFT_MASQ", chainType: "nat", testRule: []nfnl.Expr{nfnl.Masquerade()}},
	}
}

// probeModules commits a test rule for each kernel module, lists the conntrack table, and returns the modules that are
// missing.
func probeModules(c *nfnl.Conn, f nfnl.Family) (missing []Feature) {
	for _, m := range netfilterModules(f) {
		if m.name == "nft_numgen" && c.LacksExpr(f, m.testRule...) {
			m.testRule = nfnl.HashedRandom(2, nfnl.R(0)) // minato can use nft_hash instead, so test that
		}

		chain := nfnl.Chain{Family: f, Table: "doctor", Name: m.name, Type: m.chainType, Hook: nfnl.Input}
		if m.chainType == "nat" {
			chain.Hook = nfnl.Postrouting
		}

		b := nfnl.NewBatch()
		b.AddTable(nfnl.Table{Family: f, Name: chain.Table})
		b.AddChain(chain)
		b.AddRule(nfnl.Rule{Family: f, Table: chain.Table, Chain: chain.Name, Exprs: m.testRule})
		if err := c.Commit(b); err != nil {
			missing = append(missing, m.toFeature(err))
			if m.testRule == nil { // even an empty chain fails, so the remaining tests would fail too
				return missing
			}
		}
	}

	// Listing the conntrack entries tests nf_conntrack_netlink; the entries are not needed.
	if err := c.Flows(f, unix.IPPROTO_UDP, func(nfnl.Flow) {}); err != nil {
		if errors.Is(err, unix.EINVAL) { // nfnetlink returns EINVAL for a missing subsystem
			err = unix.EOPNOTSUPP
		}
		missing = append(missing, module{name: "nf_conntrack_netlink", kernelOption: "NF_CT_NETLINK"}.toFeature(err))
	}
	return missing
}

// probeServiceRules tests the kernel modules, and then installs every kind of Service rule. It returns the missing
// modules and the results of the rule tests. If a required module is missing, it skips the rule tests.
func probeServiceRules(c *nfnl.Conn, families []*rules.Family) (features []Feature) {
	b := nfnl.NewBatch()
	name := "rules for Services"
	var noNumgen, noFib bool
	// For each IP family, collect the missing modules without duplicates, and add sample rules to the batch.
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

	// Stop if a required module is missing. Only optional modules set ImpactIfMissing.
	if slices.ContainsFunc(features, func(f Feature) bool { return f.ImpactIfMissing == "" }) {
		return features
	}
	if noNumgen {
		name += ", without numgen"
	}
	if noFib {
		name += ", without fib"
	}

	serviceRules := Feature{Name: name, Err: c.Commit(b)}
	return append(features, serviceRules, probeTCPResets(c, families))
}

func probeTCPResets(c *nfnl.Conn, families []*rules.Family) Feature {
	b := nfnl.NewBatch()
	for _, f := range families {
		reset.InstallTable(b, f.ID)
	}
	return Feature{
		Name:            "TCP resets",
		ImpactIfMissing: reset.NoResetsWarning,
		Err:             cmp.Or(c.Commit(b), reset.CheckProbePermissions(netns.NS{})),
	}
}
