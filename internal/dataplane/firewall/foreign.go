//go:build linux

package firewall

import (
	"fmt"
	"slices"

	"golang.org/x/sys/unix"

	"minato/internal/sys/netns"
	"minato/internal/sys/nfnl"
)

// ListBlockingChains lists the chains of other programs that stop all forwarded packets which they do not name, and
// have no rule about translated connections. The agent opens only iptables.
func ListBlockingChains(ns netns.NS) (names []string, err error) {
	conn, err := nfnl.Open(ns)
	if err != nil {
		return nil, err
	}
	defer conn.Close()

	for _, f := range []nfnl.Family{nfnl.IPv4, nfnl.IPv6, unix.NFPROTO_INET} {
		tables, err := conn.Tables(f)
		if err != nil {
			return nil, err
		}

		for _, t := range tables {
			chains, err := conn.Chains(f, t.Name)
			if err != nil {
				return nil, err
			}

			for _, c := range chains {
				opened := f != unix.NFPROTO_INET && t.Name == filterTable && c.Name == "FORWARD"
				if c.Type == "" || c.Hook != nfnl.Forward || t.Dormant || opened {
					continue
				}
				rules, err := conn.Rules(f, t.Name, c.Name)
				if err != nil {
					return nil, err
				}
				if (c.PolicyDrop || slices.ContainsFunc(rules, dropsEverything)) && !slices.ContainsFunc(rules, matchesConntrackStatus) {
					names = append(names, fmt.Sprint(f, " ", t.Name, " ", c.Name))
				}
			}
		}
	}
	return names, nil
}

func dropsEverything(r nfnl.Rule) bool {
	for _, e := range r.Exprs {
		switch e.Name {
		case "counter", "log":
		case "immediate":
			_, v := nfnl.DecodeData(nfnl.Attr(e.Data, unix.NFTA_IMMEDIATE_DATA))
			return v != nil && v.Code == nfnl.Drop
		default:
			return e.Name == "reject"
		}
	}
	return false
}

func matchesConntrackStatus(r nfnl.Rule) bool {
	return slices.ContainsFunc(r.Exprs, func(e nfnl.Expr) bool {
		return e.Name == "ct" && nfnl.CtKey(nfnl.DecodeU32(nfnl.Attr(e.Data, unix.NFTA_CT_KEY))) == nfnl.CtStatus
	})
}
