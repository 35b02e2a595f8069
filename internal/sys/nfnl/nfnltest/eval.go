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
	// OriginalDst is the destination before translation, and marks the connection as translated. It is for postrouting.
	OriginalDst netip.AddrPort
	In, Out     string // names of the links; In is eth0 by default for prerouting
	Mark        uint32
	DstIsLocal  bool // Dst is an address of the node
	// Random returns the rules' random numbers, which must be below n; nil: always 0.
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

// machine evaluates rules as nf_tables does: with registers, and with rules that end at the first step that does not
// match.
type machine struct {
	k    *Kernel
	f    nfnl.Family
	t    *table
	p    Packet
	reg  [64]byte
	set  [16]bool // registers that the current rule has loaded
	out  Result
	goTo string
}

// Run sends a packet through a base chain.
func (k *Kernel) Run(f nfnl.Family, name, chainName string, p Packet) Result {
	k.mu.Lock()
	defer k.mu.Unlock()

	m := &machine{k: k, f: f, t: k.tables[f][name], p: p}
	if m.t == nil || m.t.chains[chainName] == nil {
		return Result{Action: "accept"}
	}
	if p.In == "" && m.t.chains[chainName].Hook == nfnl.Prerouting {
		m.p.In = "eth0"
	}

	for next := chainName; next != ""; {
		m.out.Chain = next
		next = m.chain(m.t.chains[next])
	}

	if m.out.Action == "" {
		m.out.Action = "accept"
	}

	m.out.Mark = m.p.Mark
	return m.out
}

// chain evaluates the rules of a chain and returns the chain in which to continue.
func (m *machine) chain(c *chain) (next string) {
	for _, r := range c.rules {
		m.set = [16]bool{}
		m.goTo = ""
		for _, e := range r.Exprs {
			if !m.step(e) {
				break
			}
		}
		if m.out.Action != "" {
			return ""
		}
		if m.goTo != "" {
			return m.goTo
		}
	}
	return ""
}

// load writes a register. The rest of its last word becomes zero, as in the real kernel.
func (m *machine) load(reg []byte, v []byte) {
	i := int(nfnl.DecodeU32(reg)) - unix.NFT_REG32_00
	padded := append(bytes.Clone(v), make([]byte, -len(v)&3)...)
	if i < 0 || 4*i+len(padded) > len(m.reg) {
		panic(fmt.Sprintf("nfnltest: %d bytes do not fit from register %d on", len(v), i))
	}
	copy(m.reg[4*i:], padded)
	for w := i; w < i+len(padded)/4; w++ {
		m.set[w] = true
	}
}

// value reads n bytes from a register. The current rule must have loaded it.
func (m *machine) value(reg []byte, n int) []byte {
	i := int(nfnl.DecodeU32(reg)) - unix.NFT_REG32_00
	for w := i; w < i+(n+3)/4; w++ {
		if w < 0 || w >= len(m.set) || !m.set[w] {
			panic(fmt.Sprintf("nfnltest: register %d is read before it is loaded", w))
		}
	}
	return m.reg[4*i : 4*i+n]
}

