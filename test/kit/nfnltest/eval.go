//go:build linux

package nfnltest

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"net/netip"

	"golang.org/x/sys/unix"

	"minato/internal/sys/nfnl"
)

// Packet is the first packet of a connection.
type Packet struct {
	Src, Dst netip.AddrPort
	Protocol uint8
	ICMPType uint8 // first byte of the ICMP or ICMPv6 header
	// OriginalDst is the destination before DNAT. Set it to make a postrouting chain see a translated connection.
	OriginalDst netip.AddrPort
	In, Out     string // interface names; in prerouting, In defaults to eth0
	Mark        uint32
	DstIsLocal  bool // Dst is an address of the node
	// Random supplies the random numbers for the rules, each below n. If it is nil, they are all 0.
	Random func(n uint32) uint32
	// UpdateSets lets rules change sets, as in the real kernel.
	UpdateSets bool
}

// Result is the effect of the rules on a packet.
type Result struct {
	Action  string         // "accept", "drop", "reset", "unreachable", "dnat", "snat"
	Mark    uint32         // of the packet afterwards
	To      netip.AddrPort // translated destination of dnat, or source address of snat; none for masquerade
	Chain   string         // the chain in which the evaluation ended
	Lookups int            // number of lookups
}

// evaluator runs one packet through the rules as nf_tables does. It has registers, and ends a rule at the first
// expression that does not match.
type evaluator struct {
	kernel        *Kernel
	family        nfnl.Family
	table         *table
	packet        Packet
	registers     [64]byte
	registerIsSet [16]bool // registers that the current rule has loaded
	result        Result
	nextChain     string
}

// Run sends a packet through a base chain.
func (k *Kernel) Run(f nfnl.Family, name, chainName string, p Packet) Result {
	k.mu.Lock()
	defer k.mu.Unlock()

	m := &evaluator{kernel: k, family: f, table: k.tables[f][name], packet: p}
	if m.table == nil || m.table.chains[chainName] == nil {
		return Result{Action: "accept"}
	}
	if p.In == "" && m.table.chains[chainName].Hook == nfnl.Prerouting {
		m.packet.In = "eth0"
	}

	for next := chainName; next != ""; {
		m.result.Chain = next
		next = m.evalChain(m.table.chains[next])
	}

	if m.result.Action == "" {
		m.result.Action = "accept"
	}

	m.result.Mark = m.packet.Mark
	return m.result
}

// evalChain evaluates the rules of a chain and returns the chain in which to continue.
func (m *evaluator) evalChain(c *chain) (next string) {
	for _, r := range c.rules {
		m.registerIsSet = [16]bool{}
		m.nextChain = ""
		for _, e := range r.Exprs {
			if !m.evalExpr(e) {
				break
			}
		}
		if m.result.Action != "" {
			return ""
		}
		if m.nextChain != "" {
			return m.nextChain
		}
	}
	return ""
}

// storeRegister writes a register. The rest of its last word becomes zero, as in the real kernel.
func (m *evaluator) storeRegister(reg []byte, v []byte) {
	i := int(nfnl.DecodeU32(reg)) - unix.NFT_REG32_00
	padded := append(bytes.Clone(v), make([]byte, -len(v)&3)...)
	if i < 0 || 4*i+len(padded) > len(m.registers) {
		panic(fmt.Sprintf("nfnltest: %d bytes do not fit from register %d on", len(v), i))
	}
	copy(m.registers[4*i:], padded)
	for w := i; w < i+len(padded)/4; w++ {
		m.registerIsSet[w] = true
	}
}

// readRegister reads n bytes from a register. The current rule must have loaded it.
func (m *evaluator) readRegister(reg []byte, n int) []byte {
	i := int(nfnl.DecodeU32(reg)) - unix.NFT_REG32_00
	for w := i; w < i+(n+3)/4; w++ {
		if w < 0 || w >= len(m.registerIsSet) || !m.registerIsSet[w] {
			panic(fmt.Sprintf("nfnltest: register %d is read before it is loaded", w))
		}
	}
	return m.registers[4*i : 4*i+n]
}

