//go:build linux

package lan

import (
	"fmt"
	"net/netip"
	"slices"
	"testing"
	"time"

	"minato/internal/model"
	"minato/test/kit/netnstest"
	"minato/test/kit/poll"
)

// awaitOneAnnouncerAmong lets time pass until exactly one of the nodes answers for each address.
func (l *segment) awaitOneAnnouncerAmong(nodes ...*station) {
	l.t.Helper()
	poll.OK(l.t, func() error {
		l.run(100 * time.Millisecond)
		for _, addr := range l.addrs {
			answering := slices.DeleteFunc(slices.Clone(nodes), func(s *station) bool { return !s.IsAnnounced(addr) })
			if len(answering) != 1 {
				return fmt.Errorf("%d nodes answer for %s", len(answering), addr)
			}
		}
		return nil
	})
}

func TestNodesInDoubtFollowARealLANThatSplitsAndHeals(t *testing.T) {
	for _, tt := range []struct {
		first    netip.Addr
		nodeAddr string
	}{
		{vip, "192.0.2.1%d/24"},
		{vip6, "2001:db8::1%d/64"},
	} {
		t.Run(tt.first.String(), func(t *testing.T) {
			t.Parallel()
			const numNodes = 4
			wire := netnstest.NewLAN(t)
			l := newEmptySegment(t, tt.first, numNodes, 20)
			l.sleep = time.Sleep
			for number := 1; number <= numNodes; number++ {
				addr := netip.MustParsePrefix(fmt.Sprintf(tt.nodeAddr, number))
				ns := wire.AddMachine(stationName(number), addr.String())
				l.start(&station{lan: l, number: number}, Config{Netns: ns, Addr: addr.Addr()})
			}
			l.awaitOneAnnouncerAmong(l.nodes...)

			l.set(0, model.CutOff, l.nodes...)
			wire.Unplug("node1")
			l.awaitOneAnnouncerAmong(l.nodes[1:]...)
			l.awaitOneAnnouncerAmong(l.nodes[0])

			wire.Plug("node1")
			l.awaitOneAnnouncerAmong(l.nodes...)

			// The network restarts on the last node, while it is alone and elected for all addresses.
			last := l.nodes[0]
			wire.Unplug("node1")
			l.mu.Lock()
			for _, s := range l.nodes[1:] {
				last.record.Peers = append(last.record.Peers, model.Peer{NodeName: stationName(s.number), State: model.PeerDead})
			}
			l.mu.Unlock()
			l.awaitOneAnnouncerAmong(last)
			l.run(time.Second)

			netnstest.Shell(t, last.cfg.Netns, "sysctl -qw net.ipv6.conf.eth0.keep_addr_on_down=1", "ip link set eth0 down")
			poll.Until(t, "no address is announced", func() bool { return !slices.ContainsFunc(l.addrs, last.IsAnnounced) })
			l.run(time.Second)
			netnstest.Shell(t, last.cfg.Netns, "ip link set eth0 up")
			l.awaitOneAnnouncerAmong(last)
		})
	}
}
