//go:build linux

package connections

import (
	"encoding/binary"
	"net"
	"net/netip"
	"os"
	"slices"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"minato/internal/sys/wake"
	"minato/test/kit/netnstest"
)

const (
	heartbeatPort = 10262
	// shortestSilence is the shortest pause that is recorded. Heartbeats come every 100 ms.
	shortestSilence = 250 * time.Millisecond

	// observer is the number of the test itself, where other numbers are those of nodes. It asks by ARP from the bridge.
	observer = 9
	client   = 8 // the machine of the clients outside the cluster
)

var lanNetwork = netip.MustParsePrefix("172.30.0.0/24")

func lanAddr(machine int) netip.Addr     { return netip.AddrFrom4([4]byte{172, 30, 0, byte(machine)}) }
func macOf(machine int) net.HardwareAddr { return net.HardwareAddr{2, 0, 0, 0, 0, byte(machine)} }

// silence is a time without heartbeats from a node.
type silence struct {
	from, to time.Time
	planned  bool // an action has caused it, and not a busy machine
}

// within returns the part of the silence that lies between two times.
func (s silence) within(from, to time.Time) time.Duration {
	return max(0, earlier(s.to, to).Sub(later(s.from, from)))
}

func earlier(a, b time.Time) time.Time { return slices.MinFunc([]time.Time{a, b}, time.Time.Compare) }
func later(a, b time.Time) time.Time   { return slices.MaxFunc([]time.Time{a, b}, time.Time.Compare) }

// move is the first gratuitous ARP of a node for an address that another node had.
type move struct {
	at time.Time
	to int
}

// lan is a bridge, and what was seen on it.
type lan struct {
	netnstest.LAN
	socket *os.File

	mu       sync.Mutex
	ongoing  map[int]silence   // by machine; from is its last heartbeat
	silences map[int][]silence // those that have ended
	moves    map[netip.Addr][]move
	replies  map[netip.Addr][]int // the nodes that have answered the observer's last ARP requests
}

func newLAN(t *testing.T) *lan {
	l := &lan{LAN: netnstest.NewLAN(t), ongoing: map[int]silence{}, silences: map[int][]silence{},
		moves: map[netip.Addr][]move{}, replies: map[netip.Addr][]int{}}
	netnstest.Shellf(t, l.NS, "ip link set %s address %s promisc on", netnstest.Bridge, macOf(observer))
	if err := l.Do(l.openSocket); err != nil {
		t.Fatal(err)
	}

	var running sync.WaitGroup
	running.Go(l.capture)
	running.Go(func() {
		for wake.Sleep(t.Context(), 100*time.Millisecond) == nil {
			l.recordHeartbeat(observer, time.Now())
		}
	})
	t.Cleanup(func() {
		l.socket.Close()
		running.Wait()
	})
	return l
}

// openSocket opens a packet socket for the ARP packets and heartbeats on the bridge.
func (l *lan) openSocket() error {
	bridge, err := net.InterfaceByName(netnstest.Bridge)
	if err != nil {
		return err
	}
	fd, err := unix.Socket(unix.AF_PACKET, unix.SOCK_RAW|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return err
	}
	l.socket = os.NewFile(uintptr(fd), "lan")

	const load, jumpIfEqual = unix.BPF_LD | unix.BPF_ABS, unix.BPF_JMP | unix.BPF_JEQ
	filter := []unix.SockFilter{
		{Code: load | unix.BPF_H, K: 12}, // EtherType
		{Code: jumpIfEqual, K: unix.ETH_P_ARP, Jt: 5},
		{Code: jumpIfEqual, K: unix.ETH_P_IP, Jf: 5},
		{Code: load | unix.BPF_B, K: 23}, // IP protocol
		{Code: jumpIfEqual, K: unix.IPPROTO_UDP, Jf: 3},
		{Code: load | unix.BPF_H, K: 36}, // destination port
		{Code: jumpIfEqual, K: heartbeatPort, Jf: 1},
		{Code: unix.BPF_RET, K: 64},
		{Code: unix.BPF_RET, K: 0},
	}
	program := &unix.SockFprog{Len: uint16(len(filter)), Filter: &filter[0]}
	if err := unix.SetsockoptSockFprog(fd, unix.SOL_SOCKET, unix.SO_ATTACH_FILTER, program); err != nil {
		return err
	}
	if err := unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_RCVBUFFORCE, 8<<20); err != nil {
		return err
	}

	allProtocols := binary.NativeEndian.Uint16(binary.BigEndian.AppendUint16(nil, unix.ETH_P_ALL))
	return unix.Bind(fd, &unix.SockaddrLinklayer{Protocol: allProtocols, Ifindex: bridge.Index})
}

