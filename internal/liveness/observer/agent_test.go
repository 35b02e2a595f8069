package observer

import (
	"slices"
	"testing"
	"time"

	"minato/internal/model"
)

// newQuietCluster returns 120 nodes on a network without loss, and one of them that is no recorder.
func newQuietCluster(t *testing.T) (*simulation, *simNode) {
	s := newSimulation(t, 1, 120, 3, 0)
	return s, s.byID[s.ring.members[60].ID]
}

func TestAVerdictNeedsMostObservers(t *testing.T) {
	for cut := range numObservers + 1 {
		s, n := newQuietCluster(t)
		s.mayAccuse = func(accused *simNode) bool { return accused == n }
		for _, o := range s.observersOf(n)[:cut] {
			s.cutLinks[[2]ID{n.id, o.id}] = true
		}

		s.run(20 * time.Second)
		if cut < 3 {
			s.wantListed()
			s.wantInDoubt()
			continue
		}
		s.wantListed(n)
		s.wantInDoubt(n)
		if s.writes != 1 {
			t.Errorf("%d cut links: %d writes", cut, s.writes)
		}
	}
}

func TestVotesOfOtherNodesAndRepeatedVotesDoNotCount(t *testing.T) {
	s, n := newQuietCluster(t)
	observers := s.observersOf(n)
	silent := Vote{Node: n.id, Finding: Silent}
	for _, voter := range s.nodes {
		if !slices.Contains(observers[1:], voter) {
			s.deliver(voter, s.byID[s.ring.recorders()[0]], Message{Kind: Report, Votes: []Vote{silent, silent, silent}})
		}
	}

	s.run(3 * time.Second)
	s.wantListed()
}

func TestARackNeedsFewWritesToFailAndToReturn(t *testing.T) {
	s, _ := newQuietCluster(t)
	rack := s.kill(s.pick(12))
	s.run(2 * time.Second)
	s.wantListed(rack...)

	s.heal()
	s.run(4 * time.Second)
	s.wantListed()
	if s.writes > 4 {
		t.Errorf("%d writes, want at most 4", s.writes)
	}
}

func TestTheLastRecorderWritesIfTheOthersLackTheAPI(t *testing.T) {
	s, n := newQuietCluster(t)
	for _, id := range s.ring.recorders()[:numObservers-1] {
		s.byID[id].lacksAPI = true
	}

	n.dead = true
	s.run(3 * time.Second)
	s.wantListed(n)
}

func TestObserversThatHearNobodyDoNotVote(t *testing.T) {
	s, n := newQuietCluster(t)
	s.mayAccuse = func(accused *simNode) bool { return accused != n && accused.deaf }
	for _, o := range s.observersOf(n)[:Quorum] {
		o.deaf = true
	}
	s.run(10 * time.Second)
}

func TestARecorderThatHearsFewNeighboursAddsNoVerdict(t *testing.T) {
	s, n := newQuietCluster(t)
	n.dead, s.apiDown = true, true
	s.run(2 * time.Second)

	r := s.byID[s.ring.recorders()[0]].agent.recorder
	for _, wellConnected := range []bool{true, false} {
		if d := r.decide(s.now, &s.ring, nil, wellConnected); (len(d.Add) > 0) != wellConnected {
			t.Errorf("well connected: %t, got %+v", wellConnected, d)
		}
	}
}

func TestANewRecorderWaitsForAllVotes(t *testing.T) {
	s, n := newQuietCluster(t)
	for _, id := range s.ring.recorders() {
		s.restart(s.byID[id])
	}

	n.dead = true
	s.run(reportInterval)
	s.wantListed()
	s.run(2 * time.Second)
	s.wantListed(n)
}

func TestARecorderForgetsTheVotesFromBeforeItsStall(t *testing.T) {
	s, n := newQuietCluster(t)
	n.mute, s.apiDown = true, true
	s.run(2 * time.Second)

	// The node returns while the recorder misses all packets.
	stalled := s.byID[s.ring.recorders()[0]]
	stalled.deaf, stalled.pausedUntil = true, s.now+2*time.Second
	n.mute = false
	s.run(2 * time.Second)

	stalled.deaf = false
	s.run(time.Second)
	s.apiDown = false
	s.run(3 * time.Second)
	s.wantListed()
}

