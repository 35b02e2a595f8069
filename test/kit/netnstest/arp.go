//go:build linux

package netnstest

import (
	"encoding/binary"
	"net"
	"net/netip"
	"slices"
	"time"

	"golang.org/x/sys/unix"
)

// AskARP broadcasts a request for each address from the switch, which calls itself from. It returns the MAC addresses
// that answer for each within the time.
func (l LAN) AskARP(from string, addrs []string, within time.Duration) map[string][]string {
	l.t.Helper()
	protocol := binary.NativeEndian.Uint16([]byte{0x08, 0x06})
	broadcast := &unix.SockaddrLinklayer{Protocol: protocol, Halen: 6, Addr: [8]byte{255, 255, 255, 255, 255, 255}}

	var fd int
	var bridge *net.Interface
	err := l.Do(func() (err error) {
		if bridge, err = net.InterfaceByName(Bridge); err != nil {
			return err
		}
		if fd, err = unix.Socket(unix.AF_PACKET, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, int(protocol)); err != nil {
			return err
		}
		broadcast.Ifindex = bridge.Index
		return unix.Bind(fd, broadcast)
	})
	if err != nil {
		l.t.Fatal(err)
	}
	defer unix.Close(fd)

	sender := netip.MustParseAddr(from).AsSlice()
	answers := map[string][]string{}
	packet := make([]byte, 128)
	readFor := func(d time.Duration) {
		for end := time.Now().Add(d); ; {
			n, _, _ := unix.Recvfrom(fd, packet, unix.MSG_DONTWAIT)
			if n < 28 && time.Now().After(end) {
				return
			}
			if n < 28 {
				time.Sleep(5 * time.Millisecond)
				continue
			}

			isAnswer := packet[7] == 2 && slices.Equal(packet[24:28], sender)
			addr, mac := net.IP(packet[14:18]).String(), net.HardwareAddr(packet[8:14]).String()
			if isAnswer && !slices.Contains(answers[addr], mac) {
				answers[addr] = append(answers[addr], mac)
			}
		}
	}

	for _, addr := range addrs {
		request := slices.Concat([]byte{0, 1, 8, 0, 6, 4, 0, 1}, bridge.HardwareAddr, sender,
			make([]byte, 6), netip.MustParseAddr(addr).AsSlice())
		if err := unix.Sendto(fd, request, 0, broadcast); err != nil {
			l.t.Fatal(err)
		}
		readFor(10 * time.Millisecond)
	}
	readFor(within)
	return answers
}
