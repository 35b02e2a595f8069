package heartbeat

import (
	"context"
	"net/netip"
	"testing"
	"time"

	"minato/internal/model"
	"minato/test/kit/netnstest"
	"minato/test/kit/poll"
)

func TestAgentsOfOneProcessTellADelayFromAFailure(t *testing.T) {
	t.Parallel()
	ns := netnstest.NewNamespace(t, "together")
	netnstest.Run(t, ns, "ip", "link", "set", "lo", "up")
	var members []Member
	for i, name := range []string{"a", "b", "c"} {
		members = append(members, Member{Name: name, Addr: netip.AddrFrom4([4]byte{127, 0, 0, byte(i + 1)})})
	}
	ctx, cancel := context.WithTimeout(t.Context(), poll.Timeout)
	defer cancel()
	var all []*Heartbeat
	var paused, noticed time.Time
	stalled := false
	for _, self := range members {
		changed := func(m Membership) {
			for _, p := range m.Peers {
				if p.NodeName == "c" && p.State == model.PeerDead && !paused.IsZero() {
					noticed = all[0].now()
					cancel()
				} else if p.State != model.PeerHealthy {
					t.Errorf("%s sees %+v", self.Name, p)
				}
			}
			if len(m.Peers) == len(members) && self.Name != "c" && !stalled {
				time.Sleep(2 * peerTimeout)
				all[2].SetPaused(true)
				stalled, paused = true, all[0].now()
			}
		}
		all = append(all, New(Config{Self: self, Key: []byte("key"), Netns: ns, OnChange: changed,
			Members: func() []Member { return members }}))
	}
	if err := RunInLockstep(ctx, all...); err != nil {
		t.Fatal(err)
	}
	if took := noticed.Sub(paused); took <= 0 || took >= time.Second {
		t.Errorf("the paused agent is silent after %d rounds", took/heartbeatInterval)
	}
}
