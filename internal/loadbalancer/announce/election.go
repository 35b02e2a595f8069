package announce

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"reflect"
	"slices"

	"minato/internal/model"
)

// election is the node that announces an address, with enough about the other nodes to follow their changes. It is
// immutable.
//
// All nodes without an endpoint forward connections alike. So the announcer is either the best node by hash, or one of
// the hosts.
type election struct {
	*eligibility
	hashSuffix     string // of the text that is hashed
	advertisements []model.L2Advertisement
	electionV2     bool // see allSupportElectionV2

	shortlist    *shortlist // nil unless anywhere
	winner       score      // zero: no node can announce the address
	winnerIsEdge bool       // best has no endpoint; see edge.go
}

// score orders the nodes for one address. The lowest one wins.
type score struct {
	node string
	// noCarrier nodes come last. If one is chosen all the same, its agent reports the link.
	noCarrier    bool
	serviceRanks serviceRanks
	rank         rank
	l2Permission
	hash [sha256.Size]byte
}

func (s score) compare(o score) int {
	return cmp.Or(model.CompareBool(s.noCarrier, o.noCarrier), cmp.Compare(s.serviceRanks, o.serviceRanks),
		cmp.Compare(s.rank, o.rank), cmp.Compare(o.preference, s.preference), bytes.Compare(s.hash[:], o.hash[:]))
}

// beats reports whether s is better than o, which may be zero.
func (s score) beats(o score) bool { return o.node == "" || s.compare(o) < 0 }

// scoreNode is the score of a node if it has a ready endpoint. With a reason other than 0, it cannot announce the address.
func (c *election) scoreNode(n candidate) (score, Reason) {
	s := score{node: n.Name, l2Permission: permissionForNode(n.Node, c.advertisements)}
	reluctant := n.isRecoveringOrLeaving() || (n.onlyExcluded && c.lastResort)
	switch {
	case !s.granted:
		return s, NotSelectedForL2
	case n.unfitReason != 0 && !reluctant:
		return s, n.unfitReason
	case !n.Addr(c.addr.Is6()).IsValid():
		return s, NoAddressInFamily
	case reluctant:
		s.rank = rankReadyDemoted
	}

	s.noCarrier = n.lanInterfaces.DownInterface(c.addr, s.interfaces) != ""
	var text [128]byte
	s.hash = sha256.Sum256(append(append(text[:0], n.Name...), c.hashSuffix...))
	return s, 0
}

// applyEndpointRank corrects a score by the backends that the node has. ok is false if it has none.
func (c *election) applyEndpointRank(s score, n *model.Node) (_ score, ok bool) {
	r, ok := c.rankNode(n)
	if c.electionV2 {
		s.serviceRanks = c.rankPerService(n, s.rank)
	}
	s.rank += r
	return s, ok
}

// explainNode says why a node is not the announcer. can is true if the node could be, with the rank r.
func (c *election) explainNode(in cluster, n *model.Node) (r rank, why Reason, can bool) {
	judged := in.evaluateNode(n)
	s, why := c.scoreNode(judged)
	if why != 0 {
		return 0, why, false
	}

	if c.winnerIsEdge && !judged.supportsDSR {
		return 0, NoDSRSupport, false
	}

	if !c.winnerIsEdge {
		if s, can = c.applyEndpointRank(s, n); !can {
			return 0, c.reasonForNodeWithoutPod(in, judged), false
		}
	}

	switch {
	case s.noCarrier && n.Name != c.winner.node:
		return s.rank, NoCarrier, true
	case s.rank == c.winner.rank && s.serviceRanks == c.winner.serviceRanks:
		return s.rank, NotElected, true
	case s.rank >= rankSharesOnly && c.winner.rank < rankSharesOnly:
		return s.rank, NoLocalEndpoint, true
	case s.rank >= rankTerminating && s.rank < rankSharesOnly && s.rank != c.winner.rank:
		return s.rank, OnlyTerminating, true
	case s.serviceRanks != c.winner.serviceRanks && (s.rank <= c.winner.rank || !c.servesOldestService(n)):
		return s.rank, OtherServiceHasPrecedence, true
	}
	return s.rank, judged.unfitReason, true
}

// newElection makes the choice for an address. It goes on with the shortlist of before if that still applies.
func (r *planRound) newElection(to *eligibility, allowed []model.L2Advertisement, before *Announcement) *election {
	c := &election{eligibility: to, hashSuffix: "#" + to.addr.String(), advertisements: allowed, electionV2: r.electionV2}
	switch {
	case !c.servedByAnyNode:
	case r.replanAll || before == nil || before.election == nil || before.election.shortlist == nil ||
		!reflect.DeepEqual(before.election.advertisements, allowed):
		c.shortlist = r.newShortlist(c)
	default:
		c.shortlist = r.updateShortlist(c, before.election.shortlist)
	}
	r.electWinner(c)
	return c
}

// updateElection returns the choice after the changes of nodes; c itself if they do not concern it.
func (r *planRound) updateElection(c *election) *election {
	list := c.shortlist
	if list != nil {
		list = r.updateShortlist(c, list)
	}

	contested := slices.ContainsFunc(r.changedNodes, func(n candidate) bool {
		if !c.hasLocalEndpoint(n) {
			return false
		}
		s, why := c.scoreNode(n)
		return n.Name == c.winner.node || (why == 0 && s.beats(c.winner))
	})

	withoutPod := c.winnerIsEdge || (c.winner.node == "" && c.allowsEdgeAnnouncer()) // then any node may matter
	if list == c.shortlist && !contested && !withoutPod {
		return c
	}

	next := *c
	next.shortlist = list
	r.electWinner(&next)
	return &next
}

// electWinner sets the announcer of a new choice.
func (r *planRound) electWinner(c *election) {
	c.winner = r.bestNodeWithEndpoints(c)
	c.winnerIsEdge = false
	if c.winner.node == "" && c.allowsEdgeAnnouncer() {
		c.winner = r.bestEdgeNode(c)
		c.winnerIsEdge = c.winner.node != ""
	}
}

// bestNodeWithEndpoints finds the announcer. Endpoints only make a score worse, so it usually looks at those of one node.
func (r *planRound) bestNodeWithEndpoints(c *election) (best score) {
	var hopeful []score
	if c.shortlist != nil && len(c.shortlist.scores) > 0 {
		hopeful = append(hopeful, c.shortlist.scores[0])
	}

	for _, name := range c.endpointNodes {
		if n := r.NodeByName(name); n != nil {
			if s, why := c.scoreNode(r.evaluateNode(n)); why == 0 {
				hopeful = append(hopeful, s)
			}
		}
	}

	slices.SortFunc(hopeful, score.compare)
	for _, s := range hopeful {
		if !s.beats(best) {
			break
		}
		if s, ok := c.applyEndpointRank(s, r.NodeByName(s.node)); ok && s.beats(best) {
			best = s
		}
	}
	return best
}
