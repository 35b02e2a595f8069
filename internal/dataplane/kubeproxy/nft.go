//go:build linux

package kubeproxy

import (
	"slices"

	"golang.org/x/sys/unix"

	"minato/internal/sys/nfnl"
)

// nftTables returns the tables of iptables-nft.
func nftTables(conn *nfnl.Conn, f nfnl.Family) (all []*table, err error) {
	chains, err := conn.AllChains(f)
	for _, name := range tableNames {
		t := &table{family: f, kind: "nft", name: name, store: nftStore{conn, f, name}}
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

// commented reports whether a rule has one of kube-proxy's comments. Versions of iptables store them in two ways.
func commented(r nfnl.Rule) bool {
	return slices.Contains(comments, r.Comment) || slices.ContainsFunc(r.Exprs, func(e nfnl.Expr) bool {
		return e.Name == "match" && slices.Contains(comments, nfnl.DecodeString(nfnl.Attr(e.Data, unix.NFTA_MATCH_INFO)))
	})
}

func (s nftStore) edit(plan func([]rule) change) (change, error) {
	all, err := s.conn.Rules(s.family, s.table, "")
	if err != nil {
		return change{}, err
	}

	var rules []rule
	for _, r := range all {
		rules = append(rules, rule{id: r.Handle, chain: r.Chain, target: r.JumpTarget(), commented: commented(r)})
	}

	c := plan(rules)
	b := nfnl.NewBatch()
	for _, r := range c.rules {
		b.DeleteRule(nfnl.Rule{Family: s.family, Table: s.table, Chain: r.chain, Handle: r.id})
	}

	for chain := range c.flushed {
		b.FlushChain(s.family, s.table, chain)
	}

	for chain := range c.deleted {
		b.DeleteChain(s.family, s.table, chain)
	}
	return c, s.conn.Commit(b)
}

// ownTable is the table of the nftables mode, in each family.
const ownTable = "kube-proxy"

func ownTableName(f nfnl.Family) string { return "nftables table " + f.String() + " " + ownTable }

// ownTables returns the families that have an ownTable.
func ownTables(conn *nfnl.Conn) (found []nfnl.Family, err error) {
	for _, f := range families {
		tables, err := conn.Tables(f)
		if err != nil {
			return nil, err
		}
		if slices.ContainsFunc(tables, func(t nfnl.Table) bool { return t.Name == ownTable }) {
			found = append(found, f)
		}
	}
	return found, nil
}

// unhookOwnTables makes the nftables mode translate no new connections. Its filters go at the same time, because they
// refuse connections to ClusterIPs that are not translated.
func unhookOwnTables(conn *nfnl.Conn) error {
	b := nfnl.NewBatch()
	for _, f := range families {
		chains, err := conn.Chains(f, ownTable)
		if err != nil {
			return err
		}
		for _, c := range chains {
			if c.Type != "" && c.Hook != nfnl.Postrouting {
				b.FlushChain(f, ownTable, c.Name)
			}
		}
	}
	return conn.Commit(b)
}

func (c *cleanup) ownTables(conn *nfnl.Conn) error {
	found, err := ownTables(conn)
	for _, f := range found {
		b := nfnl.NewBatch()
		b.DeleteTable(f, ownTable)
		if err := conn.Commit(b); err != nil {
			return err
		}
		c.report("removed %s", ownTableName(f))
	}
	return err
}
