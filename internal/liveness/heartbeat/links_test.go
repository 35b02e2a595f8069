package heartbeat

import (
	"fmt"
	"net"
	"net/netip"
	"strings"
	"testing"
	"time"

	"minato/internal/model"
)

// postbox keeps the last packet for each address.
type postbox map[netip.Addr][]byte

func (p postbox) WriteToUDPAddrPort(b []byte, to netip.AddrPort) (int, error) {
	p[to.Addr()] = b
	return len(b), nil
}

func TestLinksAreSentToAgentsThatUnderstandThemAndRecoverLate(t *testing.T) {
	at := func(i byte) netip.Addr { return netip.AddrFrom4([4]byte{192, 0, 2, i}) }
	all := []Member{{Name: "self", Addr: at(1)}, {Name: "new", Addr: at(2)}, {Name: "old", Addr: at(3)}}
	h, now, out := New(Config{Self: all[0], Members: func() []Member { return all }}), time.Now(), postbox{}
	h.now, h.detector = func() time.Time { return now }, newDetector("self", "", now)
	numbers := map[string]uint64{"new": linkReportsBit}
	expect := func(when string, during time.Duration, versions string, down bool, heard ...Member) {
		t.Helper()
		for range during / heartbeatInterval {
			now = now.Add(heartbeatInterval)
			for _, m := range heard {
				numbers[m.Name]++
				packet := message{senderSessionID: 1, receiverSessionID: h.sessionID,
					sequenceNumber: numbers[m.Name], senderName: m.Name}.marshalSigned(h.signer)
				h.handlePacket(out, packet, netip.AddrPortFrom(m.Addr, Port))
			}
			h.runRound(new(net.UDPConn), out)
		}
		got, own := fmt.Sprint(out[at(2)][4], out[at(3)][4]), h.lastReported.Peers[len(h.lastReported.Peers)-1]
		if got != versions || (own.Interfaces != nil && (*own.Interfaces)[0].Down) != down {
			t.Errorf("%s, the versions are %s, want %s; the agent itself goes by %v", when, got, versions, own.Interfaces)
		}
	}
	h.SetLinks(model.LANInterfaces{{Name: "eth1", Down: true}})
	expect("alone", heartbeatInterval, "2 2", false)
	expect("beside an older agent", heartbeatInterval, "3 2", true, all[1:]...)
	expect("without it", time.Second, "3 2", true, all[1])
	h.SetLinks(model.LANInterfaces{{Name: "eth1"}})
	expect("just after the link is back", recoveryDelay/2, "3 2", true, all[1])
	h.SetLinks(model.LANInterfaces{{Name: "eth1"}, {Name: "eth2"}})
	expect("later, although another link has come", recoveryDelay/2, "3 2", false, all[1])
}

func TestAMessageWithManyLinksKeepsTheOneThatIsDown(t *testing.T) {
	var links model.LANInterfaces
	for i := range 200 {
		links = append(links, model.LANInterface{Name: fmt.Sprint("vlan", i), Down: i == 199,
			Networks: []netip.Prefix{netip.MustParsePrefix(fmt.Sprintf("10.%d.0.0/16", i))}})
	}
	m, ok := parseMessage(message{senderName: strings.Repeat("n", maxNameLen),
		encodedLinks: encodeLinks(links)}.marshalSigned(newSigner(nil)))
	if got := (linkReport{}).decodeIfChanged(m.encodedLinks).links.DownInterface(netip.MustParseAddr("10.199.0.1"),
		nil); got != "vlan199" || !ok {
		t.Errorf("got %q, %t", got, ok)
	}
	text := encodeLinks(append(links, model.LANInterface{Name: "spare", Networks: links[199].Networks}))
	if got := (linkReport{}).decodeIfChanged(text).links.DownInterface(netip.MustParseAddr("10.199.0.1"), nil); got != "" {
		t.Errorf("with a spare link, got %q", got)
	}
}
