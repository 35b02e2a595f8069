//go:build linux

// Package ruleeval finds out whether the host's firewall drops a packet, without sending one.
//
// A test packet on the forward path would leave the machine. So this package evaluates the rules of other programs as
// the kernel would. A rule may depend on something unknown, such as a mark or a rate. Then both outcomes are followed,
// and the packet counts as dropped only if no outcome accepts it.
package ruleeval

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"net"
	"net/netip"
	"slices"

	"golang.org/x/sys/unix"

	"minato/internal/sys/nfnl"
	"minato/internal/sys/xtables"
)

// Packet describes the packets to evaluate. A zero field means "unknown", but a zero In or Out means "no interface".
type Packet struct {
	Hook        nfnl.Hook
	In, Out     Link
	Src, Dst    netip.Prefix
	Protocol    byte
	Port        uint16 // the destination port
	established bool   // it belongs to a connection that exists
	IsDNAT      bool   // its connection has DNAT
}

// Link identifies a network interface.
type Link struct {
	Name  string
	Index int
}

// Reply returns the packets that answer p.
func (p Packet) Reply() Packet {
	r := Packet{
		Hook:        p.Hook,
		In:          p.Out,
		Out:         p.In,
		Src:         p.Dst,
		Dst:         p.Src,
		Protocol:    p.Protocol,
		established: true,
		IsDNAT:      p.IsDNAT,
	}
	if p.Hook == nfnl.Input {
		r.Hook = nfnl.Output
	}
	return r
}

// Bits of `ct state`, which iptables' --ctstate shares.
const (
	stateEstablished = 1 << 1
	stateNew         = 1 << 3
)

func (p Packet) conntrackState() uint32 {
	if p.established {
		return stateEstablished
	}
	return stateNew
}

// Outcome lists what a chain may do with a packet. If it can neither accept nor return, it certainly drops the packet.
type Outcome struct {
	mayAccept, mayReturn bool
	droppedBy            string // the last rule that may drop it
}

// Evaluator follows one packet through one table.
type Evaluator struct {
	Packet
	family   nfnl.Family // the packet's IP family
	conn     *nfnl.Conn
	table    nfnl.Table
	visited  map[string]Outcome // cached outcomes by chain name
	sets     []nfnl.Set
	firstErr error
}

// NewEvaluator returns an evaluator for the table of a chain.
func NewEvaluator(conn *nfnl.Conn, family nfnl.Family, ch nfnl.Chain, p Packet) *Evaluator {
	return &Evaluator{
		Packet:  p,
		family:  family,
		conn:    conn,
		table:   nfnl.Table{Family: ch.Family, Name: ch.Table},
		visited: map[string]Outcome{},
	}
}

// VisitedChains returns the outcome of each chain that the packet has passed.
func (e *Evaluator) VisitedChains() map[string]Outcome { return e.visited }

// FindDroppingRule names the rule or chain policy that drops the packet in base chain ch. It returns "" if the packet
// may pass.
func (e *Evaluator) FindDroppingRule(ch nfnl.Chain) (string, error) {
	o := e.evalChain(ch.Name)
	switch {
	case e.firstErr != nil, o.mayAccept, o.mayReturn && !ch.PolicyDrop:
		return "", e.firstErr
	case o.mayReturn:
		return "the policy of the chain " + ch.Name, nil
	}
	return o.droppedBy, nil
}

