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

func TestLinksAreSentAndRecoverLate(t *testing.T) {
	at := func(i byte) netip.Addr { return netip.AddrFrom4([4]byte{192, 0, 2, i}) }
	all := []Member{{Name: "self", Addr: at(1)}, {Name: "a", Addr: at(2)}, {Name: "b", Addr: at(3)}}
	h, now, out := New(Config{Self: all[0], Members: func() []Member { return all }}), time.Now(), postbox{}
	h.now, h.detector = func() time.Time { return now }, newDetector("self", "", now)
	numbers := map[string]uint64{}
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
	expect("alone", heartbeatInterval, "3 3", false)
	expect("beside two agents", heartbeatInterval, "3 3", true, all[1:]...)
	expect("beside one", time.Second, "3 3", true, all[1])
	h.SetLinks(model.LANInterfaces{{Name: "eth1"}})
	expect("just after the link is back", recoveryDelay/2, "3 3", true, all[1])
	h.SetLinks(model.LANInterfaces{{Name: "eth1"}, {Name: "eth2"}})
	expect("later, although another link has come", recoveryDelay/2, "3 3", false, all[1])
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

func TestNodesThatDifferOnlyOutsideThePoolsHaveTheSameProfile(t *testing.T) {
	link := func(name, network string) model.LANInterface {
		return model.LANInterface{Name: name, Networks: []netip.Prefix{netip.MustParsePrefix(network)}}
	}
	lb := &model.LoadBalancing{Pools: []model.Pool{{
		Ranges:           []model.AddrRange{model.RangeFromPrefix(netip.MustParsePrefix("192.0.2.192/27"))},
		L2Advertisements: []model.L2Advertisement{{Interfaces: []string{"dmz"}}},
	}}}

	one := linksForPools(&model.LANInterfaces{link("eth0", "192.0.2.0/24"), link("cni0", "10.244.1.0/24"), {Name: "dmz"}}, lb)
	other := linksForPools(&model.LANInterfaces{link("ens3", "192.0.2.0/24"), {Name: "dmz"}}, lb)
	if encodeLinks(one) != encodeLinks(other) {
		t.Errorf("%v differs from %v", one, other)
	}

	vip := netip.MustParseAddr("192.0.2.200")
	if !one.HasInterfaceFor(vip, nil) || !one.HasInterfaceFor(vip, []string{"dmz"}) {
		t.Errorf("%v lacks an interface for the pool", one)
	}
}
