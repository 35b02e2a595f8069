//go:build linux

package firewall

import (
	"fmt"
	"slices"

	"golang.org/x/sys/unix"

	"minato/internal/sys/netns"
	"minato/internal/sys/nfnl"
)

// ListBlockingChains returns the nftables chains of other firewalls that would block forwarded Service traffic. Such a
// chain drops all forwarded packets by default, and has no rule about NATed connections. The agent cannot fix them,
// because it adds rules only to iptables.
func ListBlockingChains(ns netns.NS) ([]string, error) {
	conn, err := nfnl.Open(ns)
	if err != nil {
		return nil, err
	}
	defer conn.Close()

	var names []string
	for _, family := range []nfnl.Family{nfnl.IPv4, nfnl.IPv6, unix.NFPROTO_INET} {
		tables, err := conn.Tables(family)
		if err != nil {
			return nil, err
		}

		for _, table := range tables {
			blocking, err := listBlockingChainsInTable(conn, family, table)
			if err != nil {
				return nil, err
			}
			names = append(names, blocking...)
		}
	}
	return names, nil
}

func listBlockingChainsInTable(conn *nfnl.Conn, family nfnl.Family, table nfnl.Table) ([]string, error) {
	chains, err := conn.Chains(family, table.Name)
	if err != nil {
		return nil, err
	}

	var names []string
	for _, chain := range chains {
		// Check only active base chains on the forward hook. Skip iptables' FORWARD chain, where minato adds its own rules.
		isForwardHook := chain.Type != "" && chain.Hook == nfnl.Forward
		isIPTables := family != unix.NFPROTO_INET && table.Name == filterTable && chain.Name == "FORWARD"
		if !isForwardHook || isIPTables || table.Dormant {
			continue
		}

		rules, err := conn.Rules(family, table.Name, chain.Name)
		if err != nil {
			return nil, err
		}
		dropsByDefault := chain.PolicyDrop || slices.ContainsFunc(rules, dropsEverything)
		// Assume that a chain that tests "ct status" accepts NATed connections.
		if dropsByDefault && !slices.ContainsFunc(rules, matchesConntrackStatus) {
			names = append(names, fmt.Sprint(family, " ", table.Name, " ", chain.Name))
		}
	}
	return names, nil
}

// dropsEverything reports whether a rule drops or rejects packets without any condition.
func dropsEverything(rule nfnl.Rule) bool {
	for _, e := range rule.Exprs {
		switch e.Name {
		case "counter", "log": // neither a condition nor a verdict
		case "immediate":
			_, verdict := nfnl.DecodeData(nfnl.Attr(e.Data, unix.NFTA_IMMEDIATE_DATA))
			return verdict != nil && verdict.Code == nfnl.Drop
		default: // any other expression is a reject, or else is assumed to be a condition
			return e.Name == "reject"
		}
	}
	return false
}

// matchesConntrackStatus reports whether a rule tests the conntrack status, as `ct status dnat accept` does.
func matchesConntrackStatus(rule nfnl.Rule) bool {
	return slices.ContainsFunc(rule.Exprs, func(e nfnl.Expr) bool {
		if e.Name != "ct" {
			return false
		}
		key := nfnl.DecodeU32(nfnl.Attr(e.Data, unix.NFTA_CT_KEY))
		return nfnl.CtKey(key) == nfnl.CtStatus
	})
}
