package liveprobe

import (
	"encoding/hex"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"minato/internal/model"
)

// ParseListeningSockets returns the listening sockets in the tables of /proc/net for a protocol.
func ParseListeningSockets(tables string, p model.Protocol) (sockets []model.Socket) {
	for _, a := range parseListeners(tables, p.String()) {
		sockets = append(sockets, model.Socket{Addr: a, Protocol: p})
	}
	return sockets
}

// parseListeners returns the sorted listening addresses in the /proc/net tables of a protocol. It never returns nil.
func parseListeners(tables, protocol string) []netip.AddrPort {
	state := map[string]string{"tcp": "0A", "udp": "07"}[protocol] // LISTEN for TCP, unconnected for UDP
	listeners := []netip.AddrPort{}
	for line := range strings.Lines(tables) {
		// The columns start with: slot, local address, remote address, state. An address is HEXIP:HEXPORT.
		fields := strings.Fields(line)
		if len(fields) < 4 || fields[3] != state {
			continue
		}

		host, hexPort, _ := strings.Cut(fields[1], ":")
		raw, _ := hex.DecodeString(host)
		for word := range slices.Chunk(raw, 4) { // the kernel prints 32-bit words in host order; assume little-endian
			slices.Reverse(word)
		}
		a, ok := netip.AddrFromSlice(raw)
		if port, err := strconv.ParseUint(hexPort, 16, 16); ok && err == nil {
			listeners = append(listeners, netip.AddrPortFrom(a.Unmap(), uint16(port)))
		}
	}

	slices.SortFunc(listeners, netip.AddrPort.Compare)
	return slices.Compact(listeners)
}

// socketAccepts reports whether a listening socket receives connections to an address. A socket bound to [::] usually
// accepts IPv4 too.
func socketAccepts(socket, to netip.AddrPort) bool {
	return model.Socket{Addr: socket}.Accepts(to, 0)
}
