package server

import (
	"bytes"
	"encoding/binary"
	"math/rand/v2"

	"minato/internal/dns"
)

// shuffleAddrs randomizes the order of the addresses in the answer section, which starts at offset. It swaps only the
// addresses themselves, and only between records with the same name and type, so compression pointers stay valid.
func shuffleAddrs(msg []byte, offset, answers int) {
	var currentKey []byte          // name and type of the current record set
	addrs := make([][]byte, 0, 16) // addresses of that set so far, as slices of msg

	for range answers {
		next := dns.NextRecordOffset(msg, offset)
		if next < 0 {
			return
		}

		// A record is: name, type (2 bytes), class (2), TTL (4), data length (2), data. The key is the name and type.
		ttlOffset := dns.TTLOffset(msg, offset)
		key := msg[offset : ttlOffset-2]
		rrtype := binary.BigEndian.Uint16(msg[ttlOffset-4:])
		addr := msg[ttlOffset+6 : next]
		offset = next

		isA := rrtype == dns.TypeA && len(addr) == 4
		isAAAA := rrtype == dns.TypeAAAA && len(addr) == 16
		if !isA && !isAAAA {
			continue
		}
		if !bytes.Equal(key, currentKey) {
			currentKey = key
			addrs = addrs[:0]
		}

		// One step of a Fisher-Yates shuffle: swap this address with a random one of the set so far, possibly itself.
		addrs = append(addrs, addr)
		other := addrs[rand.IntN(len(addrs))]
		for i := range addr {
			addr[i], other[i] = other[i], addr[i]
		}
	}
}
