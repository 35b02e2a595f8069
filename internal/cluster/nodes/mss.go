//go:build linux

package nodes

import (
	"encoding/binary"

	"golang.org/x/sys/unix"

	"minato/internal/sys/nfnl"
)

// clampMSS lowers the MSS of the cluster's TCP connections to the MTU of their routes, in both directions. Pods have an
// MTU of 1500, and an uplink with a smaller one may drop larger packets without an ICMP error. The kernel reads the MTU
// for each connection, so the rules need no update when the uplink changes.
func (b boundary) clampMSS(t tableBuilder) {
	const flagsOffset, syn, mssOption = 13, 0x02, 2
	u32Attr := func(kind uint16, v uint32) []byte { return encodeAttr(kind, binary.BigEndian.AppendUint32(nil, v)) }
	const sourceRegister = 7 // NFTA_EXTHDR_SREG

	// The expressions are encoded by hand. load reads the route's MSS into a register, and store writes it into the TCP
	// option: 2 bytes, after the option's kind and length.
	load := append(u32Attr(unix.NFTA_RT_DREG, uint32(nfnl.R(0))), u32Attr(unix.NFTA_RT_KEY, unix.NFT_RT_TCPMSS)...)

	store := encodeAttr(unix.NFTA_EXTHDR_TYPE, []byte{mssOption})
	store = append(store, u32Attr(unix.NFTA_EXTHDR_OFFSET, 2)...)
	store = append(store, u32Attr(unix.NFTA_EXTHDR_LEN, 2)...)
	store = append(store, u32Attr(unix.NFTA_EXTHDR_OP, unix.NFT_EXTHDR_OP_TCPOPT)...)
	store = append(store, u32Attr(sourceRegister, uint32(nfnl.R(0)))...)

	// The kernel loads the MSS in host byte order, so convert it to network byte order, as nft does.
	swap := append(u32Attr(unix.NFTA_BYTEORDER_SREG, uint32(nfnl.R(0))),
		u32Attr(unix.NFTA_BYTEORDER_DREG, uint32(nfnl.R(0)))...)
	swap = append(swap, u32Attr(unix.NFTA_BYTEORDER_OP, unix.NFT_BYTEORDER_HTON)...)
	swap = append(swap, u32Attr(unix.NFTA_BYTEORDER_LEN, 2)...)
	swap = append(swap, u32Attr(unix.NFTA_BYTEORDER_SIZE, 2)...)

	// In TCP packets with the SYN flag, set the MSS option.
	clamp := exprs{
		nfnl.Meta(nfnl.MetaL4Proto, nfnl.R(0)), nfnl.Cmp(nfnl.Equal, nfnl.R(0), []byte{unix.IPPROTO_TCP}),
		nfnl.Payload(nfnl.TransportHeader, flagsOffset, 1, nfnl.R(0)),
		nfnl.Bitwise(nfnl.R(0), nfnl.R(0), []byte{syn}, []byte{0}), nfnl.Cmp(nfnl.NotEqual, nfnl.R(0), []byte{0}),
		{Name: "rt", Data: load}, {Name: "byteorder", Data: swap}, {Name: "exthdr", Data: store},
	}

	var rules []exprs
	for _, direction := range []nfnl.MetaKey{nfnl.MetaIIFName, nfnl.MetaOIFName} {
		ours := matchLink(direction, nfnl.Equal, b.hostLink)
		if b.hostNode != nil {
			ours = matchLinkPrefix(direction, podLinkPrefix)
		}
		rules = append(rules, allOf(ours, clamp))
	}
	t.setChain("mss", "filter", nfnl.Forward, nfnl.PriorityMangle, rules...)
}
