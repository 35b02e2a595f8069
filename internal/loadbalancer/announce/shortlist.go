package announce

import "slices"

// maxShortlistLength is how many of the best nodes are remembered for each address. The whole cluster must be scored
// again only when all of these nodes have become ineligible.
const maxShortlistLength = 6

// shortlist holds the best-scoring nodes for an address, regardless of their endpoints. It must not be modified once an
// election uses it.
type shortlist struct {
	scores             []score // sorted, best first
	admissionThreshold score   // a node must beat this score to be listed; zero until the list has overflowed
}

// add inserts a score if it beats admissionThreshold. If the list overflows, the worst score is removed and becomes the
// new threshold.
func (l *shortlist) add(s score) {
	if !s.beats(l.admissionThreshold) {
		return
	}

	i, _ := slices.BinarySearchFunc(l.scores, s, score.compare)
	l.scores = slices.Insert(l.scores, i, s)
	if len(l.scores) > maxShortlistLength {
		l.admissionThreshold = l.scores[maxShortlistLength]
		l.scores = l.scores[:maxShortlistLength]
	}
}

// newShortlist builds the shortlist for an election by scoring every node.
func (r *planRound) newShortlist(e *election) *shortlist {
	list := &shortlist{}
	for _, cand := range r.allCandidates() {
		if s, reason := e.scoreNode(cand); reason == 0 {
			list.add(s)
		}
	}
	return list
}

// updateShortlist applies this round's node changes to a copy of old. It returns old itself if they do not affect it.
func (r *planRound) updateShortlist(e *election, old *shortlist) *shortlist {
	list := old
	for _, cand := range r.changedNodes {
		isThisNode := func(s score) bool { return s.node == cand.Name }
		s, reason := e.scoreNode(cand)
		qualifies := reason == 0 && s.beats(list.admissionThreshold)
		if !qualifies && !slices.ContainsFunc(list.scores, isThisNode) {
			continue // the node neither enters nor leaves the list
		}

		// Remove the node's old score from a copy of the list, and add the new score if the node is still eligible.
		others := slices.DeleteFunc(slices.Clone(list.scores), isThisNode)
		list = &shortlist{scores: others, admissionThreshold: list.admissionThreshold}
		if reason == 0 {
			list.add(s)
		}
	}

	// If the list has become empty but has overflowed before, there may be eligible nodes that it has forgotten.
	exhausted := len(list.scores) == 0 && list.admissionThreshold.node != ""
	if exhausted {
		return r.newShortlist(e)
	}
	return list
}
