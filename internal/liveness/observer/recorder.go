package observer

import (
	"maps"
	"slices"
	"time"
)

const (
	// reportTTL is how long a Report counts. It covers the loss of one repetition.
	reportTTL = 5 * time.Second
	// warmUp is how long a new recorder waits until it has all votes, and so can recognize a mass failure.
	warmUp = reportInterval + time.Second
	// settleDelay is how long a recorder waits before a write. All votes about one failure arrive within this time, so a
	// rack needs few writes, and a partition is recognized before its first verdict. It is half a round short of two
	// rounds, so that a slightly early round still counts.
	settleDelay = Interval * 3 / 2
	// brakeRelease is how long a recorder keeps waiting after too many nodes seemed silent. They return one by one.
	brakeRelease = 10 * time.Second

	// A recorder adds no verdict if more than one node in maxSilentDivisor seems silent, or more than maxVerdicts.
	maxSilentDivisor = 5
	maxVerdicts      = 100

	// minUnreachableVotes is the number of observers that must report an unreachable agent. One may have a broken link.
	minUnreachableVotes = 2
)

// Verdict says that a node is silent, and who has found that.
type Verdict struct {
	Node      string   `json:"node"`
	Observers []string `json:"observers"`
}

// HasQuorum reports whether the verdict names enough different observers. It does not consult the ring, because all
// readers must come to the same result, whatever their view of the nodes.
func (v Verdict) HasQuorum() bool {
	observers := slices.Compact(slices.Sorted(slices.Values(v.Observers)))
	observers = slices.DeleteFunc(observers, func(name string) bool { return name == v.Node || name == "" })
	return len(observers) >= Quorum
}

// Hold is the reason why a recorder adds no verdicts. It is empty if there is none.
type Hold string

// The reasons for a Hold.
const (
	HoldWarmUp      Hold = "this agent has only just started to count votes"
	HoldUnconfirmed Hold = "agents of 0.7 report ready agents that do not answer"
	HoldMassFailure Hold = "a large part of the cluster seems silent"
	HoldLocalFault  Hold = "this agent does not hear most of its neighbours"
)

// IsClusterWide reports whether the reason holds for the other recorders too, so that none of them steps in.
func (h Hold) IsClusterWide() bool { return h == HoldUnconfirmed || h == HoldMassFailure }

type report struct {
	votes      []Vote
	receivedAt time.Duration
}

// recorder counts the votes of all observers.
type recorder struct {
	rank         int // each rank writes one round later, so that normally only the first recorder writes
	reports      map[ID]report
	warmAt       time.Duration
	brakeEndsAt  time.Duration
	pendingSince map[ID]time.Duration // the nodes whose entry in the Lease should change
	keeper       keeper
}

func newRecorder(rank int, now time.Duration) *recorder {
	return &recorder{
		rank:    rank,
		reports: map[ID]report{},
		warmAt:  now + warmUp,
		keeper:  keeper{hellos: map[string]hello{}, startedAt: now},
	}
}

// tally lists the observers that have cast each vote.
type tally map[Vote][]ID

// countVotes drops the expired reports, and counts the votes of each node's own observers.
func (r *recorder) countVotes(now time.Duration, ring *Ring) tally {
	maps.DeleteFunc(r.reports, func(_ ID, rep report) bool { return now-rep.receivedAt > reportTTL })

	votes := tally{}
	for voter, rep := range r.reports {
		for _, vote := range rep.votes {
			if !slices.Contains(votes[vote], voter) {
				votes[vote] = append(votes[vote], voter)
			}
		}
	}

	for vote, voters := range votes {
		observers := ring.observersOf(vote.Node)
		votes[vote] = slices.DeleteFunc(voters, func(id ID) bool { return !slices.Contains(observers, id) })
		if _, onRing := ring.Lookup(vote.Node); !onRing || len(votes[vote]) == 0 {
			delete(votes, vote)
		}
	}
	return votes
}

// reportedNodes returns the sorted names of the nodes for which minVotes observers have a finding.
func (t tally) reportedNodes(ring *Ring, finding Finding, minVotes int) (names []string) {
	for vote, voters := range t {
		if vote.Finding == finding && len(voters) >= minVotes {
			member, _ := ring.Lookup(vote.Node)
			names = append(names, member.Name)
		}
	}

	slices.Sort(names)
	return names
}

// hold returns the reason not to add verdicts, if there is one.
func (r *recorder) hold(now time.Duration, ring *Ring, votes tally, listing Listing, wellConnected bool) Hold {
	// One vote makes a node count as silent here, because the recorder gets only some of the votes in a partition.
	numSilent := len(listing)
	for vote := range votes {
		if _, listed := listing[vote.Node]; vote.Finding == Silent && !listed {
			numSilent++
		}
	}
	if numSilent > min(len(ring.members)/maxSilentDivisor, maxVerdicts) {
		r.brakeEndsAt = now + brakeRelease
	}

	switch {
	case !wellConnected:
		return HoldLocalFault
	case len(votes.reportedNodes(ring, Unconfirmed, minUnreachableVotes)) > 0:
		return HoldUnconfirmed // a recorder of 0.7 would remove each verdict again
	case now < r.brakeEndsAt:
		return HoldMassFailure
	case now < r.warmAt:
		return HoldWarmUp
	}
	return ""
}

// decide returns the changes to the Lease that are due.
func (r *recorder) decide(now time.Duration, ring *Ring, listing Listing, wellConnected bool) Decision {
	votes := r.countVotes(now, ring)
	d := Decision{
		Hold:        r.hold(now, ring, votes, listing, wellConnected),
		Unreachable: votes.reportedNodes(ring, Unreachable, minUnreachableVotes),
	}
	r.keeper.unreachable = votes.reportedNodes(ring, Unreachable, Quorum)

	var toChange []ID
	for id, entry := range listing {
		recovered := len(votes[Vote{Node: id, Finding: Recovered}]) >= Quorum

		// An expired verdict keeps addresses away from a silent agent, until the API says that it is not ready.
		_, onRing := ring.Lookup(id)
		if recovered || !entry.InForce || (entry.Expired && !onRing) {
			toChange = append(toChange, id)
		} else if entry.Expired {
			d.Expire = append(d.Expire, id)
		}
	}
	for vote, voters := range votes {
		_, listed := listing[vote.Node]
		if d.Hold == "" && !listed && vote.Finding == Silent && len(voters) >= Quorum {
			toChange = append(toChange, vote.Node)
		}
	}
	slices.Sort(toChange)

	for _, id := range r.settled(now, toChange) {
		if _, listed := listing[id]; listed {
			d.Remove = append(d.Remove, id)
		} else {
			d.Add = append(d.Add, newVerdict(ring, id, votes[Vote{Node: id, Finding: Silent}]))
		}
	}
	return d
}

// settled returns the nodes that have been in toChange for long enough, without interruption.
func (r *recorder) settled(now time.Duration, toChange []ID) (due []ID) {
	pendingSince := map[ID]time.Duration{}
	for _, id := range toChange {
		since, wasPending := r.pendingSince[id]
		if !wasPending {
			since = now
		}

		pendingSince[id] = since
		if now-since >= settleDelay+time.Duration(r.rank)*Interval {
			due = append(due, id)
		}
	}

	r.pendingSince = pendingSince
	return due
}

func newVerdict(ring *Ring, node ID, voters []ID) Verdict {
	accused, _ := ring.Lookup(node)
	v := Verdict{Node: accused.Name}
	for _, id := range voters {
		voter, _ := ring.Lookup(id)
		v.Observers = append(v.Observers, voter.Name)
	}

	slices.Sort(v.Observers)
	return v
}
