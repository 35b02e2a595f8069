package heartbeat

import (
	"net"
	"net/netip"
	"testing"
	"time"
)

func TestAnAgentJoinsDirectServerReturnWithMessagesOfVersion2(t *testing.T) {
	all := []Member{{Name: "a", Addr: netip.MustParseAddr("192.0.2.1")},
		{Name: "b", Addr: netip.MustParseAddr("192.0.2.2")}}
	now, out := time.Now(), postbox{}
	var agents []*Heartbeat
	for _, m := range all {
		h := New(Config{Self: m, Members: func() []Member { return all }})
		h.now, h.hearing = func() time.Time { return now }, newHearing(m.Name, "", now)
		agents = append(agents, h)
	}
	for _, joined := range []bool{false, true, false, true} {
		agents[0].SetSpreads(joined)
		for turn := range 8 {
			from, to := turn%2, 1-turn%2
			agents[from].beat(new(net.UDPConn), out)
			agents[to].receive(out, out[all[to].Addr], netip.AddrPortFrom(all[from].Addr, Port))
			agents[from].receive(out, out[all[from].Addr], netip.AddrPortFrom(all[to].Addr, Port))
		}
		for _, h := range agents {
			if p := h.reported.Peers; len(p) != 2 || p[0].Spreads != joined || p[1].Spreads ||
				!p[0].ElectionV2 || !p[1].ElectionV2 {
				t.Errorf("joined %t: %s has %+v", joined, h.cfg.Self.Name, p)
			}
		}
		if sent := out[all[1].Addr]; sent[len(magic)] != 2 || len(sent) != header+len("a")+32 {
			t.Errorf("joined %t: an older agent cannot read %x", joined, sent)
		}
	}
}
