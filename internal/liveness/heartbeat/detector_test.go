package heartbeat

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"minato/internal/model"
)

// story is one agent's hearing, told step by step.
type story struct {
	t       *testing.T
	h       detector
	now     time.Time
	members []Member
}

func begin(t *testing.T, witness string, others ...string) *story {
	s := &story{t: t, now: time.Unix(1_700_000_000, 0)}
	for _, name := range append(others, "me") {
		s.members = append(s.members, Member{Name: name})
	}
	s.h = newDetector("me", witness, s.now)
	return s
}

// pass lets time go by in which these are heard, each in its state.
func (s *story) pass(d time.Duration, loud ...string) Membership {
	var v Membership
	for end := s.now.Add(d); s.now.Before(end); {
		s.now = s.now.Add(heartbeatInterval)
		for _, who := range loud {
			name, state, _ := strings.Cut(who, ":")
			s.h.recordHeartbeat(name, map[string]model.PeerState{"": model.PeerHealthy, "cut": model.PeerPartitioned,
				"new": model.PeerNew}[state],
				s.now)
		}
		v = s.h.evaluateMembership(s.now, s.members)
	}
	return v
}

// are compares the states with text like "a=fit me=new", with "?" for an unheard peer. It ends with the standing
// of an agent in doubt, and with "off" while the witness is not heard.
func (s *story) are(v Membership, want string) {
	s.t.Helper()
	var all []string
	for _, p := range v.Peers {
		state := [...]string{"fit", "new", "cut", "silent", "stopped"}[p.State]
		if p.Unheard {
			state += "?"
		}
		all = append(all, fmt.Sprintf("%s=%s", p.NodeName, state))
	}
	if v.InDoubt() {
		all = append(all, [...]string{model.Tied: "tied", model.CutOff: "cut"}[v.Standing])
	}
	if !v.TieBreakerReachable {
		all = append(all, "off")
	}
	if got := strings.Join(all, " "); got != want {
		s.t.Errorf("got %q, want %q", got, want)
	}
}

func TestWhoWasNeverMembershipIsNotListed(t *testing.T) {
	s := begin(t, "", "a", "b")
	s.are(s.pass(time.Second, "a"), "a=fit me=fit")
}

func TestWhoFallsSilentIsGoneWithin700Milliseconds(t *testing.T) {
	s := begin(t, "lan", "a", "b")
	s.pass(time.Second, "lan", "a", "b")
	s.are(s.pass(peerTimeout, "lan", "a"), "a=fit b=fit me=fit")
	s.are(s.pass(heartbeatInterval, "lan", "a"), "a=fit b=silent me=fit")
}

func TestAStallOfThisAgentDoesNotReviveADeadOne(t *testing.T) {
	s := begin(t, "", "a", "b")
	s.pass(time.Second, "a", "b")
	s.pass(time.Second, "a")
	s.now = s.now.Add(2 * time.Second)
	s.are(s.pass(heartbeatInterval), "a=fit b=silent me=new")
}

func TestWhoHearsNobodyIsCutOffAndNewAfterwards(t *testing.T) {
	s := begin(t, "lan", "a", "b")
	s.pass(time.Second, "lan", "a", "b")
	s.are(s.pass(time.Second), "a=fit? b=fit? me=fit cut")
	s.are(s.pass(tieBreakerTimeout), "a=fit? b=fit? me=fit cut off")
	s.reports(model.PeerPartitioned)
	s.are(s.pass(heartbeatInterval, "lan", "a", "b"), "a=fit b=fit me=fit cut")
	s.are(s.pass(recoveryDelay-2*heartbeatInterval, "lan", "a", "b"), "a=fit b=fit me=fit cut")
	s.reports(model.PeerNew)
	s.are(s.pass(2*heartbeatInterval, "lan", "a", "b"), "a=fit b=fit me=fit")
}

func TestOfTwoHalvesTheOneWithTheWitnessGoesOn(t *testing.T) {
	with, without := begin(t, "lan", "a", "b"), begin(t, "lan", "a", "b")
	with.pass(time.Second, "lan", "a", "b")
	without.pass(time.Second, "lan", "a", "b")
	with.are(with.pass(time.Second, "lan"), "a=silent b=silent me=fit tied")
	without.are(without.pass(time.Second, "a"), "a=fit b=fit? me=fit cut")
}