func (m *machine) step(e nfnl.Expr) bool {
	a := func(typ uint16) []byte { return nfnl.Attr(e.Data, typ) }
	switch e.Name {
	case "payload":
		m.load(a(unix.NFTA_PAYLOAD_DREG), m.payload(nfnl.DecodeU32(a(2)), nfnl.DecodeU32(a(3)), nfnl.DecodeU32(a(4))))
	case "meta":
		m.meta(a)
	case "fib":
		m.load(a(unix.NFTA_FIB_DREG),
			nfnl.NativeU32(map[bool]uint32{true: unix.RTN_LOCAL, false: unix.RTN_UNICAST}[m.p.DstIsLocal]))
	case "masq":
		m.out.Action = "snat"
	case "ct":
		m.load(a(unix.NFTA_CT_DREG), m.ct(nfnl.CtKey(nfnl.DecodeU32(a(unix.NFTA_CT_KEY)))))
	case "cmp":
		want := nfnl.Attr(a(unix.NFTA_CMP_DATA), unix.NFTA_DATA_VALUE)
		order := bytes.Compare(m.value(a(unix.NFTA_CMP_SREG), len(want)), want)
		op := nfnl.CmpOp(nfnl.DecodeU32(a(unix.NFTA_CMP_OP)))
		return (op == nfnl.Equal && order == 0) || (op == nfnl.NotEqual && order != 0) || (op == nfnl.Less && order < 0)
	case "bitwise":
		m.bitwise(a)
	case "immediate":
		return m.immediate(a)
	case "lookup":
		return m.lookup(a)
	case "numgen":
		m.load(a(unix.NFTA_NG_DREG), nfnl.NativeU32(m.random(nfnl.DecodeU32(a(unix.NFTA_NG_MODULUS)))))
	case "dynset":
		return m.dynset(a)
	case "nat":
		m.nat(a)
	case "reject":
		m.out.Action = map[uint32]string{0: "unreachable", 1: "reset"}[nfnl.DecodeU32(a(unix.NFTA_REJECT_TYPE))]
	case "counter":
	default:
		panic("nfnltest: no such instruction here: " + e.Name)
	}
	return m.out.Action == ""
}

func (m *machine) meta(a func(uint16) []byte) {
	key := nfnl.MetaKey(nfnl.DecodeU32(a(unix.NFTA_META_KEY)))
	if src := a(unix.NFTA_META_SREG); src != nil && key == nfnl.MetaMark {
		m.p.Mark = binary.NativeEndian.Uint32(m.value(src, 4))
		return
	}

	v, ok := map[nfnl.MetaKey][]byte{
		nfnl.MetaL4Proto: {m.p.Protocol},
		nfnl.MetaMark:    nfnl.NativeU32(m.p.Mark),
		nfnl.MetaIIFName: nfnl.InterfaceName(m.p.In),
		nfnl.MetaOIFName: nfnl.InterfaceName(m.p.Out),
	}[key]
	if !ok {
		panic(fmt.Sprintf("nfnltest: meta key %d", key))
	}
	m.load(a(unix.NFTA_META_DREG), v)
}

func (m *machine) random(n uint32) uint32 {
	if m.p.Random == nil {
		return 0
	}
	return m.p.Random(n) % n
}

func (m *machine) payload(base, offset, length uint32) []byte {
	src := m.p.Src.Addr().AsSlice()
	dst := m.p.Dst.Addr().AsSlice()
	at := uint32(12)
	if m.f == nfnl.IPv6 {
		at = 8
	}

	switch {
	case base == unix.NFT_PAYLOAD_NETWORK_HEADER && offset == at && length == uint32(len(src)):
		return src
	case base == unix.NFT_PAYLOAD_NETWORK_HEADER && offset == at+uint32(len(src)) && length == uint32(len(dst)):
		return dst
	case base == unix.NFT_PAYLOAD_TRANSPORT_HEADER && offset == 0 && length == 1:
		return []byte{m.p.ICMPType}
	case base == unix.NFT_PAYLOAD_TRANSPORT_HEADER && offset == 2 && length == 2:
		return binary.BigEndian.AppendUint16(nil, m.p.Dst.Port())
	}
	panic(fmt.Sprintf("nfnltest: payload %d+%d of %d bytes", base, offset, length))
}

func (m *machine) ct(key nfnl.CtKey) []byte {
	switch key {
	case nfnl.CtStatus:
		if m.p.OriginalDst.IsValid() {
			return nfnl.NativeU32(nfnl.CtStatusDNAT)
		}
		return nfnl.NativeU32(0)
	case nfnl.CtState:
		return nfnl.NativeU32(0) // neither invalid, established nor related
	}
	panic(fmt.Sprintf("nfnltest: ct key %d", key))
}

