package announce

import "slices"

// shortlistLength is how many of the best nodes can go before an address has to be hashed with all nodes again.
const shortlistLength = 6

// shortlist has the best nodes for an address, whatever its endpoints. It is immutable once a choice has it.
type shortlist struct {
	scores []score // sorted
	cut    score   // every node that beats it is in scores; zero: all nodes are
}

func (l *shortlist) add(s score) {
	if !s.beats(l.cut) {
		return
	}
	i, _ := slices.BinarySearchFunc(l.scores, s, score.compare)
	l.scores = slices.Insert(l.scores, i, s)
	if len(l.scores) > shortlistLength {
		l.scores, l.cut = l.scores[:shortlistLength], l.scores[shortlistLength]
	}
}

func (r *round) newShortlist(c *choice) *shortlist {
	l := &shortlist{}
	for _, n := range r.candidates() {
		if s, why := c.score(n); why == 0 {
			l.add(s)
		}
	}
	return l
}

// updateShortlist returns the list after the changes of nodes; old itself if they do not concern it.
func (r *round) updateShortlist(c *choice, old *shortlist) *shortlist {
	l := old
	for _, n := range r.changed {
		listed := func(s score) bool { return s.node == n.Name }
		s, why := c.score(n)
		if !slices.ContainsFunc(l.scores, listed) && (why != 0 || !s.beats(l.cut)) {
			continue
		}
		l = (&shortlist{slices.DeleteFunc(slices.Clone(l.scores), listed), l.cut})
		if why == 0 {
			l.add(s)
		}
	}

	if len(l.scores) == 0 && l.cut.node != "" {
		return r.newShortlist(c)
	}
	return l
}
