package heartbeat

import (
	"net"
	"net/netip"
	"testing"
	"time"

	"minato/internal/model"
)

func TestAnAgentJoinsDirectServerReturnWithMessagesOfVersion2(t *testing.T) {
	all := []Member{{Name: "a", Addr: netip.MustParseAddr("192.0.2.1")},
		{Name: "b", Addr: netip.MustParseAddr("192.0.2.2")}}
	now, out := time.Now(), postbox{}
	var agents []*Heartbeat
	for _, m := range all {
		h := New(Config{Self: m, Members: func() []Member { return all }})
		h.now, h.detector = func() time.Time { return now }, newDetector(m.Name, "", now)
		agents = append(agents, h)
	}
	for _, joined := range []bool{false, true, false, true} {
		agents[0].SetSupportsDSR(joined)
		for turn := range 8 {
			from, to := turn%2, 1-turn%2
			agents[from].runRound(new(net.UDPConn), out)
			agents[to].handlePacket(out, out[all[to].Addr], netip.AddrPortFrom(all[from].Addr, Port))
			agents[from].handlePacket(out, out[all[from].Addr], netip.AddrPortFrom(all[to].Addr, Port))
		}
		for _, h := range agents {
			if p := h.lastReported.Peers; len(p) != 2 || p[0].SupportsDSR != joined || p[1].SupportsDSR ||
				!p[0].SeenAllPeers || !p[1].SeenAllPeers {
				t.Errorf("joined %t: %s has %+v", joined, h.cfg.Self.Name, p)
			}
		}
		if sent := out[all[1].Addr]; sent[len(magic)] != 2 || len(sent) != headerLen+len("a")+32 {
			t.Errorf("joined %t: the message is not of version 2: %x", joined, sent)
		}
	}
}

func TestWhenAnAgentHasHeardAllOthers(t *testing.T) {
	const current = linkReportsBit | electionV2Bit
	for _, c := range []struct {
		name   string
		other  Member
		number uint64 // of its last message; 0: it was never heard
		state  model.PeerState
		want   bool
	}{
		{"a running agent", Member{}, current, model.PeerHealthy, true},
		{"one that is gone", Member{}, current, model.PeerStopped, true},
		{"one that was never heard", Member{}, 0, 0, false},
		{"a node that is NotReady", Member{KnownDown: true}, 0, 0, true},
		{"a node without an agent", Member{NoAgent: true}, 0, 0, true},
	} {
		self := Member{Name: "a"}
		h, peers := New(Config{Self: self}), []model.Peer{{NodeName: "a"}}
		c.other.Name = "b"
		if c.number != 0 {
			h.replayGuardFor("b").lastSequence = c.number
			peers = append(peers, model.Peer{NodeName: "b", State: c.state})
		}

		h.fillCapabilities(peers, []Member{self, c.other})
		if peers[0].SeenAllPeers != c.want || peers[0].ComparesInterfaces != c.want {
			t.Errorf("%s: the agent sees itself as %+v", c.name, peers[0])
		}
	}
}
