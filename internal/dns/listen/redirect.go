package listen

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"
	"slices"

	"golang.org/x/sys/unix"

	"minato/internal/sys/netns"
	"minato/internal/sys/nfnl"
)

// RedirectTable is the name of the nftables table that holds the port redirects. It exists only while the server
// listens on a different port, because another process uses the configured port or may need it.
const RedirectTable = "minato-dns"

// redirect is a DNAT rule that sends packets from one port of an address to another port of the same address.
type redirect struct {
	addr             netip.Addr
	protocol         byte // IP protocol number
	fromPort, toPort uint16
}

// setRedirects replaces the redirects in a network namespace, atomically for each IP family. An empty list removes all
// redirects, including those left by a killed process. Established connections keep their translation.
func setRedirects(ns netns.NS, redirects []redirect) error {
	conn, err := nfnl.Open(ns)
	if err != nil {
		return fmt.Errorf("redirect port 53: %w", err)
	}
	defer conn.Close()

	for _, family := range []nfnl.Family{nfnl.IPv4, nfnl.IPv6} {
		tables, err := conn.Tables(family)
		if err != nil {
			return fmt.Errorf("redirect port 53: %w", err)
		}

		isOtherFamily := func(r redirect) bool { return r.addr.Is6() != (family == nfnl.IPv6) }
		familyRedirects := slices.DeleteFunc(slices.Clone(redirects), isOtherFamily)
		tableExists := slices.ContainsFunc(tables, func(t nfnl.Table) bool { return t.Name == RedirectTable })

		// Delete the table and create it again in one transaction.
		batch := nfnl.NewBatch()
		if tableExists {
			batch.DeleteTable(family, RedirectTable)
		}
		addRedirects(batch, family, familyRedirects)
		if batch.Len() == 0 {
			continue
		}
		if err := conn.Commit(batch); err != nil {
			return fmt.Errorf("redirect port 53: %w", err)
		}
	}
	return nil
}

// hasRedirects reports whether the prerouting and output chains both have a rule for the target port of each redirect.
func hasRedirects(conn *nfnl.Conn, redirects []redirect) (bool, error) {
	for _, r := range redirects {
		for _, chain := range []string{"prerouting", "output"} {
			rules, err := conn.Rules(nfnl.FamilyOf(r.addr), RedirectTable, chain)
			if err != nil || !slices.ContainsFunc(rules, r.matchesRule) {
				return false, err
			}
		}
	}
	return true, nil
}

// matchesRule reports whether an nftables rule translates to the redirect's target port. It looks for the two-byte
// immediate value in which ruleExprs stores that port.
func (r redirect) matchesRule(rule nfnl.Rule) bool {
	return slices.ContainsFunc(rule.Exprs, func(e nfnl.Expr) bool {
		value, _ := nfnl.DecodeData(nfnl.Attr(e.Data, unix.NFTA_IMMEDIATE_DATA))
		return e.Name == "immediate" && len(value) == 2 && binary.BigEndian.Uint16(value) == r.toPort
	})
}

// addRedirects adds the table with the redirect rules to a batch. Its chains run before the chains for Services,
// because the first chain that translates a connection wins.
func addRedirects(batch *nfnl.Batch, family nfnl.Family, redirects []redirect) {
	if len(redirects) == 0 {
		return
	}

	batch.AddTable(nfnl.Table{Family: family, Name: RedirectTable})
	for name, hook := range map[string]nfnl.Hook{"prerouting": nfnl.Prerouting, "output": nfnl.Output} {
		batch.AddChain(nfnl.Chain{
			Family:   family,
			Table:    RedirectTable,
			Name:     name,
			Type:     "nat",
			Hook:     hook,
			Priority: nfnl.PriorityServices - 1,
		})
		for _, r := range redirects {
			batch.AddRule(nfnl.Rule{Family: family, Table: RedirectTable, Chain: name, Exprs: r.ruleExprs(family)})
		}
	}
}