// evalExpr evaluates one expression, and reports whether the rule continues.
func (m *evaluator) evalExpr(e nfnl.Expr) bool {
	attr := func(typ uint16) []byte { return nfnl.Attr(e.Data, typ) }
	switch e.Name {
	case "payload":
		m.storeRegister(attr(unix.NFTA_PAYLOAD_DREG),
			m.loadPayload(nfnl.DecodeU32(attr(2)), nfnl.DecodeU32(attr(3)), nfnl.DecodeU32(attr(4)))) // base, offset, length
	case "meta":
		m.evalMeta(attr)
	case "fib":
		routeType := uint32(unix.RTN_UNICAST)
		if m.packet.DstIsLocal {
			routeType = unix.RTN_LOCAL
		}
		m.storeRegister(attr(unix.NFTA_FIB_DREG), nfnl.NativeU32(routeType))
	case "masq":
		m.result.Action = "snat"
	case "ct":
		m.storeRegister(attr(unix.NFTA_CT_DREG), m.loadConntrack(nfnl.CtKey(nfnl.DecodeU32(attr(unix.NFTA_CT_KEY)))))
	case "cmp":
		want := nfnl.Attr(attr(unix.NFTA_CMP_DATA), unix.NFTA_DATA_VALUE)
		order := bytes.Compare(m.readRegister(attr(unix.NFTA_CMP_SREG), len(want)), want)
		op := nfnl.CmpOp(nfnl.DecodeU32(attr(unix.NFTA_CMP_OP)))
		return (op == nfnl.Equal && order == 0) || (op == nfnl.NotEqual && order != 0) || (op == nfnl.Less && order < 0)
	case "bitwise":
		m.evalBitwise(attr)
	case "immediate":
		return m.evalImmediate(attr)
	case "lookup":
		return m.evalLookup(attr)
	case "numgen":
		m.storeRegister(attr(unix.NFTA_NG_DREG), nfnl.NativeU32(m.random(nfnl.DecodeU32(attr(unix.NFTA_NG_MODULUS)))))
	case "dynset":
		return m.evalDynset(attr)
	case "nat":
		m.evalNAT(attr)
	case "reject":
		m.result.Action = map[uint32]string{0: "unreachable", 1: "reset"}[nfnl.DecodeU32(attr(unix.NFTA_REJECT_TYPE))]
	case "counter":
	default:
		panic("nfnltest: no such instruction here: " + e.Name)
	}
	return m.result.Action == ""
}

// evalMeta sets the packet's mark from a register, or loads metadata into a register.
func (m *evaluator) evalMeta(attr func(uint16) []byte) {
	key := nfnl.MetaKey(nfnl.DecodeU32(attr(unix.NFTA_META_KEY)))
	if src := attr(unix.NFTA_META_SREG); src != nil && key == nfnl.MetaMark {
		m.packet.Mark = binary.NativeEndian.Uint32(m.readRegister(src, 4))
		return
	}

	v, ok := map[nfnl.MetaKey][]byte{
		nfnl.MetaL4Proto: {m.packet.Protocol},
		nfnl.MetaMark:    nfnl.NativeU32(m.packet.Mark),
		nfnl.MetaIIFName: nfnl.InterfaceName(m.packet.In),
		nfnl.MetaOIFName: nfnl.InterfaceName(m.packet.Out),
	}[key]
	if !ok {
		panic(fmt.Sprintf("nfnltest: meta key %d", key))
	}
	m.storeRegister(attr(unix.NFTA_META_DREG), v)
}

func (m *evaluator) random(n uint32) uint32 {
	if m.packet.Random == nil {
		return 0
	}
	return m.packet.Random(n) % n
}

