//go:build linux

package kubeproxy

import (
	"slices"

	"golang.org/x/sys/unix"

	"minato/internal/sys/nfnl"
)

// listNFTTables returns the tables of iptables-nft for one IP family.
func listNFTTables(conn *nfnl.Conn, family nfnl.Family) ([]*iptablesTable, error) {
	chains, err := conn.AllChains(family)

	var tables []*iptablesTable
	for _, name := range tableNames {
		store := nftStore{conn: conn, family: family, table: name}
		t := &iptablesTable{family: family, variant: "nft", name: name, store: store}
		for _, chain := range chains {
			if chain.Table == name {
				t.chains = append(t.chains, chain.Name)
			}
		}
		tables = append(tables, t)
	}
	return tables, err
}

// nftStore is the ruleStore for a table of iptables-nft.
type nftStore struct {
	conn   *nfnl.Conn
	family nfnl.Family
	table  string
}

// hasKubeProxyComment reports whether a rule of iptables-nft has one of kubeProxyComments. Depending on its version,
// iptables stores a comment either in the rule itself or as an xtables match.
func hasKubeProxyComment(rule nfnl.Rule) bool {
	if slices.Contains(kubeProxyComments, rule.Comment) {
		return true
	}

	return slices.ContainsFunc(rule.Exprs, func(e nfnl.Expr) bool {
		if e.Name != "match" {
			return false
		}
		comment := nfnl.DecodeString(nfnl.Attr(e.Data, unix.NFTA_MATCH_INFO))
		return slices.Contains(kubeProxyComments, comment)
	})
}

// editRules implements ruleStore.
func (s nftStore) editRules(plan func([]iptablesRule) tableChange) (tableChange, error) {
	listed, err := s.conn.Rules(s.family, s.table, "")
	if err != nil {
		return tableChange{}, err
	}

	var rules []iptablesRule
	for _, rule := range listed {
		rules = append(rules, iptablesRule{
			id:                  rule.Handle,
			chain:               rule.Chain,
			target:              rule.JumpTarget(),
			hasKubeProxyComment: hasKubeProxyComment(rule),
		})
	}
	change := plan(rules)

	b := nfnl.NewBatch()
	for _, rule := range change.deletedRules {
		b.DeleteRule(nfnl.Rule{Family: s.family, Table: s.table, Chain: rule.chain, Handle: rule.id})
	}
	for chain := range change.flushedChains {
		b.FlushChain(s.family, s.table, chain)
	}
	for chain := range change.deletedChains {
		b.DeleteChain(s.family, s.table, chain)
	}
	return change, s.conn.Commit(b)
}

// nftablesModeTable is the name of the table that kube-proxy's nftables mode creates for each IP family.
const nftablesModeTable = "kube-proxy"

func describeNFTablesModeTable(family nfnl.Family) string {
	return "nftables table " + family.String() + " " + nftablesModeTable
}

// findNFTablesModeTables returns the IP families in which nftablesModeTable exists.
func findNFTablesModeTables(conn *nfnl.Conn) ([]nfnl.Family, error) {
	var withTable []nfnl.Family
	for _, family := range families {
		tables, err := conn.Tables(family)
		if err != nil {
			return nil, err
		}
		if slices.ContainsFunc(tables, func(t nfnl.Table) bool { return t.Name == nftablesModeTable }) {
			withTable = append(withTable, family)
		}
	}
	return withTable, nil
}

// stopNFTablesModeDNAT stops the DNAT of new connections in kube-proxy's nftables mode, but keeps its masquerading. It
// flushes the filter chains in the same transaction, because they reject untranslated connections to ClusterIPs.
func stopNFTablesModeDNAT(conn *nfnl.Conn) error {
	b := nfnl.NewBatch()
	for _, family := range families {
		chains, err := conn.Chains(family, nftablesModeTable)
		if err != nil {
			return err
		}

		for _, chain := range chains {
			isBaseChain := chain.Type != ""
			if isBaseChain && chain.Hook != nfnl.Postrouting {
				b.FlushChain(family, nftablesModeTable, chain.Name)
			}
		}
	}
	return conn.Commit(b)
}

// removeNFTablesMode deletes the tables of kube-proxy's nftables mode.
func (c *cleanup) removeNFTablesMode(conn *nfnl.Conn) error {
	withTable, err := findNFTablesModeTables(conn)
	if err != nil {
		return err
	}

	for _, family := range withTable {
		b := nfnl.NewBatch()
		b.DeleteTable(family, nftablesModeTable)
		if err := conn.Commit(b); err != nil {
			return err
		}
		c.report("removed %s", describeNFTablesModeTable(family))
	}
	return nil
}
