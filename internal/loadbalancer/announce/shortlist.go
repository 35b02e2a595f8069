package announce

import "slices"

// maxShortlistLength is how many of the best nodes are remembered for each address. All nodes of the cluster are scored
// again only after all of these have dropped out.
const maxShortlistLength = 6

// shortlist holds the best-scoring nodes for an address, ignoring endpoints. It is immutable once an election refers to
// it.
type shortlist struct {
	scores             []score // sorted, best first
	admissionThreshold score   // every node that beats this score is listed; zero if all eligible nodes are listed
}

// add inserts a score if it beats the cutoff. If the list overflows, its worst score becomes the new cutoff.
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

	// If all listed nodes have dropped out, but others were cut off earlier, all nodes must be scored again.
	exhausted := len(list.scores) == 0 && list.admissionThreshold.node != ""
	if exhausted {
		return r.newShortlist(e)
	}
	return list
}
