package announce

import "slices"

// maxShortlistLength is how many of the best nodes can go before an address has to be hashed with all nodes again.
const maxShortlistLength = 6

// shortlist has the best nodes for an address, whatever its endpoints. It is immutable once a choice has it.
type shortlist struct {
	scores []score // sorted
	cutoff score   // every node that beats it is in scores; zero: all nodes are
}

func (l *shortlist) add(s score) {
	if !s.beats(l.cutoff) {
		return
	}
	i, _ := slices.BinarySearchFunc(l.scores, s, score.compare)
	l.scores = slices.Insert(l.scores, i, s)
	if len(l.scores) > maxShortlistLength {
		l.scores, l.cutoff = l.scores[:maxShortlistLength], l.scores[maxShortlistLength]
	}
}

func (r *planRound) newShortlist(c *election) *shortlist {
	l := &shortlist{}
	for _, n := range r.allCandidates() {
		if s, why := c.scoreNode(n); why == 0 {
			l.add(s)
		}
	}
	return l
}

// updateShortlist returns the list after the changes of nodes; old itself if they do not concern it.
func (r *planRound) updateShortlist(c *election, old *shortlist) *shortlist {
	l := old
	for _, n := range r.changedNodes {
		listed := func(s score) bool { return s.node == n.Name }
		s, why := c.scoreNode(n)
		if !slices.ContainsFunc(l.scores, listed) && (why != 0 || !s.beats(l.cutoff)) {
			continue
		}
		l = (&shortlist{slices.DeleteFunc(slices.Clone(l.scores), listed), l.cutoff})
		if why == 0 {
			l.add(s)
		}
	}

	if len(l.scores) == 0 && l.cutoff.node != "" {
		return r.newShortlist(c)
	}
	return l
}
