//go:build linux

package kubeproxy

import (
	"slices"

	"golang.org/x/sys/unix"

	"minato/internal/sys/nfnl"
)

// listNFTTables returns the tables of iptables-nft.
func listNFTTables(conn *nfnl.Conn, f nfnl.Family) (all []*iptablesTable, err error) {
	chains, err := conn.AllChains(f)
	for _, name := range tableNames {
		t := &iptablesTable{family: f, variant: "nft", name: name, store: nftStore{conn, f, name}}
		for _, c := range chains {
			if c.Table == name {
				t.chains = append(t.chains, c.Name)
			}
		}
		all = append(all, t)
	}
	return all, err
}

// nftStore is a table of iptables-nft.
type nftStore struct {
	conn   *nfnl.Conn
	family nfnl.Family
	table  string
}

// hasKubeProxyComment reports whether a rule has one of kube-proxy's comments. Versions of iptables store them in two ways.
func hasKubeProxyComment(r nfnl.Rule) bool {
	return slices.Contains(kubeProxyComments, r.Comment) || slices.ContainsFunc(r.Exprs, func(e nfnl.Expr) bool {
		return e.Name == "match" && slices.Contains(kubeProxyComments, nfnl.DecodeString(nfnl.Attr(e.Data, unix.NFTA_MATCH_INFO)))
	})
}

func (s nftStore) editRules(plan func([]iptablesRule) tableChange) (tableChange, error) {
	all, err := s.conn.Rules(s.family, s.table, "")
	if err != nil {
		return tableChange{}, err
	}

	var rules []iptablesRule
	for _, r := range all {
		rules = append(rules, iptablesRule{id: r.Handle, chain: r.Chain, target: r.JumpTarget(), hasKubeProxyComment: hasKubeProxyComment(r)})
	}

	c := plan(rules)
	b := nfnl.NewBatch()
	for _, r := range c.deletedRules {
		b.DeleteRule(nfnl.Rule{Family: s.family, Table: s.table, Chain: r.chain, Handle: r.id})
	}

	for chain := range c.flushedChains {
		b.FlushChain(s.family, s.table, chain)
	}

	for chain := range c.deletedChains {
		b.DeleteChain(s.family, s.table, chain)
	}
	return c, s.conn.Commit(b)
}

// nftablesModeTable is the table of the nftables mode, in each family.
const nftablesModeTable = "kube-proxy"

func describeNFTablesModeTable(f nfnl.Family) string {
	return "nftables table " + f.String() + " " + nftablesModeTable
}

// findNFTablesModeTables returns the families that have an nftablesModeTable.
func findNFTablesModeTables(conn *nfnl.Conn) (found []nfnl.Family, err error) {
	for _, f := range families {
		tables, err := conn.Tables(f)
		if err != nil {
			return nil, err
		}
		if slices.ContainsFunc(tables, func(t nfnl.Table) bool { return t.Name == nftablesModeTable }) {
			found = append(found, f)
		}
	}
	return found, nil
}

// unhookNFTablesMode makes the nftables mode translate no new connections. Its filters go at the same time, because they
// refuse connections to ClusterIPs that are not translated.
func unhookNFTablesMode(conn *nfnl.Conn) error {
	b := nfnl.NewBatch()
	for _, f := range families {
		chains, err := conn.Chains(f, nftablesModeTable)
		if err != nil {
			return err
		}
		for _, c := range chains {
			if c.Type != "" && c.Hook != nfnl.Postrouting {
				b.FlushChain(f, nftablesModeTable, c.Name)
			}
		}
	}
	return conn.Commit(b)
}

func (c *cleanup) removeNFTablesMode(conn *nfnl.Conn) error {
	found, err := findNFTablesModeTables(conn)
	for _, f := range found {
		b := nfnl.NewBatch()
		b.DeleteTable(f, nftablesModeTable)
		if err := conn.Commit(b); err != nil {
			return err
		}
		c.report("removed %s", describeNFTablesModeTable(f))
	}
	return err
}