func TestOfTwoNodesTheLivingOneGoesOnThanksToTheWitness(t *testing.T) {
	s := begin(t, "lan", "a")
	s.pass(time.Second, "lan", "a")
	s.are(s.pass(time.Second, "lan"), "a=silent me=fit tied")
}

func TestWithoutAWitnessHalfIsATie(t *testing.T) {
	s := begin(t, "", "a")
	s.pass(time.Second, "a")
	s.are(s.pass(peerTimeout+heartbeatInterval), "a=silent me=fit tied")
	s.reports(model.PeerHealthy)
}

func TestWhoIsAwayByTheAPIDoesNotCount(t *testing.T) {
	s := begin(t, "lan", "a", "b", "c", "d")
	s.pass(time.Second, "lan", "a", "b", "c", "d")
	s.are(s.pass(time.Second, "lan"), "a=fit? b=fit? c=fit? d=fit? me=fit cut")
	for i := range 4 {
		s.members[i].KnownDown = true
	}
	s.are(s.pass(time.Second, "lan"), "a=silent b=silent c=silent d=silent me=fit cut")
	s.are(s.pass(recoveryDelay, "lan"), "a=silent b=silent c=silent d=silent me=fit")
}

func TestANodeThatStaysReadyHasOnlyLostItsAgent(t *testing.T) {
	s := begin(t, "lan", "a", "b")
	s.pass(time.Second, "lan", "a", "b")
	s.members[1].KnownDown = true
	s.are(s.pass(nodeNotReadyDeadline, "lan"), "a=silent b=silent me=fit tied")
	s.are(s.pass(heartbeatInterval, "lan"), "a=stopped b=silent me=fit tied")
	s.are(s.pass(heartbeatInterval, "lan", "a"), "a=fit b=silent me=fit")
}

func TestWhatOthersSayOfThemselvesIsBelieved(t *testing.T) {
	s := begin(t, "", "a", "b")
	s.are(s.pass(heartbeatInterval, "a:cut", "b:new"), "a=cut b=new me=fit")
}

func TestWhoIsNoMemberAnyMoreIsForgotten(t *testing.T) {
	s := begin(t, "", "a", "b")
	s.pass(time.Second, "a", "b")
	s.members = s.members[1:]
	s.are(s.pass(time.Second, "b"), "b=fit me=fit")
}

func TestAPauseOfThisProcessIsNotOthersSilence(t *testing.T) {
	s := begin(t, "lan", "a", "b")
	s.pass(time.Second, "lan", "a", "b")
	s.now = s.now.Add(time.Minute)
	s.are(s.pass(heartbeatInterval), "a=fit b=fit me=new")
}

// TestWhoBecameNewTogetherIsFitTogether: all agents of a machine that stood still see the same states at any time.
func TestWhoBecameNewTogetherIsFitTogether(t *testing.T) {
	for first, heard := range map[string][]string{"me": {"a:new", "b"}, "a": {"a", "b"}} {
		s := begin(t, "", "a", "b")
		s.pass(time.Second, "a", "b")
		s.now = s.now.Add(time.Minute)
		s.are(s.pass(recoveryDelay-2*heartbeatInterval, "a:new", "b"), "a=new b=fit me=new")
		if first == "me" {
			s.are(s.pass(2*heartbeatInterval, "a:new", "b"), "a=new b=fit me=new")
		}
		s.are(s.pass(heartbeatInterval, heard...), "a=fit b=fit me=fit")
	}
}

func TestWhoBecameNewLaterIsFitLater(t *testing.T) {
	s := begin(t, "", "a")
	s.pass(time.Second, "a")
	s.now = s.now.Add(time.Minute)
	s.pass(time.Second, "a")
	s.are(s.pass(recoveryDelay, "a:new"), "a=new me=fit")
}

func TestAWitnessThatWasNeverMembershipIsMissed(t *testing.T) {
	s := begin(t, "lan", "a")
	s.are(s.pass(heartbeatInterval), "me=fit")
	s.are(s.pass(tieBreakerTimeout+heartbeatInterval), "me=fit cut off")
}

func FuzzParse(f *testing.F) {
	s := newSigner([]byte("secret"))
	f.Add(message{state: model.PeerNew, senderSessionID: 1, receiverSessionID: 2, sequenceNumber: 3,
		senderName: "node1"}.marshalSigned(s))
	f.Add([]byte("mnto\x02\x00"))
	f.Fuzz(func(t *testing.T, b []byte) {
		if m, ok := parseMessage(b); ok && s.verify(b) != (string(m.marshalSigned(s)) == string(b)) {
			t.Errorf("%q is read as %+v", b, m)
		}
	})
}

