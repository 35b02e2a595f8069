//go:build linux

package nfnl

import (
	"encoding/binary"
	"net/netip"
	"slices"
	"time"

	"golang.org/x/sys/unix"
)

// Flow is a conntrack entry in the default zone. For a ping, the port of Src holds the ICMP ID.
type Flow struct {
	Family             Family
	Protocol           uint8
	Src, Dst           netip.AddrPort // the original direction
	ReplySrc, ReplyDst netip.AddrPort // the reply direction, which shows the addresses after DNAT and SNAT
	ID                 uint32         // distinguishes it from a later flow between the same addresses
	State              string         // state of TCP and SCTP, in lower case; otherwise StateReplied or StateUnreplied
	TTL                time.Duration  // until the kernel forgets the flow, if no more packets come
	IsUnreplied        bool           // no reply was seen; a TCP flow picked up midstream is established all the same
	HasUnackedData     bool           // one end of TCP has sent data that the other has not acknowledged
}

// Constants of linux/netfilter/nfnetlink_conntrack.h that are missing in golang.org/x/sys.
const (
	conntrackSubsystem = unix.NFNL_SUBSYS_CTNETLINK << 8
	ctNew              = 0
	ctGet              = 1
	ctDelete           = 2

	ctaTupleOrig  = 1
	ctaTupleReply = 2
	ctaStatus     = 3
	ctaProtoInfo  = 4
	ctaTimeout    = 7
	ctaID         = 12
	ctaZone       = 18
	ctaFilter     = 25

	ctaTupleIP    = 1
	ctaTupleProto = 2

	ctaIPv4Src = 1
	ctaIPv4Dst = 2
	ctaIPv6Src = 3
	ctaIPv6Dst = 4

	ctaProtoInfoTCP   = 1
	ctaProtoInfoSCTP  = 3
	ctaInfoState      = 1 // has the same number for TCP and SCTP
	ctaTCPFlagsOrig   = 4
	ctaTCPFlagsReply  = 5
	tcpUnacknowledged = 0x10 // IP_CT_TCP_FLAG_DATA_UNACKNOWLEDGED

	statusReplied = 1 << 1 // IPS_SEEN_REPLY

	ctaProtoNum     = 1
	ctaProtoSrcPort = 2
	ctaProtoDstPort = 3
	ctaProtoICMPID  = 4 // the next two attribute numbers are the ICMP type and code
	ctaProtoICMP6ID = 7

	ctaFilterOrig    = 1
	ctaFilterReply   = 2
	ctFilterProtoNum = 1 << 3
	ctFilterDstPort  = 1 << 5
)

// Flows calls yield for every flow of a protocol. The kernel walks through all flows of the namespace, but returns only
// the matching ones. Before Linux 5.8 it returned all, so they are filtered here too. Flows that begin or end during
// the call may be missed.
func (c *Conn) Flows(f Family, protocol uint8, yield func(Flow)) error {
	return c.dumpFlows(f, protocol, 0, nil, yield)
}

// AllFlows is like Flows, for all protocols.
func (c *Conn) AllFlows(f Family, yield func(Flow)) error { return c.dumpMatching(f, nil, yield) }

// FlowsToPort is like Flows, for the TCP or UDP flows whose original destination is a given port.
func (c *Conn) FlowsToPort(f Family, protocol uint8, port uint16, yield func(Flow)) error {
	return c.dumpFlows(f, protocol, ctFilterDstPort, portAttr(ctaProtoDstPort, netip.AddrPortFrom(netip.Addr{}, port)),
		yield)
}

// dumpFlows lists the flows of a protocol in the default zone. To filter by port as well, pass the port attributes in
// ports, and the matching ctFilter bits in filter.
func (c *Conn) dumpFlows(f Family, protocol uint8, filter uint32, ports attrs, yield func(Flow)) error {
	req := slices.Concat(
		nested(ctaTupleOrig, nested(ctaTupleProto, u8(ctaProtoNum, protocol), ports)),
		nested(ctaFilter, attr(ctaFilterOrig, NativeU32(ctFilterProtoNum|filter)), attr(ctaFilterReply, NativeU32(0))),
	)
	return c.dumpMatching(f, req, func(flow Flow) {
		if flow.Protocol == protocol {
			yield(flow)
		}
	})
}

// dumpMatching lists the flows in the default zone that pass the kernel's filter.
func (c *Conn) dumpMatching(f Family, filter attrs, yield func(Flow)) error {
	err := c.request(conntrackSubsystem|ctGet, unix.NLM_F_DUMP, f, filter, func(b []byte) {
		if Attr(b, ctaZone) == nil {
			yield(decodeFlow(f, b))
		}
	})
	return wrapError(err, "list flows")
}

// FlowOfReply looks up a flow by the source and destination of its reply packets.
func (c *Conn) FlowOfReply(protocol uint8, from, to netip.AddrPort) (flow Flow, err error) {
	f := FamilyOf(from.Addr())
	req := tupleAttr(ctaTupleReply, f, protocol, from, to, portAttrs(from, to))
	err = c.request(conntrackSubsystem|ctGet, 0, f, req, func(b []byte) { flow = decodeFlow(f, b) })
	return flow, wrapError(err, "look up flow from %s to %s", to, from)
}

func portAttr(typ uint16, a netip.AddrPort) attrs {
	return attr(typ, binary.BigEndian.AppendUint16(nil, a.Port()))
}