// evalChain returns what a chain may do with the packet, and caches the result. If it is uncertain whether a rule
// matches, both cases count: the rule's verdict, and the verdicts of the later rules.
func (e *Evaluator) evalChain(name string) (o Outcome) {
	if known, ok := e.visited[name]; ok {
		return known
	}

	e.visited[name] = Outcome{mayAccept: true} // placeholder that stops endless recursion if concurrent edits form a loop
	defer func() { e.visited[name] = o }()

	rules, err := e.conn.Rules(e.table.Family, e.table.Name, name)
	e.recordError(err)
	for i, r := range rules {
		verdict, surelyMatches := e.evalRule(r)
		if verdict == nil {
			continue
		}

		endsChain := true
		switch verdict.Code {
		case nfnl.Drop:
			o.droppedBy = fmt.Sprintf("rule %d of the chain %s", i+1, name)
		case nfnl.Return:
			o.mayReturn = true
		case unix.NFT_CONTINUE:
			endsChain = false
		case nfnl.Jump, nfnl.Goto:
			inner := e.evalChain(verdict.Chain)
			if inner.droppedBy != "" {
				o.droppedBy = inner.droppedBy
			}
			o.mayAccept = o.mayAccept || inner.mayAccept
			// If the target chain returns, a goto returns from this chain too, and a jump continues with the next rule.
			o.mayReturn = o.mayReturn || (verdict.Code == nfnl.Goto && inner.mayReturn)
			endsChain = verdict.Code == nfnl.Goto || !inner.mayReturn
		default:
			o.mayAccept = true
		}

		// Only certain drops are reported, so stop as soon as the packet may be accepted.
		if o.mayAccept || (endsChain && surelyMatches) {
			return o
		}
	}

	o.mayReturn = true
	return o
}

func (e *Evaluator) recordError(err error) {
	if e.firstErr == nil {
		e.firstErr = err
	}
}

// evalRule returns the verdict of a rule, or nil if it has none or does not match. surelyMatches is false if the rule
// depends on something unknown.
func (e *Evaluator) evalRule(r nfnl.Rule) (v *nfnl.Verdict, surelyMatches bool) {
	var regs registers
	mayAccept := &nfnl.Verdict{Code: nfnl.Accept}
	surelyMatches = true
	for _, x := range r.Exprs {
		u32Attr := func(kind uint16) uint32 { return nfnl.DecodeU32(nfnl.Attr(x.Data, kind)) }
		dataAttr := func(kind uint16) []byte {
			b, _ := nfnl.DecodeData(nfnl.Attr(x.Data, kind))
			return b
		}

		matches, known := true, true
		switch x.Name {
		case "counter", "log":
		case "meta":
			regs.store(u32Attr(unix.NFTA_META_DREG), e.loadMeta(u32Attr(unix.NFTA_META_KEY)))
		case "ct":
			regs.store(u32Attr(unix.NFTA_CT_DREG), e.loadConntrack(u32Attr(unix.NFTA_CT_KEY)))
		case "payload":
			header := e.loadHeader(u32Attr(unix.NFTA_PAYLOAD_BASE))
			value := header.slice(u32Attr(unix.NFTA_PAYLOAD_OFFSET), u32Attr(unix.NFTA_PAYLOAD_LEN))
			regs.store(u32Attr(unix.NFTA_PAYLOAD_DREG), value)
		case "bitwise":
			source := regs.load(u32Attr(unix.NFTA_BITWISE_SREG), u32Attr(unix.NFTA_BITWISE_LEN))
			result := source.bitwise(dataAttr(unix.NFTA_BITWISE_MASK), dataAttr(unix.NFTA_BITWISE_XOR))
			regs.store(u32Attr(unix.NFTA_BITWISE_DREG), result)
		case "cmp":
			with := dataAttr(unix.NFTA_CMP_DATA)
			matches, known = regs.load(u32Attr(unix.NFTA_CMP_SREG), uint32(len(with))).compare(u32Attr(unix.NFTA_CMP_OP), with)
		case "lookup":
			var element nfnl.Element
			element, matches, known = e.lookupElement(nfnl.DecodeString(nfnl.Attr(x.Data, unix.NFTA_LOOKUP_SET)), &regs,
				u32Attr(unix.NFTA_LOOKUP_SREG))
			// A lookup without a destination register tests set membership, and may be negated. Any other lookup reads a map. If
			// the map's verdict is unknown, assume that it may accept.
			if nfnl.Attr(x.Data, unix.NFTA_LOOKUP_DREG) == nil {
				matches = matches != (u32Attr(unix.NFTA_LOOKUP_FLAGS)&unix.NFT_LOOKUP_F_INV != 0)
			} else if element.Verdict != nil {
				return element.Verdict, surelyMatches
			} else if matches || !known {
				return mayAccept, false
			}
		case "immediate":
			if _, v := nfnl.DecodeData(nfnl.Attr(x.Data, unix.NFTA_IMMEDIATE_DATA)); v != nil {
				return v, surelyMatches
			}
			regs.store(u32Attr(unix.NFTA_IMMEDIATE_DREG), knownBits(dataAttr(unix.NFTA_IMMEDIATE_DATA)))
		case "match":
			matches, known = e.evalXTablesMatch(x)
		case "reject":
			return &nfnl.Verdict{Code: nfnl.Drop}, surelyMatches
		case "queue", "synproxy":
			return mayAccept, false
		case "target":
			switch nfnl.DecodeString(nfnl.Attr(x.Data, unix.NFTA_TARGET_NAME)) {
			case "REJECT":
				return &nfnl.Verdict{Code: nfnl.Drop}, surelyMatches
			case "NFQUEUE", "SYNPROXY":
				return mayAccept, false
			}
		default: // an unsupported expression may overwrite any register, and may not match
			regs = registers{}
			known = false
		}

		if known && !matches {
			return nil, true
		}
		surelyMatches = surelyMatches && known
	}
	return nil, true
}