func TestAMassFailureIsLeftToKubernetes(t *testing.T) {
	s, _ := newQuietCluster(t)
	s.kill(s.pick(40))
	s.run(time.Minute)
	s.wantListed()
}

func TestAHealthyNodeRefutesItsVerdictAtOnce(t *testing.T) {
	s, n := newQuietCluster(t)
	s.lease = Listing{n.id: {InForce: true}}
	s.listedAt[n.id] = s.now
	s.round()
	if len(s.lease) > 0 {
		t.Errorf("the Lease still has %v", s.lease)
	}
}

func TestWhenANodeIsInDoubt(t *testing.T) {
	for name, c := range map[string]struct {
		fault func(*simulation, *simNode)
		want  bool
	}{
		"the API is down":                   {func(s *simulation, _ *simNode) { s.apiDown = true }, false},
		"it hears nobody":                   {func(_ *simulation, n *simNode) { n.side = 1 }, true},
		"it reaches nothing":                {func(_ *simulation, n *simNode) { n.side, n.lacksAPI = 1, true }, true},
		"only its observers read the Lease": {func(_ *simulation, n *simNode) { n.mute, n.lacksAPI = true, true }, true},
		"no verdict can be written":         {func(s *simulation, n *simNode) { n.mute, s.apiDown = true, true }, true},
		"it has stalled without the API": {func(s *simulation, n *simNode) {
			n.pausedUntil, s.apiDown = s.now+29*time.Second, true
		}, false},
	} {
		s, n := newQuietCluster(t)
		s.mayAccuse = func(accused *simNode) bool { return accused == n && c.want }
		c.fault(s, n)
		s.run(30 * time.Second)
		if n.last.InDoubt != c.want {
			t.Errorf("%s: the node is in doubt: %t, want %t", name, n.last.InDoubt, c.want)
		}
	}
}

func TestEveryNodeOfARackThatHasAVerdictIsInDoubtWithoutTheAPI(t *testing.T) {
	s, n := newQuietCluster(t)
	rack := append(s.observersOf(n)[:Quorum-1], n) // they still hear each other
	for _, n := range rack {
		n.side, n.lacksAPI = 1, true
	}

	s.mayAccuse = func(accused *simNode) bool { return accused.side == 1 }
	s.run(3 * time.Second)
	s.wantListed(rack...)
	for _, n := range rack {
		if !n.last.InDoubt {
			t.Errorf("node%d is not in doubt", n.index)
		}
	}
}

func TestAnOutdatedCopyOfTheLeaseKeepsNoVerdict(t *testing.T) {
	for name, loseAPI := range map[string]func(*simulation, *simNode) []*simNode{
		"the node's":     func(_ *simulation, n *simNode) []*simNode { return []*simNode{n} },
		"its observers'": (*simulation).observersOf,
	} {
		t.Run(name, func(t *testing.T) {
			s, n := newQuietCluster(t)
			s.mayAccuse = func(accused *simNode) bool { return accused == n }
			n.mute = true
			s.run(3 * time.Second)
			s.wantListed(n)

			for _, outdated := range loseAPI(s, n) {
				outdated.lacksAPI = true
			}
			n.mute = false
			s.run(6 * time.Second)
			s.wantListed()
		})
	}
}

func (s *simulation) closePort(n *simNode) {
	member, _ := s.ring.Lookup(n.id)
	for _, o := range s.observersOf(n) {
		o.agent.RecordClosedPort(member.Addr)
	}
}