// capture reads frames until the socket is closed. If it is late, the observer's own silence shows that.
func (l *lan) capture() {
	frame := make([]byte, 64)
	for {
		if _, err := l.socket.Read(frame); err != nil {
			return
		}

		sender := int(frame[11])
		if binary.BigEndian.Uint16(frame[12:]) == unix.ETH_P_ARP {
			l.recordARP(sender, netip.AddrFrom4([4]byte(frame[28:])), netip.AddrFrom4([4]byte(frame[38:])))
		} else {
			l.recordHeartbeat(sender, time.Now())
		}
	}
}

func (l *lan) recordARP(machine int, sender, target netip.Addr) {
	l.mu.Lock()
	defer l.mu.Unlock()

	moves := l.moves[sender]
	switch {
	case target == lanAddr(observer) && !slices.Contains(l.replies[sender], machine):
		l.replies[sender] = append(l.replies[sender], machine)
	case target == sender && (len(moves) == 0 || moves[len(moves)-1].to != machine):
		l.moves[sender] = append(moves, move{time.Now(), machine})
	}
}

func (l *lan) recordHeartbeat(machine int, now time.Time) {
	l.mu.Lock()
	defer l.mu.Unlock()

	s, heardBefore := l.ongoing[machine]
	if heardBefore && now.Sub(s.from) >= shortestSilence {
		l.silences[machine] = append(l.silences[machine], silence{s.from, now, s.planned})
		s.planned = false
	}
	l.ongoing[machine] = silence{from: now, planned: s.planned}
}

// planSilence says that the next silence of a node is the test's doing.
func (l *lan) planSilence(node int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.ongoing[node] = silence{from: l.ongoing[node].from, planned: true}
}

// silencesOf returns the silences of a machine, including one that still lasts.
func (l *lan) silencesOf(machine int) []silence {
	l.mu.Lock()
	defer l.mu.Unlock()

	all := slices.Clone(l.silences[machine])
	if s, heard := l.ongoing[machine]; heard && time.Since(s.from) >= shortestSilence {
		all = append(all, silence{s.from, time.Now(), s.planned})
	}
	return all
}

// lag returns for how long a busy machine has held up an agent or the test between two times.
func (l *lan) lag(from, to time.Time) (longest time.Duration) {
	for machine := 1; machine <= observer; machine++ {
		var sum time.Duration
		for _, s := range l.silencesOf(machine) {
			if !s.planned {
				sum += s.within(from, to)
			}
		}
		longest = max(longest, sum)
	}
	return longest
}

// lastResumed returns when an agent last went on, after the machine had held it up for so long that it was silent.
func (l *lan) lastResumed() (last time.Time) {
	for node := 1; node <= nodeCount; node++ {
		for _, s := range l.silencesOf(node) {
			if !s.planned && s.to.Sub(s.from) >= detection {
				last = later(last, s.to)
			}
		}
	}
	return last
}

// wasSilent reports whether other agents may have seen a node silent for a duration, at some point between two times.
func (l *lan) wasSilent(node int, duration time.Duration, from, to time.Time) bool {
	for _, s := range l.silencesOf(node) {
		if s.within(from, to) == 0 {
			continue
		}

		length := s.within(s.from, to)
		if s.planned { // a late test sees the start late, and a late agent the end
			length += l.lag(s.from.Add(-time.Second), s.to.Add(time.Second))
		}
		if length >= duration {
			return true
		}
	}
	return false
}

// movesOf returns the moves of an address between two times.
func (l *lan) movesOf(addr netip.Addr, from, to time.Time) []move {
	l.mu.Lock()
	defer l.mu.Unlock()

	outside := func(m move) bool { return m.at.Before(from) || m.at.After(to) }
	return slices.DeleteFunc(slices.Clone(l.moves[addr]), outside)
}

// announcerAt returns the node that had announced an address last at a time; 0 if none had.
func (l *lan) announcerAt(addr netip.Addr, at time.Time) int {
	moves := l.movesOf(addr, time.Time{}, at)
	if len(moves) == 0 {
		return 0
	}
	return moves[len(moves)-1].to
}

// askARP forgets all replies, and broadcasts a request for each address.
func (l *lan) askARP(addrs []netip.Addr) error {
	l.mu.Lock()
	clear(l.replies)
	l.mu.Unlock()

	broadcast := []byte{0xff, 0xff, 0xff, 0xff, 0xff, 0xff}
	request := []byte{0x08, 0x06, 0, 1, 0x08, 0, 6, 4, 0, 1} // EtherType, then Ethernet, IPv4 and their lengths
	for _, addr := range addrs {
		frame := slices.Concat(broadcast, macOf(observer), request,
			macOf(observer), lanAddr(observer).AsSlice(), make([]byte, 6), addr.AsSlice())
		if _, err := l.socket.Write(frame); err != nil {
			return err
		}
	}
	return nil
}

// repliers returns the nodes that have answered askARP for an address.
func (l *lan) repliers(addr netip.Addr) []int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.Clone(l.replies[addr])
}
