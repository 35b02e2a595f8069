package observer

import (
	"slices"
	"time"
)

// subjectState says what an observer knows about the agent of a node.
type subjectState uint8

const (
	neverHeard subjectState = iota
	confirmed               // the agent has answered
	exited                  // the agent has said goodbye, or its port is closed
	replaced                // the agent has said goodbye, and its successor has not answered yet
)

// subject is a node that this agent observes.
type subject struct {
	id          ID
	state       subjectState
	missedPings int
	since       time.Duration // when state last changed, or the node started to answer again
}

func (s *subject) isAnswering() bool { return s.state == confirmed && s.missedPings < maxMissedPings }

func (s *subject) recordAck(now time.Duration) {
	if !s.isAnswering() {
		s.since = now
	}
	s.state = confirmed
	s.missedPings = 0
}

// finding returns the observer's finding about the node, or 0 if there is nothing to report.
func (s *subject) finding(now time.Duration, listed bool) Finding {
	switch {
	case s.isAnswering():
		if listed && now-s.since >= recoveryDelay {
			return Recovered
		}
		return 0
	case s.state == confirmed:
		return Silent
	case s.state == neverHeard && listed:
		return 0 // the node had died before this agent started to observe it
	case s.state == exited && now-s.since < VerdictTTL:
		return 0 // the node shuts down or reboots, and will leave the ring before another agent is ready on it
	case now-s.since >= confirmTimeout:
		return Unreachable
	}
	return 0
}

func (a *Agent) findSubject(id ID) *subject {
	for i := range a.subjects {
		if a.subjects[i].id == id {
			return &a.subjects[i]
		}
	}
	return nil
}

// vote sends this observer's votes to the recorders, if they are due. It sends nothing while all subjects answer.
func (a *Agent) vote(in Input, wellConnected bool) {
	var votes []Vote
	aboutToVote := false
	for i := range a.subjects {
		s := &a.subjects[i]
		if s.state == neverHeard && in.KnownDead[s.id] {
			s.state = confirmed
			s.missedPings = maxMissedPings
		}

		finding := s.finding(a.now, in.Listing[s.id].InForce)
		if finding != 0 && (finding != Silent || wellConnected) {
			votes = append(votes, Vote{Node: s.id, Finding: finding})
		}
		aboutToVote = aboutToVote || (s.state == confirmed && s.missedPings == maxMissedPings-1)
	}

	if !slices.Equal(votes, a.votes) {
		a.votes = votes
		a.burstEndsAt = a.now + reportBurst
	}

	// A recorder refuses the first packet of an agent, which only starts a session. So start it a round before the vote.
	isDue := aboutToVote || a.now < a.burstEndsAt || (len(votes) > 0 && a.now >= a.repeatReportAt)
	if !isDue {
		return
	}

	a.repeatReportAt = a.now + reportInterval
	for _, id := range a.recorders {
		if id == a.self {
			a.recorder.reports[id] = report{votes: votes, receivedAt: a.now}
		} else {
			a.send(id, Message{Kind: Report, Votes: votes})
		}
	}
}