func portAttrs(from, to netip.AddrPort) attrs {
	return slices.Concat(portAttr(ctaProtoSrcPort, from), portAttr(ctaProtoDstPort, to))
}

// tupleAttr encodes one direction of a flow.
func tupleAttr(typ uint16, f Family, protocol uint8, from, to netip.AddrPort, ports attrs) attrs {
	src, dst := uint16(ctaIPv4Src), uint16(ctaIPv4Dst)
	if f == IPv6 {
		src, dst = ctaIPv6Src, ctaIPv6Dst
	}
	return nested(typ, nested(ctaTupleIP, attr(src, from.Addr().AsSlice()), attr(dst, to.Addr().AsSlice())),
		nested(ctaTupleProto, u8(ctaProtoNum, protocol), ports))
}

// DeleteFlow deletes a flow from connection tracking, so that its next packet counts as a new connection. It is not an
// error if the flow has already ended.
func (c *Conn) DeleteFlow(flow Flow) error {
	// A ping has no ports. Its tuple has three consecutive attributes instead: the ICMP id, the type and the code.
	ports := portAttrs(flow.Src, flow.Dst)
	ping := func(id uint16, echoRequest uint8) attrs {
		return slices.Concat(portAttr(id, flow.Src), u8(id+1, echoRequest), u8(id+2, 0))
	}
	switch flow.Protocol {
	case unix.IPPROTO_ICMP:
		ports = ping(ctaProtoICMPID, 8)
	case unix.IPPROTO_ICMPV6:
		ports = ping(ctaProtoICMP6ID, 128)
	}

	req := slices.Concat(tupleAttr(ctaTupleOrig, flow.Family, flow.Protocol, flow.Src, flow.Dst, ports),
		u32(ctaID, flow.ID))
	err := c.request(conntrackSubsystem|ctDelete, unix.NLM_F_ACK, flow.Family, req, func([]byte) {})
	return wrapError(ignoreENOENT(err), "delete flow from %s to %s", flow.Src, flow.Dst)
}

func decodeFlow(f Family, b []byte) Flow {
	flow := Flow{Family: f}
	for t, v := range Attrs(b) {
		switch t {
		case ctaTupleOrig:
			flow.Src, flow.Dst, flow.Protocol = decodeTuple(v)
		case ctaTupleReply:
			flow.ReplySrc, flow.ReplyDst, _ = decodeTuple(v)
		case ctaID:
			flow.ID = DecodeU32(v)
		case ctaTimeout:
			flow.TTL = time.Duration(DecodeU32(v)) * time.Second
		case ctaStatus:
			flow.IsUnreplied = DecodeU32(v)&statusReplied == 0
			if flow.State == "" { // a TCP or SCTP state from ctaProtoInfo takes precedence
				flow.State = StateReplied
				if flow.IsUnreplied {
					flow.State = StateUnreplied
				}
			}
		case ctaProtoInfo:
			if s := decodeState(v); s != "" {
				flow.State = s
			}
			// Either direction may have unacknowledged data.
			for t, flags := range Attrs(Attr(v, ctaProtoInfoTCP)) {
				if (t == ctaTCPFlagsOrig || t == ctaTCPFlagsReply) && len(flags) > 0 && flags[0]&tcpUnacknowledged != 0 {
					flow.HasUnackedData = true
				}
			}
		}
	}
	return flow
}

// The states of enum tcp_conntrack and enum sctp_conntrack.
var (
	tcpStates = []string{"none", StateSYNSent, "syn received", StateEstablished, "fin wait", "close wait", "last ack",
		"time wait", "close", StateSYNSent}
	sctpStates = []string{"none", "closed", "cookie wait", "cookie echoed", "established", "shutdown sent",
		"shutdown received", "shutdown ack sent", "heartbeat sent"}
)

func decodeState(b []byte) string {
	for t, v := range Attrs(b) {
		names := tcpStates
		if t == ctaProtoInfoSCTP {
			names = sctpStates
		}
		if state := Attr(v, ctaInfoState); len(state) == 1 && int(state[0]) < len(names) {
			return names[state[0]]
		}
	}
	return ""
}

// decodeTuple decodes one direction of a flow. For a ping, the ICMP id takes the place of the source port.
func decodeTuple(b []byte) (src, dst netip.AddrPort, protocol uint8) {
	var from, to netip.Addr
	for t, v := range Attrs(Attr(b, ctaTupleIP)) {
		switch t {
		case ctaIPv4Src, ctaIPv6Src:
			from, _ = netip.AddrFromSlice(v)
		case ctaIPv4Dst, ctaIPv6Dst:
			to, _ = netip.AddrFromSlice(v)
		}
	}

	var fromPort, toPort uint16
	for t, v := range Attrs(Attr(b, ctaTupleProto)) {
		switch {
		case t == ctaProtoNum && len(v) == 1:
			protocol = v[0]
		case (t == ctaProtoSrcPort || t == ctaProtoICMPID || t == ctaProtoICMP6ID) && len(v) == 2:
			fromPort = binary.BigEndian.Uint16(v)
		case t == ctaProtoDstPort && len(v) == 2:
			toPort = binary.BigEndian.Uint16(v)
		}
	}
	return netip.AddrPortFrom(from, fromPort), netip.AddrPortFrom(to, toPort), protocol
}