// loadPayload returns bytes of the packet. It knows only the two addresses, the ICMP type and the destination port.
func (m *evaluator) loadPayload(base, offset, length uint32) []byte {
	src := m.packet.Src.Addr().AsSlice()
	dst := m.packet.Dst.Addr().AsSlice()
	at := uint32(12) // offset of the source address in the IP header; the destination follows it
	if m.family == nfnl.IPv6 {
		at = 8
	}

	switch {
	case base == unix.NFT_PAYLOAD_NETWORK_HEADER && offset == at && length == uint32(len(src)):
		return src
	case base == unix.NFT_PAYLOAD_NETWORK_HEADER && offset == at+uint32(len(src)) && length == uint32(len(dst)):
		return dst
	case base == unix.NFT_PAYLOAD_TRANSPORT_HEADER && offset == 0 && length == 1:
		return []byte{m.packet.ICMPType}
	case base == unix.NFT_PAYLOAD_TRANSPORT_HEADER && offset == 2 && length == 2:
		return binary.BigEndian.AppendUint16(nil, m.packet.Dst.Port())
	}
	panic(fmt.Sprintf("nfnltest: payload %d+%d of %d bytes", base, offset, length))
}

func (m *evaluator) loadConntrack(key nfnl.CtKey) []byte {
	switch key {
	case nfnl.CtStatus:
		if m.packet.OriginalDst.IsValid() {
			return nfnl.NativeU32(nfnl.CtStatusDNAT)
		}
		return nfnl.NativeU32(0)
	case nfnl.CtState:
		return nfnl.NativeU32(0) // neither invalid, established nor related
	}
	panic(fmt.Sprintf("nfnltest: ct key %d", key))
}

func (m *evaluator) evalBitwise(attr func(uint16) []byte) {
	mask := nfnl.Attr(attr(unix.NFTA_BITWISE_MASK), unix.NFTA_DATA_VALUE)
	xor := nfnl.Attr(attr(unix.NFTA_BITWISE_XOR), unix.NFTA_DATA_VALUE)
	v := bytes.Clone(m.readRegister(attr(unix.NFTA_BITWISE_SREG), len(mask)))
	for i := range v {
		v[i] = v[i]&mask[i] ^ xor[i]
	}
	m.storeRegister(attr(unix.NFTA_BITWISE_DREG), v)
}

func (m *evaluator) evalImmediate(attr func(uint16) []byte) bool {
	data, v := nfnl.DecodeData(attr(unix.NFTA_IMMEDIATE_DATA))
	if v != nil {
		m.applyVerdict(*v)
		return false
	}
	m.storeRegister(attr(unix.NFTA_IMMEDIATE_DREG), data)
	return true
}

func (m *evaluator) applyVerdict(v nfnl.Verdict) {
	switch v.Code {
	case nfnl.Drop:
		m.result.Action = "drop"
	case nfnl.Accept, nfnl.Return: // only goto is supported, so return has no calling chain to go back to
		m.result.Action = "accept"
	case nfnl.Goto:
		m.nextChain = v.Chain
	default:
		panic(fmt.Sprintf("nfnltest: verdict %d", v.Code))
	}
}

// evalLookup looks up a key in a set, and reports whether the rule continues. A miss or a verdict ends the rule.
func (m *evaluator) evalLookup(attr func(uint16) []byte) bool {
	m.result.Lookups++
	s := m.table.sets[nfnl.DecodeString(attr(unix.NFTA_LOOKUP_SET))]
	e, ok := s.find(m.readRegister(attr(unix.NFTA_LOOKUP_SREG), int(s.KeyLen)))
	if !ok {
		return false
	}
	if e.HasCounter && m.packet.UpdateSets {
		e.Packets++
		s.elements[elementKey(e)] = e
	}

	dst := attr(unix.NFTA_LOOKUP_DREG)
	switch {
	case dst == nil: // a plain set has no data to load
	case e.Verdict != nil:
		m.applyVerdict(*e.Verdict)
		return false
	default:
		m.storeRegister(dst, e.Data)
	}
	return true
}