// ruleExprs returns the nftables expressions that match the redirect's protocol, address and port, and apply the DNAT.
func (r redirect) ruleExprs(family nfnl.Family) []nfnl.Expr {
	destOffset := uint32(16) // of the destination address in the IPv4 header (RFC 791, 3.1)
	if family == nfnl.IPv6 {
		destOffset = 24 // RFC 8200, 3
	}
	addr := r.addr.AsSlice()
	fromPort := binary.BigEndian.AppendUint16(nil, r.fromPort)
	toPort := binary.BigEndian.AppendUint16(nil, r.toPort)

	// Each match loads a field of the packet into register 0, and compares it.
	return []nfnl.Expr{
		nfnl.Meta(nfnl.MetaL4Proto, nfnl.R(0)),
		nfnl.Cmp(nfnl.Equal, nfnl.R(0), []byte{r.protocol}),

		nfnl.Payload(nfnl.NetworkHeader, destOffset, uint32(len(addr)), nfnl.R(0)),
		nfnl.Cmp(nfnl.Equal, nfnl.R(0), addr),

		nfnl.Payload(nfnl.TransportHeader, 2, 2, nfnl.R(0)), // destination port: 2 bytes at offset 2
		nfnl.Cmp(nfnl.Equal, nfnl.R(0), fromPort),

		// DNAT reads the new address and port from registers. An IPv6 address fills registers 0 to 3.
		nfnl.Immediate(nfnl.R(0), addr),
		nfnl.Immediate(nfnl.R(4), toPort),
		nfnl.DNAT(family, nfnl.R(0), nfnl.R(4)),
	}
}

// listenWithFallback opens a socket at addr. If the namespace is shared or the port is in use, it opens a free port of
// the same IP address instead. The caller must then redirect the original port.
func listenWithFallback[T any](addr netip.AddrPort, cfg Config, open func(netip.AddrPort) (T, error)) (T, error) {
	// A redirect would not work in these two cases, so the configured port is required. DNAT is not applied to packets for
	// a loopback address, or to packets that a Service has already translated to one of the host's addresses.
	if cfg.AddrsExist || addr.Addr().IsLoopback() {
		return open(addr)
	}

	anyPort := netip.AddrPortFrom(addr.Addr(), 0)
	if cfg.SharedNetns {
		return open(anyPort)
	}

	socket, err := open(addr)
	if errors.Is(err, unix.EADDRINUSE) {
		return open(anyPort)
	}
	return socket, err
}

// recordRedirect remembers that a redirect is needed if a socket is bound to a different port than the wanted one.
func (s *Sockets) recordRedirect(wanted netip.AddrPort, protocol byte, bound netip.AddrPort) {
	if bound.Port() == wanted.Port() {
		return
	}
	s.redirects = append(s.redirects, redirect{
		addr:     wanted.Addr(),
		protocol: protocol,
		fromPort: wanted.Port(),
		toPort:   bound.Port(),
	})
}

// installRedirects programs the recorded port redirects into nftables. Unless Config.SharedNetns is set, a redirect
// means that another program has taken the DNS port, so each one is logged as a warning.
func (s *Sockets) installRedirects() error {
	hasNonLoopbackAddr := slices.ContainsFunc(s.cfg.Addrs, func(addr netip.Addr) bool { return !addr.IsLoopback() })
	if s.cfg.AddrsExist || !hasNonLoopbackAddr {
		return nil
	}

	if !s.cfg.SharedNetns {
		for _, r := range s.redirects {
			s.cfg.Log.Warn("dns: another program has the port, so it is redirected; to end that, stop the program or let it "+
				"listen on other addresses, and restart",
				"address", netip.AddrPortFrom(r.addr, r.fromPort),
				"protocol", protocolName(r.protocol),
				"port", r.toPort,
				"see", fmt.Sprintf("ss -lnp 'sport = %d'", r.fromPort))
		}
	}
	return setRedirects(s.cfg.Netns, s.redirects)
}

func protocolName(p byte) string {
	if p == unix.IPPROTO_TCP {
		return "TCP"
	}
	return "UDP"
}