func (e *Evaluator) loadMeta(key uint32) partialBits {
	switch key {
	case unix.NFT_META_IIFNAME:
		return knownBits(nfnl.InterfaceName(e.In.Name))
	case unix.NFT_META_OIFNAME:
		return knownBits(nfnl.InterfaceName(e.Out.Name))
	case unix.NFT_META_IIF:
		return knownBits(nfnl.NativeU32(uint32(e.In.Index)))
	case unix.NFT_META_OIF:
		return knownBits(nfnl.NativeU32(uint32(e.Out.Index)))
	case unix.NFT_META_NFPROTO:
		return knownBits([]byte{byte(e.family)})
	case unix.NFT_META_L4PROTO:
		return knownBits([]byte{e.Protocol})
	}
	return unknownBits(registerSize)
}

func (e *Evaluator) loadConntrack(key uint32) partialBits {
	switch key {
	case unix.NFT_CT_STATE:
		return knownBits(nfnl.NativeU32(e.conntrackState()))
	case unix.NFT_CT_STATUS:
		// Only the DNAT bit of the status is known.
		status := partialBits{make([]byte, 4), nfnl.NativeU32(nfnl.CtStatusDNAT)}
		if e.IsDNAT {
			status.value = status.knownMask
		}
		return status
	}
	return unknownBits(registerSize)
}

// loadHeader returns the first 40 bytes of a packet's header. Only the protocol, the addresses and the destination port
// can be known.
func (e *Evaluator) loadHeader(base uint32) partialBits {
	h := unknownBits(40)
	switch {
	case base == unix.NFT_PAYLOAD_TRANSPORT_HEADER && e.Port != 0:
		h.writeAt(2, knownBits(binary.BigEndian.AppendUint16(nil, e.Port)))
	case base == unix.NFT_PAYLOAD_NETWORK_HEADER:
		protocolAt := uint32(9) // offset in the IPv4 header
		addr := netip.IPv4Unspecified()
		if e.family == nfnl.IPv6 {
			protocolAt = 6
			addr = netip.IPv6Unspecified()
		}
		h.writeAt(protocolAt, knownBits([]byte{e.Protocol}))
		for at, p := range map[uint32]netip.Prefix{nfnl.SourceOffset(addr): e.Src, nfnl.DestinationOffset(addr): e.Dst} {
			if p.IsValid() {
				h.writeAt(at, partialBits{p.Masked().Addr().AsSlice(), net.CIDRMask(p.Bits(), p.Addr().BitLen())})
			}
		}
	}
	return h
}

