//go:build linux

package reset

import (
	"encoding/binary"
	"net/netip"
	"slices"

	"minato/internal/model"
	"minato/internal/sys/nfnl"
)

// direction is the source and destination of the packets that one peer of a connection sends, as they arrive at the
// node.
type direction struct{ from, to netip.AddrPort }

func fromClient(c model.Connection) direction {
	return direction{from: c.Client, to: c.Frontend}
}

func fromBackend(c model.Connection) direction {
	return direction{from: c.Backend, to: c.TranslatedClient}
}

func (d direction) family() nfnl.Family { return nfnl.FamilyOf(d.from.Addr()) }

// encodeKey returns the direction as the key of an nftables set: source . destination . source port . destination port.
func (d direction) encodeKey() []byte {
	ports := bigEndian(d.from.Port(), 0, d.to.Port(), 0)
	return slices.Concat(d.from.Addr().AsSlice(), d.to.Addr().AsSlice(), ports)
}

// portsLen is the number of bytes that the two ports take in a key. Each is padded to four bytes.
const portsLen = 8

// decodeDirection is the inverse of direction.encodeKey.
func decodeDirection(key []byte) direction {
	addrs := key[:len(key)-portsLen]
	ports := key[len(key)-portsLen:]
	from, _ := netip.AddrFromSlice(addrs[:len(addrs)/2])
	to, _ := netip.AddrFromSlice(addrs[len(addrs)/2:])

	return direction{
		from: netip.AddrPortFrom(from, binary.BigEndian.Uint16(ports)),
		to:   netip.AddrPortFrom(to, binary.BigEndian.Uint16(ports[portsLen/2:])),
	}
}

// directionSet returns the definition of an nftables set whose keys are encoded directions.
func directionSet(f nfnl.Family, table, name string) nfnl.Set {
	h := f.Header()
	return nfnl.Set{
		Family:  f,
		Table:   table,
		Name:    name,
		KeyLen:  2*h.AddrLen + portsLen,
		KeyType: nfnl.Concat(h.AddrType, h.AddrType, nfnl.TypePort, nfnl.TypePort),
	}
}

// loadDirection loads the key of the packet's direction into the registers from R(0) on.
func loadDirection(h nfnl.Header) []nfnl.Expr { return loadAddrsAndPorts(h, 0, 1) }

// loadReverseDirection is like loadDirection, but swaps source and destination.
func loadReverseDirection(h nfnl.Header) []nfnl.Expr { return loadAddrsAndPorts(h, 1, 0) }

// loadAddrsAndPorts loads the packet's addresses and ports as a key. srcIndex and dstIndex, 0 or 1, say whether the
// packet's source or its destination comes first.
func loadAddrsAndPorts(h nfnl.Header, srcIndex, dstIndex int) []nfnl.Expr {
	return []nfnl.Expr{
		h.LoadSource(nfnl.R(srcIndex * h.Words)),
		h.LoadDestination(nfnl.R(dstIndex * h.Words)),
		nfnl.Payload(nfnl.TransportHeader, 0, 2, nfnl.R(2*h.Words+srcIndex)),
		nfnl.Payload(nfnl.TransportHeader, 2, 2, nfnl.R(2*h.Words+dstIndex)),
	}
}