func TestAMessageCountsOnce(t *testing.T) {
	var g replayGuard
	for i, tt := range []struct {
		session, number uint64
		want            bool
		why             string
	}{
		{1, 5, true, "the first"},
		{1, 5, false, "the same again"},
		{1, 4, false, "an older one"},
		{1, 7, true, "a newer one, with one lost in between"},
		{2, 1, true, "the first after a restart"},
		{1, 8, false, "one that was held back since before the restart"},
		{2, 2, true, "the next"},
	} {
		if got := g.accept(message{senderSessionID: tt.session, sequenceNumber: tt.number}); got != tt.want {
			t.Errorf("%d, %s: accepted %t", i, tt.why, got)
		}
	}
}

func TestTimeInWhichThisAgentDidNotRunIsNoSilence(t *testing.T) {
	s := begin(t, "", "a", "b")
	s.pass(time.Second, "a", "b")
	for range 3 { // each time, the agent runs 400 ms too late
		s.are(s.pass(heartbeatInterval, "a"), "a=fit b=fit me=fit")
		s.now = s.now.Add(peerTimeout - 2*heartbeatInterval)
	}
	s.are(s.pass(peerTimeout, "a"), "a=fit b=silent me=fit")
}

// Heartbeats are not sent at the same moment, so an agent whose link fails loses the others one after the other.
func TestWhoIsAboutToBeCutOffDoubtsTheSilenceOfOthers(t *testing.T) {
	for loud, want := range map[string]string{"b": "a=silent b=fit me=fit", "": "a=fit? b=fit me=fit"} {
		s := begin(t, "", "a", "b")
		s.pass(time.Second, "a", "b")
		s.pass(heartbeatInterval, "b")
		s.are(s.pass(peerTimeout, strings.Fields(loud)...), want)
	}
}

// reports checks the state in the agent's own heartbeats.
func (s *story) reports(want model.PeerState) {
	s.t.Helper()
	if s.h.ownState != want {
		s.t.Errorf("the agent reports the state %d, want %d", s.h.ownState, want)
	}
}

// passWithErrors lets time go by in which nobody is heard, and heartbeats to some nodes cause an ICMP error.
func (s *story) passWithErrors(d time.Duration, kind icmpKind, nodes ...string) (v Membership) {
	for range d / heartbeatInterval {
		for _, node := range nodes {
			s.h.recordICMPError(node, kind, s.now)
		}
		v = s.pass(heartbeatInterval)
	}
	return v
}

func TestAgentsThatReturnOneByOneTakeNobodyForDead(t *testing.T) {
	s := begin(t, "", "a", "b")
	s.pass(time.Second, "a", "b")
	s.pass(time.Hour)
	s.are(s.pass(2*heartbeatInterval, "a:cut"), "a=fit b=fit? me=fit cut")
	s.are(s.pass(recoveryDelay, "a:new", "b:new"), "a=fit b=fit me=fit")
}

func TestANodeThatHasDiedEarlierStaysDeadForAnAgentThatIsCutOff(t *testing.T) {
	s := begin(t, "", "a", "b")
	s.pass(time.Second, "a", "b")
	s.pass(time.Second, "a")
	s.are(s.pass(time.Second), "a=fit? b=silent me=fit cut")
}

func TestAnUnreachableNodeIsDeadForAsLongAsItIsUnreachable(t *testing.T) {
	s := begin(t, "", "a", "b")
	s.pass(time.Second, "a", "b")
	s.are(s.passWithErrors(2*nodeNotReadyDeadline, hostUnreachable, "a"), "a=silent b=fit? me=fit cut")
}

func TestAFirewallThatRejectsHeartbeatsStopsNoAgent(t *testing.T) {
	s := begin(t, "", "a", "b")
	s.pass(time.Second, "a", "b")
	s.are(s.passWithErrors(time.Minute, portClosed, "a", "b"), "a=fit? b=fit? me=fit cut")

	s.members[0].NoAgent, s.members[1].NoAgent = true, true
	s.are(s.passWithErrors(time.Minute, portClosed, "a", "b"), "a=stopped b=stopped me=fit")
}
