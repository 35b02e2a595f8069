package lan

import (
	"bytes"
	"encoding/binary"
	"net/netip"
	"testing"
)

var (
	node6   = netip.MustParseAddr("2001:db8::11")
	client6 = netip.MustParseAddr("2001:db8::1")
	vip6    = netip.MustParseAddr("2001:db8::200")
)

// solicit is a solicitation as a client sends it.
func solicit(a netip.Addr) []byte {
	b := make([]byte, advertisementLen)
	b[0], b[5], b[6], b[7] = 6<<4, advertisementLen-ipv6HeaderLen, 58, 255
	copy(b[8:], client6.AsSlice())
	copy(b[24:], solicitedNodeGroup(a).AsSlice())
	b[40] = typeSolicitation
	copy(b[48:], a.AsSlice())
	b[64], b[65] = optSourceLinkAddr, 1
	copy(b[66:], asker[:])
	return sealed(b)
}

// sealed gives a packet the right checksum.
func sealed(b []byte) []byte {
	b[42], b[43] = 0, 0
	binary.BigEndian.PutUint16(b[42:], icmpv6Checksum(b))
	return b
}

func TestASolicitationSaysWhoAsksForWhat(t *testing.T) {
	q, ok := parseNDP(solicit(vip6))
	if want := (Message{Addr: vip6, From: client6, MAC: asker}); !ok || q != want {
		t.Errorf("read %+v, %t", q, ok)
	}
}

func TestWhatRFC4861SaysToDiscardIs(t *testing.T) {
	for name, spoil := range map[string]func(b []byte) []byte{
		"a hop limit below 255: it crossed a router": func(b []byte) []byte { b[7] = 254; return b },
		"a wrong checksum":                           func(b []byte) []byte { b[43] ^= 1; return b },
		"a code":                                     func(b []byte) []byte { b[41] = 1; return sealed(b) },
		"an advertisement that says not where":       func(b []byte) []byte { b[40] = typeAdvertisement; return sealed(b) },
		"an option without length":                   func(b []byte) []byte { b[65] = 0; return sealed(b) },
		"an option that ends too late":               func(b []byte) []byte { b[65] = 2; return sealed(b) },
		"a multicast target":                         func(b []byte) []byte { b[48] = 0xff; return sealed(b) },
		"a multicast source":                         func(b []byte) []byte { b[8] = 0xff; return sealed(b) },
		"a cut packet":                               func(b []byte) []byte { return b[:solicitationLen+4] },
	} {
		if q, ok := parseNDP(spoil(solicit(vip6))); ok {
			t.Errorf("%s: read %+v", name, q)
		}
	}
}

func TestAnAnswerIsSolicitedAndOverrides(t *testing.T) {
	b := newNDPAnswer(Message{Addr: vip6, From: client6}, node6, own)
	if icmpv6Checksum(b) != 0 || b[40] != typeAdvertisement || b[44] != flagSolicited|flagOverride || b[7] != 255 {
		t.Errorf("sent %x", b)
	}
	if !bytes.Equal(b[48:64], vip6.AsSlice()) || !bytes.Equal(b[64:], append([]byte{2, 1}, own[:]...)) {
		t.Errorf("sent %x", b)
	}
}

func TestAnAnswerToAProbeMovesNoOtherMachine(t *testing.T) {
	b := newNDPAnswer(Message{Addr: vip6, From: netip.IPv6Unspecified()}, node6, own)
	if q, _ := parseNDP(b); b[44] != 0 || !bytes.Equal(b[24:40], allNodesGroup.AsSlice()) || !q.IsAnswer {
		t.Errorf("sent %x, which is read as %+v", b, q)
	}
}

func TestGroupsAreThoseOfRFC4291(t *testing.T) {
	if g := solicitedNodeGroup(netip.MustParseAddr("4037::1:800:200e:8c6c")); g !=
		netip.MustParseAddr("ff02::1:ff0e:8c6c") {
		t.Errorf("group %s", g)
	}
	if m := multicastMAC(allNodesGroup); m != (MAC{0x33, 0x33, 0, 0, 0, 1}) {
		t.Errorf("%x", m)
	}
}

func TestAnAdvertisementIsAClaim(t *testing.T) {
	q, ok := parseNDP(newNDPAdvertisement(vip6, node6, allNodesGroup, MAC{2, 0, 0, 0, 0, 7}, flagOverride))
	if want := (Message{Addr: vip6, From: vip6, MAC: MAC{2, 0, 0, 0, 0, 7}}); !ok || q != want {
		t.Errorf("read as %+v (%t), want %+v", q, ok, want)
	}
}

func TestAProbeAsksAsNobody(t *testing.T) {
	q, ok := parseNDP(newNDPProbe(vip6, own))
	if want := (Message{Addr: vip6, From: netip.IPv6Unspecified(), MAC: own}); !ok || q != want {
		t.Errorf("read as %+v (%t), want %+v", q, ok, want)
	}
}

func FuzzParseNDP(f *testing.F) {
	f.Add([]byte{})
	f.Add(newNDPAdvertisement(vip6, vip6, allNodesGroup, MAC{1}, flagOverride))
	f.Add(solicit(vip6))
	f.Add(solicit(vip6)[:solicitationLen])
	f.Fuzz(func(t *testing.T, b []byte) {
		if q, ok := parseNDP(b); ok && (q.Addr.IsMulticast() || b[7] != 255) {
			t.Errorf("%x was read as %+v", b, q)
		}
	})
}
