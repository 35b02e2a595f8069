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
func ParseListeningSockets(tables string, p model.Protocol) (all []model.Socket) {
	for _, a := range listening(tables, p.String()) {
		all = append(all, model.Socket{Addr: a, Protocol: p})
	}
	return all
}

// listening returns the listening sockets in the tables of /proc/net, sorted. It never returns nil.
func listening(tables, protocol string) []netip.AddrPort {
	state := map[string]string{"tcp": "0A", "udp": "07"}[protocol] // LISTEN; not connected
	all := []netip.AddrPort{}
	for line := range strings.Lines(tables) {
		f := strings.Fields(line)
		if len(f) < 4 || f[3] != state {
			continue
		}
		host, service, _ := strings.Cut(f[1], ":")
		raw, _ := hex.DecodeString(host)
		for word := range slices.Chunk(raw, 4) { // in the byte order of the node, which is taken to be little-endian
			slices.Reverse(word)
		}
		a, ok := netip.AddrFromSlice(raw)
		if port, err := strconv.ParseUint(service, 16, 16); ok && err == nil {
			all = append(all, netip.AddrPortFrom(a.Unmap(), uint16(port)))
		}
	}

	slices.SortFunc(all, netip.AddrPort.Compare)
	return slices.Compact(all)
}

// accepts reports whether a socket gets the connections to an address. A socket at [::] usually also accepts IPv4.
func accepts(socket, to netip.AddrPort) bool {
	return model.Socket{Addr: socket}.Accepts(to, 0)
}
