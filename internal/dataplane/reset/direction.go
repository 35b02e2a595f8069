//go:build linux

package reset

import (
	"encoding/binary"
	"net/netip"
	"slices"

	"minato/internal/model"
	"minato/internal/sys/nfnl"
)

// packetTuple is the source and destination of one direction of a connection, before the node translates them.
type packetTuple struct{ from, to netip.AddrPort }

func tupleFromClient(c model.Connection) packetTuple {
	return packetTuple{from: c.Client, to: c.Frontend}
}

func tupleFromBackend(c model.Connection) packetTuple {
	return packetTuple{from: c.Backend, to: c.TranslatedClient}
}

func (d packetTuple) family() nfnl.Family { return nfnl.FamilyOf(d.from.Addr()) }

// encodeKey returns the tuple as the key of an nftables set: source . destination . source port . destination port.
func (d packetTuple) encodeKey() []byte {
	ports := encodeBigEndian(d.from.Port(), 0, d.to.Port(), 0)
	return slices.Concat(d.from.Addr().AsSlice(), d.to.Addr().AsSlice(), ports)
}

// keyPortsLen is the number of bytes that the two ports take in a key. Each is padded to four bytes.
const keyPortsLen = 8

// decodeTuple is the inverse of packetTuple.encodeKey.
func decodeTuple(key []byte) packetTuple {
	addrs := key[:len(key)-keyPortsLen]
	ports := key[len(key)-keyPortsLen:]
	from, _ := netip.AddrFromSlice(addrs[:len(addrs)/2])
	to, _ := netip.AddrFromSlice(addrs[len(addrs)/2:])

	return packetTuple{
		from: netip.AddrPortFrom(from, binary.BigEndian.Uint16(ports)),
		to:   netip.AddrPortFrom(to, binary.BigEndian.Uint16(ports[keyPortsLen/2:])),
	}
}

// newTupleSet returns the definition of an nftables set whose keys are packetTuples.
func newTupleSet(f nfnl.Family, table, name string) nfnl.Set {
	h := f.Header()
	return nfnl.Set{
		Family:  f,
		Table:   table,
		Name:    name,
		KeyLen:  2*h.AddrLen + keyPortsLen,
		KeyType: nfnl.Concat(h.AddrType, h.AddrType, nfnl.TypePort, nfnl.TypePort),
	}
}

// loadTuple loads the packet's addresses and ports as a set key, starting at register 0.
func loadTuple(h nfnl.Header) []nfnl.Expr { return loadAddrsAndPorts(h, 0, 1) }

// loadReverseTuple is like loadTuple, but swaps source and destination.
func loadReverseTuple(h nfnl.Header) []nfnl.Expr { return loadAddrsAndPorts(h, 1, 0) }

// loadAddrsAndPorts loads the packet's addresses and ports as a set key. With srcIndex 0 and dstIndex 1, the source
// comes first. With 1 and 0, the destination does.
func loadAddrsAndPorts(h nfnl.Header, srcIndex, dstIndex int) []nfnl.Expr {
	return []nfnl.Expr{
		h.LoadSource(nfnl.R(srcIndex * h.AddrRegisters)),
		h.LoadDestination(nfnl.R(dstIndex * h.AddrRegisters)),
		nfnl.Payload(nfnl.TransportHeader, 0, 2, nfnl.R(2*h.AddrRegisters+srcIndex)),
		nfnl.Payload(nfnl.TransportHeader, 2, 2, nfnl.R(2*h.AddrRegisters+dstIndex)),
	}
}
