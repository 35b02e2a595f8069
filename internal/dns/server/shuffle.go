package server

import (
	"bytes"
	"encoding/binary"
	"math/rand/v2"

	"minato/internal/dns"
)

// shuffleAddrs gives the addresses in a message's answer records, which start at offset at, a random order. Only the
// addresses move, and only between records with the same name and type, so compressed names stay valid.
func shuffleAddrs(msg []byte, at, answers int) {
	var owner []byte // name and type of the records in addrs
	addrs := make([][]byte, 0, 16)
	for ; answers > 0; answers-- {
		next := dns.NextRecordOffset(msg, at)
		if next < 0 {
			return
		}

		ttl := dns.TTLOffset(msg, at)
		head := msg[at : ttl-2]
		rrtype := binary.BigEndian.Uint16(msg[ttl-4:])
		addr := msg[ttl+6 : next]
		at = next
		if !((rrtype == dns.TypeA && len(addr) == 4) || (rrtype == dns.TypeAAAA && len(addr) == 16)) {
			continue
		}
		if !bytes.Equal(head, owner) {
			owner = head
			addrs = addrs[:0]
		}

		addrs = append(addrs, addr)
		for i, other := 0, addrs[rand.IntN(len(addrs))]; i < len(addr); i++ {
			addr[i], other[i] = other[i], addr[i]
		}
	}
}