func (m *machine) bitwise(a func(uint16) []byte) {
	mask := nfnl.Attr(a(unix.NFTA_BITWISE_MASK), unix.NFTA_DATA_VALUE)
	xor := nfnl.Attr(a(unix.NFTA_BITWISE_XOR), unix.NFTA_DATA_VALUE)
	v := bytes.Clone(m.value(a(unix.NFTA_BITWISE_SREG), len(mask)))
	for i := range v {
		v[i] = v[i]&mask[i] ^ xor[i]
	}
	m.load(a(unix.NFTA_BITWISE_DREG), v)
}

func (m *machine) immediate(a func(uint16) []byte) bool {
	data, v := nfnl.DecodeData(a(unix.NFTA_IMMEDIATE_DATA))
	if v != nil {
		m.verdict(*v)
		return false
	}
	m.load(a(unix.NFTA_IMMEDIATE_DREG), data)
	return true
}

func (m *machine) verdict(v nfnl.Verdict) {
	switch v.Code {
	case nfnl.Drop:
		m.out.Action = "drop"
	case nfnl.Accept, nfnl.Return: // chains are never called with a jump, so return ends the evaluation
		m.out.Action = "accept"
	case nfnl.Goto:
		m.goTo = v.Chain
	default:
		panic(fmt.Sprintf("nfnltest: verdict %d", v.Code))
	}
}

func (m *machine) lookup(a func(uint16) []byte) bool {
	m.out.Lookups++
	s := m.t.sets[nfnl.DecodeString(a(unix.NFTA_LOOKUP_SET))]
	e, ok := s.find(m.value(a(unix.NFTA_LOOKUP_SREG), int(s.KeyLen)))
	if !ok {
		return false
	}
	if e.HasCounter && m.p.UpdateSets {
		e.Packets++
		s.elements[elementKey(e)] = e
	}

	dst := a(unix.NFTA_LOOKUP_DREG)
	switch {
	case dst == nil:
	case e.Verdict != nil:
		m.verdict(*e.Verdict)
		return false
	default:
		m.load(dst, e.Data)
	}
	return true
}

// find looks up a key. Among intervals, the one with the highest start that is not above the key decides, unless it
// ends before the key.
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

// dynset changes a set. It returns false if the set is full, which ends the rule.
func (m *machine) dynset(a func(uint16) []byte) bool {
	s := m.t.sets[nfnl.DecodeString(a(unix.NFTA_DYNSET_SET_NAME))]
	e := clone(nfnl.Element{
		Key:  m.value(a(unix.NFTA_DYNSET_SREG_KEY), int(s.KeyLen)),
		Data: m.value(a(unix.NFTA_DYNSET_SREG_DATA), int(s.DataLen)),
	})

	key := elementKey(e)
	_, there := s.elements[key]
	switch {
	case !m.p.UpdateSets:
	case nfnl.DynsetOp(nfnl.DecodeU32(a(unix.NFTA_DYNSET_OP))) == nfnl.DynsetDelete:
		delete(s.elements, key)
	case there:
	case s.Size > 0 && len(s.elements) >= int(s.Size):
		return false
	default:
		s.elements[key] = e
	}
	return true
}

func (m *machine) nat(a func(uint16) []byte) {
	length := 4
	if m.f == nfnl.IPv6 {
		length = 16
	}

	addr, _ := netip.AddrFromSlice(m.value(a(unix.NFTA_NAT_REG_ADDR_MIN), length))
	m.out.Action = "snat"
	m.out.To = netip.AddrPortFrom(addr, 0)
	if nfnl.DecodeU32(a(unix.NFTA_NAT_TYPE)) == unix.NFT_NAT_DNAT {
		m.out.Action = "dnat"
		port := m.p.Dst.Port()
		if reg := a(unix.NFTA_NAT_REG_PROTO_MIN); reg != nil {
			port = binary.BigEndian.Uint16(m.value(reg, 2))
		}
		m.out.To = netip.AddrPortFrom(addr, port)
	}
}
