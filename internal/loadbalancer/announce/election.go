package announce

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"reflect"
	"slices"

	"minato/internal/model"
)

// choice is the node that announces an address, with enough about the other nodes to follow their changes. It is
// immutable.
//
// All nodes without an endpoint forward connections alike. So the announcer is either the best node by hash, or one of
// the hosts.
type choice struct {
	*reach
	suffix     string // of the text that is hashed
	allowed    []model.L2Advertisement
	electionV2 bool // see allKnowElectionV2

	shortlist *shortlist // nil unless anywhere
	best      score      // zero: no node can announce the address
	passesOn  bool       // best has no endpoint; see edge.go
}

// score orders the nodes for one address. The lowest one wins.
type score struct {
	node string
	// unplugged nodes come last. If one is chosen all the same, its agent reports the link.
	unplugged bool
	shortfall shortfall
	rank      rank
	permission
	weight [sha256.Size]byte
}

func (s score) compare(o score) int {
	return cmp.Or(model.CompareBool(s.unplugged, o.unplugged), cmp.Compare(s.shortfall, o.shortfall),
		cmp.Compare(s.rank, o.rank), cmp.Compare(o.preference, s.preference), bytes.Compare(s.weight[:], o.weight[:]))
}

// beats reports whether s is better than o, which may be zero.
func (s score) beats(o score) bool { return o.node == "" || s.compare(o) < 0 }

// score is the score of a node if it has a ready endpoint. With a reason other than 0, it cannot announce the address.
func (c *choice) score(n candidate) (score, Reason) {
	s := score{node: n.Name, permission: permit(n.Node, c.allowed)}
	reluctant := n.reluctant() || (n.onlyExcluded && c.lastResort)
	switch {
	case !s.granted:
		return s, NotSelectedForL2
	case n.unfit != 0 && !reluctant:
		return s, n.unfit
	case !n.Addr(c.addr.Is6()).IsValid():
		return s, NoAddressInFamily
	case reluctant:
		s.rank = readyReluctant
	}

	s.unplugged = n.links.DownInterface(c.addr, s.interfaces) != ""
	var text [128]byte
	s.weight = sha256.Sum256(append(append(text[:0], n.Name...), c.suffix...))
	return s, 0
}

// withEndpoints corrects a score by the backends that the node has. ok is false if it has none.
func (c *choice) withEndpoints(s score, n *model.Node) (_ score, ok bool) {
	r, ok := c.serves(n)
	if c.electionV2 {
		s.shortfall = c.shortfall(n, s.rank)
	}
	s.rank += r
	return s, ok
}

// reason says why a node is not the announcer. can is true if the node could be, with the rank r.
func (c *choice) reason(in cluster, n *model.Node) (r rank, why Reason, can bool) {
	judged := in.judge(n)
	s, why := c.score(judged)
	if why != 0 {
		return 0, why, false
	}

	if c.passesOn && !judged.spreads {
		return 0, NoDSRSupport, false
	}

	if !c.passesOn {
		if s, can = c.withEndpoints(s, n); !can {
			return 0, c.whyNotWithoutPod(in, judged), false
		}
	}

	switch {
	case s.unplugged && n.Name != c.best.node:
		return s.rank, NoCarrier, true
	case s.rank == c.best.rank && s.shortfall == c.best.shortfall:
		return s.rank, NotElected, true
	case s.rank >= onlyShares && c.best.rank < onlyShares:
		return s.rank, NoLocalEndpoint, true
	case s.rank >= terminating && s.rank < onlyShares && s.rank != c.best.rank:
		return s.rank, OnlyTerminating, true
	case s.shortfall != c.best.shortfall && (s.rank <= c.best.rank || !c.servesFirst(n)):
		return s.rank, OtherServiceHasPrecedence, true
	}
	return s.rank, judged.unfit, true
}

// choose makes the choice for an address. It goes on with the shortlist of before if that still applies.
func (r *round) choose(to *reach, allowed []model.L2Advertisement, before *Announcement) *choice {
	c := &choice{reach: to, suffix: "#" + to.addr.String(), allowed: allowed, electionV2: r.electionV2}
	switch {
	case !c.anywhere:
	case r.anew || before == nil || before.choice == nil || before.choice.shortlist == nil ||
		!reflect.DeepEqual(before.choice.allowed, allowed):
		c.shortlist = r.newShortlist(c)
	default:
		c.shortlist = r.updateShortlist(c, before.choice.shortlist)
	}
	r.elect(c)
	return c
}

// follow returns the choice after the changes of nodes; c itself if they do not concern it.
func (r *round) follow(c *choice) *choice {
	list := c.shortlist
	if list != nil {
		list = r.updateShortlist(c, list)
	}

	contested := slices.ContainsFunc(r.changed, func(n candidate) bool {
		if !c.isHost(n) {
			return false
		}
		s, why := c.score(n)
		return n.Name == c.best.node || (why == 0 && s.beats(c.best))
	})

	withoutPod := c.passesOn || (c.best.node == "" && c.mayPassOn()) // then any node may matter
	if list == c.shortlist && !contested && !withoutPod {
		return c
	}

	next := *c
	next.shortlist = list
	r.elect(&next)
	return &next
}

// elect sets the announcer of a new choice.
func (r *round) elect(c *choice) {
	c.best = r.best(c)
	c.passesOn = false
	if c.best.node == "" && c.mayPassOn() {
		c.best = r.bestWithoutPod(c)
		c.passesOn = c.best.node != ""
	}
}

// best finds the announcer. Endpoints only make a score worse, so it usually looks at those of one node.
func (r *round) best(c *choice) (best score) {
	var hopeful []score
	if c.shortlist != nil && len(c.shortlist.scores) > 0 {
		hopeful = append(hopeful, c.shortlist.scores[0])
	}

	for _, name := range c.hosts {
		if n := r.NodeByName(name); n != nil {
			if s, why := c.score(r.judge(n)); why == 0 {
				hopeful = append(hopeful, s)
			}
		}
	}

	slices.SortFunc(hopeful, score.compare)
	for _, s := range hopeful {
		if !s.beats(best) {
			break
		}
		if s, ok := c.withEndpoints(s, r.NodeByName(s.node)); ok && s.beats(best) {
			best = s
		}
	}
	return best
}
