package lan

import (
	"bytes"
	"net/netip"
	"testing"
)

var (
	own    = MAC{2, 0, 0, 0, 0, 1}
	asker  = MAC{2, 0, 0, 0, 0, 9}
	vip    = netip.MustParseAddr("192.0.2.200")
	client = netip.MustParseAddr("192.0.2.1")
)

// whoHas is a request as a client sends it.
func whoHas(a netip.Addr) arpPacket {
	return arpPacket{op: arpRequest, senderMAC: asker, senderIP: client, targetIP: a}
}

func TestPacketIsThatOfRFC826(t *testing.T) {
	want := []byte{
		0, 1, 8, 0, 6, 4, 0, 1,
		2, 0, 0, 0, 0, 9, 192, 0, 2, 1,
		0, 0, 0, 0, 0, 0, 192, 0, 2, 200,
	}
	if got := whoHas(vip).marshal(); !bytes.Equal(got, want) {
		t.Errorf("got  %v\nwant %v", got, want)
	}
}

func TestAnswerGoesBackWithOwnAddress(t *testing.T) {
	want := arpPacket{op: arpReply, senderMAC: own, senderIP: vip, targetMAC: asker, targetIP: client}
	if got := newARPReply(Message{Addr: vip, From: client, MAC: asker}, own); got != want {
		t.Errorf("got %+v", got)
	}
}

func TestGratuitousPacketNamesTheAddressTwice(t *testing.T) {
	if p := newGratuitousARP(arpReply, vip, own); p.senderIP != vip || p.targetIP != vip || p.senderMAC != own ||
		p.targetMAC != Broadcast {
		t.Errorf("got %+v", p)
	}
}

func FuzzParseARP(f *testing.F) {
	f.Add([]byte{})
	f.Add(whoHas(vip).marshal())
	f.Add(append(whoHas(vip).marshal(), make([]byte, 18)...)) // padded to the least length of a frame
	f.Add(append([]byte{0, 1, 0x86, 0xdd, 6, 16}, make([]byte, 40)...))
	f.Fuzz(func(t *testing.T, b []byte) {
		p, ok := parseARP(b)
		if !ok {
			return
		}
		if !bytes.Equal(p.marshal(), b[:arpLen]) {
			t.Errorf("%v was read as %+v", b, p)
		}
	})
}
