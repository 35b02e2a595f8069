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
		got.IsProvisional == want.IsProvisional && maps.Equal(got.Exceptions, want.Exceptions))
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

// newSpreadingCluster returns a quiet cluster in which all agents support direct server return, after two writes.
func newSpreadingCluster(t *testing.T) (*simulation, *simNode) {
	s, n := newQuietCluster(t)
	for _, n := range s.nodes {
		n.profile = spreadsOnEth0
	}
	s.run(time.Minute)
	return s, n
}

var spreadsOnEth0 = Profile{SupportsDSR: true, Interfaces: "eth0"}

func TestARestartOfAnAgentChangesNoRosterUntilItKnowsItsProfile(t *testing.T) {
	s, n := newSpreadingCluster(t)
	s.restart(n)
	n.isStarting = true
	n.profile.SupportsDSR = false
	s.run(time.Minute)
	s.wantRoster(&Roster{Default: spreadsOnEth0}, 2)

	n.isStarting = false
	s.run(time.Second)
	s.wantRoster(&Roster{Default: spreadsOnEth0, Exceptions: map[string]Profile{n.agent.name: n.profile}}, 3)
}

// An agent without the key sends nothing, so the simulation treats it as dead. Its port is closed.
func TestAnAgentThatSendsNothingGetsNoDirectServerReturn(t *testing.T) {
	for _, isFirstRoster := range []bool{false, true} {
		s, n := newSpreadingCluster(t)
		if isFirstRoster {
			s.roster = nil
		}
		for _, other := range s.nodes {
			s.restart(other)
		}

		n.dead = true
		s.run(Interval)
		s.closePort(n)
		s.run(confirmTimeout + 2*time.Second)
		guessed := map[string]Profile{n.agent.name: {Interfaces: "eth0", IsGuessed: true}}
		s.wantRoster(&Roster{Default: spreadsOnEth0, Exceptions: guessed, IsProvisional: isFirstRoster}, 3)
		s.run(time.Minute)

		s.restart(n)
		s.run(2 * time.Second)
		s.wantRoster(&Roster{Default: spreadsOnEth0}, 4)
		s.run(time.Minute)
		s.wantRoster(&Roster{Default: spreadsOnEth0}, 4)
	}
}

func TestTheRosterRestsIfTwoProfilesAreEquallyCommon(t *testing.T) {
	s, _ := newQuietCluster(t)
	for _, n := range s.nodes[:len(s.nodes)/2] {
		n.profile = spreadsOnEth0
	}
	s.run(time.Minute)

	s.setReady(s.nodes[len(s.nodes)-1], false)
	s.run(5 * time.Second)
	roster, writes := s.roster, s.rosterWrites
	s.run(time.Minute)
	s.wantRoster(roster, writes)
}

func TestBrokenLinksToObserversChangeNoRoster(t *testing.T) {
	for numLinks := 1; numLinks <= numObservers; numLinks++ {
		s, n := newSpreadingCluster(t)
		for _, o := range s.observersOf(n)[:numLinks] {
			s.cutLinks[[2]ID{o.id, n.id}] = true
			s.restart(o)
		}

		s.run(time.Minute)
		s.wantRoster(&Roster{Default: spreadsOnEth0}, 2)
	}
}

func TestARecorderThatAloneMissesAnAgentChangesItsEntryOnlyOnce(t *testing.T) {
	for rank := range numObservers {
		s, n := newQuietCluster(t)
		s.setReady(n, false)
		s.run(time.Minute)

		s.cutLinks[[2]ID{n.id, s.ring.recorders()[rank]}] = true
		s.run(5 * time.Minute)
		s.wantRoster(&Roster{Exceptions: map[string]Profile{n.agent.name: {}}}, 4)

		n.dead = true
		s.run(6 * time.Second)
		s.wantRoster(&Roster{}, 5)
	}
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