// find returns the element that matches a key. In a set of intervals, that is the start of the interval that contains
// the key.
func (s *set) find(key []byte) (best nfnl.Element, ok bool) {
	if s.Flags&nfnl.Concatenated != 0 {
		return s.findRanges(key)
	}

	if s.Flags&nfnl.Interval == 0 {
		e, ok := s.elements[elementKey(nfnl.Element{Key: key})]
		if !ok {
			return s.catchAll()
		}
		return e, ok
	}

	// Find the highest bound at or below the key. If one interval ends where the next starts, the start wins.
	for _, e := range s.elements {
		if e.CatchAll || bytes.Compare(e.Key, key) > 0 {
			continue
		}
		if c := bytes.Compare(e.Key, best.Key); !ok || c > 0 || (c == 0 && best.IntervalEnd) {
			best = e
			ok = true
		}
	}

	if ok && !best.IntervalEnd {
		return best, true
	}
	return s.catchAll()
}

func (s *set) catchAll() (nfnl.Element, bool) {
	e, ok := s.elements[elementKey(nfnl.Element{CatchAll: true})]
	return e, ok
}

// findRanges looks up a key in a set whose elements have a range for each field.
func (s *set) findRanges(key []byte) (nfnl.Element, bool) {
	for _, e := range s.elements {
		at := uint32(0)
		in := true
		for _, n := range s.FieldLens {
			f := key[at : at+n]
			in = in && bytes.Compare(e.Key[at:at+n], f) <= 0 && bytes.Compare(f, e.KeyEnd[at:at+n]) <= 0
			at += n
		}
		if in {
			return e, true
		}
	}
	return nfnl.Element{}, false
}

// evalDynset changes a set. It returns false if the set is full, which ends the rule.
func (m *evaluator) evalDynset(attr func(uint16) []byte) bool {
	s := m.table.sets[nfnl.DecodeString(attr(unix.NFTA_DYNSET_SET_NAME))]
	e := cloneElement(nfnl.Element{
		Key:  m.readRegister(attr(unix.NFTA_DYNSET_SREG_KEY), int(s.KeyLen)),
		Data: m.readRegister(attr(unix.NFTA_DYNSET_SREG_DATA), int(s.DataLen)),
	})

	key := elementKey(e)
	_, exists := s.elements[key]
	switch {
	case !m.packet.UpdateSets: // a dry run
	case nfnl.DynsetOp(nfnl.DecodeU32(attr(unix.NFTA_DYNSET_OP))) == nfnl.DynsetDelete:
		delete(s.elements, key)
	case exists: // an update would only refresh the timeout, and elements never expire here
	case s.Size > 0 && len(s.elements) >= int(s.Size):
		return false
	default:
		s.elements[key] = e
	}
	return true
}

// evalNAT records an SNAT or DNAT as the result. A DNAT without a port register keeps the packet's port.
func (m *evaluator) evalNAT(attr func(uint16) []byte) {
	length := 4
	if m.family == nfnl.IPv6 {
		length = 16
	}

	addr, _ := netip.AddrFromSlice(m.readRegister(attr(unix.NFTA_NAT_REG_ADDR_MIN), length))
	m.result.Action = "snat"
	m.result.To = netip.AddrPortFrom(addr, 0)
	if nfnl.DecodeU32(attr(unix.NFTA_NAT_TYPE)) == unix.NFT_NAT_DNAT {
		m.result.Action = "dnat"
		port := m.packet.Dst.Port()
		if reg := attr(unix.NFTA_NAT_REG_PROTO_MIN); reg != nil {
			port = binary.BigEndian.Uint16(m.readRegister(reg, 2))
		}
		m.result.To = netip.AddrPortFrom(addr, port)
	}
}
