package observer

import (
	"maps"
	"testing"
	"time"

	"minato/internal/model"
)

func (s *simulation) wantRoster(want *Roster, writes int) {
	s.t.Helper()
	got := s.roster
	isSame := got == want || (got != nil && want != nil && got.Default == want.Default &&
		maps.Equal(got.Exceptions, want.Exceptions))
	if !isSame || s.rosterWrites != writes {
		s.t.Errorf("at %s, the Roster is %+v after %d writes, want %+v after %d", s.now, got, s.rosterWrites, want, writes)
	}
}

func (s *simulation) setReady(n *simNode, ready bool) {
	node := testNode(n.index, 3)
	node.Ready = ready
	s.snapshot = s.snapshot.Edit(func(e *model.Editor) { e.SetNode(node) })
	s.ring.Update(s.snapshot)
}

func TestTheRosterFollowsTheAgentsProfiles(t *testing.T) {
	s, n := newQuietCluster(t)
	s.wantRoster(&Roster{}, 1)
	s.run(time.Minute)
	s.wantRoster(&Roster{}, 1)

	spreads := Profile{SupportsDSR: true}
	n.profile = spreads
	s.run(time.Second)
	s.wantRoster(&Roster{Exceptions: map[string]Profile{n.agent.name: spreads}}, 2)

	for _, other := range s.nodes {
		other.profile = spreads
	}
	n.profile = Profile{}
	s.run(time.Second)
	s.wantRoster(&Roster{Default: spreads, Exceptions: map[string]Profile{n.agent.name: {}}}, 3)
}

func TestARestartOfAnAgentChangesNoRoster(t *testing.T) {
	s, n := newQuietCluster(t)
	for _, n := range s.nodes {
		n.profile.SupportsDSR = true
	}
	s.run(time.Minute)

	s.restart(n)
	n.profile.SupportsDSR = false // until it has programmed its rules
	s.run(startupPeriod / 2)
	n.profile.SupportsDSR = true
	s.run(time.Minute)
	s.wantRoster(&Roster{Default: Profile{SupportsDSR: true}}, 2)
}

func TestTheRosterListsANotReadyNodeWhileItsAgentRuns(t *testing.T) {
	s, n := newQuietCluster(t)
	s.setReady(n, false)
	s.run(time.Second)
	s.wantRoster(&Roster{Exceptions: map[string]Profile{n.agent.name: {}}}, 2)
	s.run(time.Minute)

	n.dead = true
	s.run(5 * time.Second)
	s.wantRoster(&Roster{}, 3)
}

func TestThereIsNoRosterWhileAnyAgentIgnoresIt(t *testing.T) {
	for _, rolledBack := range []int{1, 60, 119} {
		s, _ := newQuietCluster(t)
		for _, n := range s.pick(rolledBack) {
			n.isOf07 = true
		}
		s.run(2 * Interval)
		s.wantRoster(nil, 2)
		s.run(time.Minute)
		s.wantRoster(nil, 2)

		for _, n := range s.nodes {
			n.isOf07 = false
		}
		s.run(reportTTL + 3*time.Second)
		s.wantRoster(&Roster{}, 3)
	}
}

func TestTheRosterListsANodeThatDoesNotKnowThatItIsNotReady(t *testing.T) {
	s, n := newQuietCluster(t)
	outdated := Ring{}
	outdated.Update(s.snapshot)
	n.agent.ring = &outdated
	n.lacksAPI = true

	s.setReady(n, false)
	s.run(3 * time.Second)
	s.wantRoster(&Roster{Exceptions: map[string]Profile{n.agent.name: {}}}, 2)
}
