//go:build linux

package netns

import (
	"fmt"
	"net"
	"net/netip"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// The states of sockets (enum in the kernel's tcp_states.h).
const (
	tcpEstablished = 1
	tcpListen      = 10
	udpUnconnected = 7
)

// IsListening reports whether a process in the namespace listens on a TCP or UDP address.
func (n NS) IsListening(at netip.AddrPort, protocol uint8) (listening bool, err error) {
	dump := netlink.SocketDiagTCP
	state := uint8(tcpListen)
	switch protocol {
	case unix.IPPROTO_TCP: // the defaults above
	case unix.IPPROTO_UDP:
		dump = netlink.SocketDiagUDP
		state = udpUnconnected
	default:
		return false, fmt.Errorf("sockets of protocol %d cannot be listed", protocol)
	}

	err = n.Do(func() error {
		for _, family := range []uint8{unix.AF_INET, unix.AF_INET6} {
			sockets, err := dump(family)
			if err != nil {
				return err
			}
			for _, s := range sockets {
				if s.State == state && s.ID.SourcePort == at.Port() && bindingAccepts(s.ID.Source, family, at.Addr()) {
					listening = true
				}
			}
		}
		return nil
	})
	return listening, err
}

// ForEachConnection calls yield for each established TCP connection from the namespace to a port of any address.
func (n NS) ForEachConnection(port uint16, yield func(localPort uint16, remote netip.Addr)) error {
	return n.Do(func() error {
		for _, family := range []uint8{unix.AF_INET, unix.AF_INET6} {
			sockets, err := netlink.SocketDiagTCP(family)
			if err != nil {
				return err
			}
			for _, s := range sockets {
				remote, ok := netip.AddrFromSlice(s.ID.Destination)
				if ok && s.State == tcpEstablished && s.ID.DestinationPort == port {
					yield(s.ID.SourcePort, remote.Unmap())
				}
			}
		}
		return nil
	})
}

// bindingAccepts reports whether a socket bound to one address accepts connections to another. A socket bound to ::
// also accepts IPv4.
func bindingAccepts(bound net.IP, family uint8, to netip.Addr) bool {
	if bound.IsUnspecified() {
		return family == unix.AF_INET6 || to.Is4()
	}
	return bound.Equal(to.AsSlice())
}
