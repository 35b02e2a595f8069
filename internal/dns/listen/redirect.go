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

// RedirectTable is the nf_tables table of a server that listens on another port, because another program has the usual
// one or may want it. Otherwise there is no such table.
const RedirectTable = "minato-dns"

// redirect sends packets for one port of an address to another port of it.
type redirect struct {
	addr             netip.Addr
	protocol         byte // of IP
	fromPort, toPort uint16
}

// setRedirects replaces the redirects of the namespace, in one step for each IP family. Without any it removes those
// that a killed process has left. Open connections keep their translation.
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

		familyRedirects := slices.DeleteFunc(slices.Clone(redirects), func(r redirect) bool { return r.addr.Is6() != (family == nfnl.IPv6) })
		batch := nfnl.NewBatch()
		if slices.ContainsFunc(tables, func(t nfnl.Table) bool { return t.Name == RedirectTable }) {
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

// hasRedirects reports whether both chains have a rule with the port of each redirect.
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

func (r redirect) matchesRule(rule nfnl.Rule) bool {
	return slices.ContainsFunc(rule.Exprs, func(e nfnl.Expr) bool {
		value, _ := nfnl.DecodeData(nfnl.Attr(e.Data, unix.NFTA_IMMEDIATE_DATA))
		return e.Name == "immediate" && len(value) == 2 && binary.BigEndian.Uint16(value) == r.toPort
	})
}

// addRedirects adds the table. Its chains come before those of the Service layer, because the first chain that
// translates a connection wins.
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

func (r redirect) ruleExprs(f nfnl.Family) []nfnl.Expr {
	offset := uint32(16) // of the destination in the header (RFC 791, 3.1)
	if f == nfnl.IPv6 {
		offset = 24 // RFC 8200, 3
	}
	addr := r.addr.AsSlice()
	port := func(p uint16) []byte { return binary.BigEndian.AppendUint16(nil, p) }
	return []nfnl.Expr{
		nfnl.Meta(nfnl.MetaL4Proto, nfnl.R(0)), nfnl.Cmp(nfnl.Equal, nfnl.R(0), []byte{r.protocol}),
		nfnl.Payload(nfnl.NetworkHeader, offset, uint32(len(addr)), nfnl.R(0)), nfnl.Cmp(nfnl.Equal, nfnl.R(0), addr),
		nfnl.Payload(nfnl.TransportHeader, 2, 2, nfnl.R(0)), nfnl.Cmp(nfnl.Equal, nfnl.R(0), port(r.fromPort)),
		nfnl.Immediate(nfnl.R(0), addr), nfnl.Immediate(nfnl.R(4), port(r.toPort)), nfnl.DNAT(f, nfnl.R(0), nfnl.R(4)),
	}
}

// listenWithFallback opens a socket at an address or, where the port is shared or another program has it, at a free port of the
// address, to which the port can be redirected.
func listenWithFallback[T any](addr netip.AddrPort, cfg Config, open func(netip.AddrPort) (T, error)) (T, error) {
	anyPort := netip.AddrPortFrom(addr.Addr(), 0)
	if cfg.AddrsExist || addr.Addr().IsLoopback() { // packets to loopback, or from a Service, are not translated again
		return open(addr)
	}
	if cfg.SharedNetns {
		return open(anyPort)
	}
	c, err := open(addr)
	if errors.Is(err, unix.EADDRINUSE) {
		return open(anyPort)
	}
	return c, err
}

// recordRedirect adds a redirect if a socket has another port than the usual one.
func (s *Sockets) recordRedirect(wanted netip.AddrPort, protocol byte, bound netip.AddrPort) {
	if bound.Port() != wanted.Port() {
		s.redirects = append(s.redirects, redirect{wanted.Addr(), protocol, wanted.Port(), bound.Port()})
	}
}

// installRedirects sends packets for the usual ports to the sockets.
func (s *Sockets) installRedirects() error {
	if s.cfg.AddrsExist || !slices.ContainsFunc(s.cfg.Addrs, func(a netip.Addr) bool { return !a.IsLoopback() }) {
		return nil
	}
	for _, r := range s.redirects {
		if !s.cfg.SharedNetns {
			s.cfg.Log.Warn("dns: another program has the port, so it is redirected; to end that, stop the program or let it "+
				"listen on other addresses, and restart", "address", netip.AddrPortFrom(r.addr, r.fromPort),
				"protocol", protocolName(r.protocol), "port", r.toPort, "see", fmt.Sprintf("ss -lnp 'sport = %d'", r.fromPort))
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
