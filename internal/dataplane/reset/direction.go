//go:build linux

package reset

import (
	"encoding/binary"
	"net/netip"
	"slices"

	"minato/internal/model"
	"minato/internal/sys/nfnl"
)

// direction identifies the packets that one end of a connection sends, as they arrive at the node.
type direction struct{ from, to netip.AddrPort }

func fromClient(c model.Connection) direction  { return direction{c.Client, c.Frontend} }
func fromBackend(c model.Connection) direction { return direction{c.Backend, c.TranslatedClient} }

func (d direction) family() nfnl.Family { return nfnl.FamilyOf(d.from.Addr()) }

// encodeKey encodes a direction for a set: source . destination . source port . destination port.
func (d direction) encodeKey() []byte {
	return slices.Concat(d.from.Addr().AsSlice(), d.to.Addr().AsSlice(), bigEndian(d.from.Port(), 0, d.to.Port(), 0))
}

// portsLen is the length of both ports in a key.
const portsLen = 8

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

// directionSet returns a set whose keys are directions.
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

// loadDirection loads the key of a packet's direction into R(0). With reverse, it loads that of the opposite one.
func loadDirection(h nfnl.Header, reverse bool) []nfnl.Expr {
	source, destination := 0, 1
	if reverse {
		source, destination = 1, 0
	}
	return []nfnl.Expr{
		h.LoadSource(nfnl.R(source * h.Words)),
		h.LoadDestination(nfnl.R(destination * h.Words)),
		nfnl.Payload(nfnl.TransportHeader, 0, 2, nfnl.R(2*h.Words+source)),
		nfnl.Payload(nfnl.TransportHeader, 2, 2, nfnl.R(2*h.Words+destination)),
	}
}