// An agent without the key sends nothing, so the simulation treats it as dead.
func TestAnUnreachableAgentIsExemptAndTheOtherVerdictsStay(t *testing.T) {
	for name, c := range map[string]struct {
		exit func(*simulation, *simNode)
		// A node whose agent exits without a successor normally leaves the ring, so its observers wait for that.
		patience time.Duration
	}{
		"handover":    {func(_ *simulation, n *simNode) { n.agent.Leave(true) }, 0},
		"goodbye":     {func(_ *simulation, n *simNode) { n.agent.Leave(false) }, VerdictTTL - confirmTimeout},
		"closed port": {(*simulation).closePort, VerdictTTL - confirmTimeout},
		"never heard": {func(s *simulation, n *simNode) {
			for _, o := range s.observersOf(n) {
				s.restart(o)
			}
		}, 0},
	} {
		t.Run(name, func(t *testing.T) {
			s, old := newQuietCluster(t)
			failed := s.byID[s.ring.members[90].ID]
			s.mayAccuse = func(n *simNode) bool { return n == failed }
			c.exit(s, old)
			old.dead = true
			s.run(c.patience)

			failed.dead = true
			s.run(2 * time.Second)
			s.wantListed(failed)
			s.run(10 * time.Second)
			s.wantListed(failed)

			d := s.byID[s.ring.recorders()[0]].last
			if d.Hold != "" || !slices.Equal(d.Unreachable, []string{s.ring.members[60].Name}) {
				t.Errorf("the recorder does not name the unreachable agent: %+v", d)
			}
		})
	}
}

func TestAVerdictStaysWhileItsNodeReboots(t *testing.T) {
	s, n := newQuietCluster(t)
	n.dead = true
	s.run(20 * time.Second)

	s.closePort(n)
	s.run(30 * time.Second)
	s.wantListed(n)
}

func TestANodeWithoutTheAPILearnsOfItsSecondVerdict(t *testing.T) {
	s, n := newQuietCluster(t)
	s.mayAccuse = func(accused *simNode) bool { return accused == n }
	n.mute = true
	s.run(3 * time.Second)
	n.mute = false
	s.run(10 * time.Second)
	s.wantListed()

	n.mute, n.lacksAPI = true, true
	s.run(3 * time.Second)
	s.wantListed(n)
	s.wantInDoubt(n)
}

func TestADeadNodeLeavesTheLeaseAfterKubernetesHasNoticed(t *testing.T) {
	s, n := newQuietCluster(t)
	n.dead = true
	s.run(50 * time.Second)
	s.ring.Update(s.snapshot.Edit(func(e *model.Editor) { e.DeleteNode(testNode(n.index, 3).Name) }))
	s.run(35 * time.Second)
	s.wantListed(n) // draining needs the verdict beside the Node's condition

	s.run(10 * time.Second)
	s.wantListed()
}

func TestAnAgentAnswersObserversWhosePingsGoToAnotherProcess(t *testing.T) {
	s, n := newQuietCluster(t)
	for _, o := range s.observersOf(n) {
		s.cutLinks[[2]ID{o.id, n.id}] = true
	}
	s.run(10 * time.Second)
	s.wantListed()
}

func TestAVerdictStaysWhileItsSilentNodeIsReady(t *testing.T) {
	s, n := newQuietCluster(t)
	n.dead = true
	s.run(2 * VerdictTTL)
	s.wantListed(n)
	if s.writes != 1 {
		t.Errorf("%d writes, want 1", s.writes)
	}
	if d := s.byID[s.ring.recorders()[0]].last; !slices.Equal(d.Expire, []ID{n.id}) {
		t.Errorf("the recorder does not mark the verdict as expired: %+v", d)
	}
}

func TestANodeThatIsCutOffWithMostOfItsObserversIsInDoubtBeforeItIsNotReady(t *testing.T) {
	s, n := newQuietCluster(t)
	for _, n := range append(s.observersOf(n)[:Quorum], n) {
		n.side, n.lacksAPI = 1, true
	}

	s.mayAccuse = func(accused *simNode) bool { return accused.side == 1 }
	s.run(verdictDeadline + time.Second)
	if !n.last.InDoubt {
		t.Error("the node is not in doubt")
	}
}

func TestNoVerdictIsAddedThatARecorderOf07WouldRemove(t *testing.T) {
	s, unconfirmed := newQuietCluster(t)
	report := Message{Kind: Report, Votes: []Vote{{Node: unconfirmed.id, Finding: Unconfirmed}}}
	for _, recorder := range s.ring.recorders() {
		for _, o := range s.observersOf(unconfirmed)[:minUnreachableVotes] {
			s.deliver(o, s.byID[recorder], report)
		}
	}

	failed := s.byID[s.ring.members[90].ID]
	failed.dead = true
	s.run(reportTTL - time.Second)
	s.wantListed()
	s.run(3 * time.Second)
	s.wantListed(failed)
}