// lookupElement looks up the key that starts at register from in the named set. It asks the kernel for just that
// element, because a set such as a blocklist can be huge. known is false if the key is partly unknown or the lookup
// fails.
func (e *Evaluator) lookupElement(name string, regs *registers, from uint32) (element nfnl.Element, found, known bool) {
	var err error
	if e.sets == nil {
		e.sets, err = e.conn.Sets(e.table.Family, e.table.Name)
		e.recordError(err)
	}

	i := slices.IndexFunc(e.sets, func(s nfnl.Set) bool { return s.Name == name })
	if i < 0 {
		return element, false, false
	}

	key := regs.load(from, e.sets[i].KeyLen)
	if !key.allKnown() {
		return element, false, false
	}

	element, found, err = e.conn.Element(e.table.Family, e.table.Name, name, key.value)
	return element, found && !element.IntervalEnd, err == nil
}

// evalXTablesMatch evaluates a match of iptables. matches is meaningful only if known is true.
func (e *Evaluator) evalXTablesMatch(x nfnl.Expr) (matches, known bool) {
	switch nfnl.DecodeString(nfnl.Attr(x.Data, unix.NFTA_MATCH_NAME)) {
	case "comment":
		return true, true
	case "tcp", "multiport":
		// Only the destination port is evaluated. That can prove that the rule does not match, but never that it does.
		return false, e.Port != 0 && excludesPort(x, e.Port)
	case "conntrack": // see xtables.MatchState
		// Byte offsets into the conntrack match's data, valid from revision 2. Only a plain --ctstate is evaluated.
		const matchFlagsAt, stateMaskAt, stateSNAT = 146, 150, 1 << 6
		info := nfnl.Attr(x.Data, unix.NFTA_MATCH_INFO)
		onlyState := append(binary.NativeEndian.AppendUint16(nil, 1), 0, 0) // match flags: state only; invert flags: none
		if nfnl.DecodeU32(nfnl.Attr(x.Data, unix.NFTA_MATCH_REV)) < 2 || len(info) < stateMaskAt+2 ||
			!bytes.Equal(info[matchFlagsAt:stateMaskAt], onlyState) {
			break
		}
		wanted := uint32(binary.NativeEndian.Uint16(info[stateMaskAt:]))
		matches = wanted&e.conntrackState() != 0 || (e.IsDNAT && wanted&xtables.StateDNAT != 0)
		// We do not know whether the connection is SNATed. So if the rule also lists the SNAT state, it may still match.
		return matches, matches || wanted&stateSNAT == 0
	}
	return false, false
}

// excludesPort reports whether an iptables tcp or multiport match certainly does not match a destination port. It
// decodes struct xt_tcp or struct xt_multiport_v1.
func excludesPort(x nfnl.Expr, port uint16) bool {
	info := nfnl.Attr(x.Data, unix.NFTA_MATCH_INFO)
	between := func(first, last int) bool {
		return binary.NativeEndian.Uint16(info[first:]) <= port && port <= binary.NativeEndian.Uint16(info[last:])
	}
	if nfnl.DecodeString(nfnl.Attr(x.Data, unix.NFTA_MATCH_NAME)) == "tcp" {
		const portsAt, invertedAt = 4, 11
		return len(info) > invertedAt && info[invertedAt] == 0 && !between(portsAt, portsAt+2)
	}

	// xt_multiport_v1 holds a direction, a count, the ports, and one flag per port. A set flag means that the port and the
	// next one form a range. Negated matches are not evaluated.
	const ofDestination, maxPorts, portsAt, isRangeAt, invertedAt = 1, 15, 2, 32, 47
	if len(info) <= invertedAt || info[0] != ofDestination || info[invertedAt] != 0 {
		return false
	}

	for i := range min(int(info[1]), maxPorts) {
		if at := portsAt + 2*i; between(at, at) || (info[isRangeAt+i] != 0 && between(at, at+2)) {
			return false
		}
	}
	return true
}
