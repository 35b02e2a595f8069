package announce

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"net/netip"
	"reflect"
	"slices"

	"minato/internal/model"
)

// election chooses the node that announces one address on the LAN. To stay cheap in large clusters, it compares only
// the nodes with local endpoints, and a shortlist of the best-scoring nodes overall.
type election struct {
	*eligibility
	hashSuffix         string // appended to the node name before hashing
	advertisements     []model.L2Advertisement
	useElectionV2      bool // see cluster
	comparesInterfaces bool // see cluster

	shortlist      *shortlist // nil if only nodes with local endpoints can serve the address
	winner         score      // zero if no node can announce the address
	winnerHasNoPod bool       // the winner only forwards connections by DSR; see edge.go
}

// score orders the nodes in the election for one address. The lowest score wins.
type score struct {
	node string
	// noCarrier is true if the node's interface for the address is down. Such a node wins only if no other node can, and
	// its agent then reports the problem.
	noCarrier bool
	// noInterface is true if the node is not known to have an interface for the address. Such a node loses to those that
	// have one. It is not ruled out, because a pool may be routed to the nodes.
	noInterface  bool
	serviceRanks serviceRanks
	rank         rank
	l2Permission
	hash [sha256.Size]byte
}

func (s score) compare(other score) int {
	return cmp.Or(
		model.CompareBool(s.noCarrier, other.noCarrier),
		model.CompareBool(s.noInterface, other.noInterface),
		cmp.Compare(s.serviceRanks, other.serviceRanks),
		cmp.Compare(s.rank, other.rank),
		cmp.Compare(other.preferenceWeight, s.preferenceWeight), // a higher preference is better
		bytes.Compare(s.hash[:], other.hash[:]),
	)
}

// beats reports whether s is better than other. Every score beats the zero score.
func (s score) beats(other score) bool { return other.node == "" || s.compare(other) < 0 }

// scoreNode returns the score that a node would have with a ready endpoint. If the reason is not 0, the node cannot
// announce the address.
func (e *election) scoreNode(cand candidate) (score, Reason) {
	s := score{node: cand.Name, l2Permission: permissionForNode(cand.Node, e.advertisements)}
	// A node that is recovering, leaving, or excluded by label but usable as a last resort is demoted: it loses to healthy
	// nodes with equally good endpoints.
	demoted := cand.isRecoveringOrLeaving() || (cand.unfitOnlyByLabel && e.mayUseExcludedNodes)
	switch {
	case !s.isNodeSelected:
		return s, NotSelectedForL2
	case cand.unfitReason != 0 && !demoted:
		return s, cand.unfitReason
	case !cand.Addr(e.addr.Is6()).IsValid():
		return s, NoAddressInFamily
	case demoted:
		s.rank = rankReadyDemoted
	}
	s.noCarrier = cand.lanInterfaces.DownInterface(e.addr, s.interfaces) != ""
	s.noInterface = e.comparesInterfaces && !cand.lanInterfaces.HasInterfaceFor(e.addr, s.interfaces)
	s.hash = rendezvousHash(cand.Name, e.hashSuffix)
	return s, 0
}

func hashSuffix(addr netip.Addr) string { return "#" + addr.String() }

// rendezvousHash hashes "node#address", as MetalLB does. The buffer avoids an allocation.
func rendezvousHash(node, suffix string) [sha256.Size]byte {
	var buf [128]byte
	input := append(buf[:0], node...)
	input = append(input, suffix...)
	return sha256.Sum256(input)
}

// applyEndpointRank adjusts a result of scoreNode for the endpoints that the node actually has. It returns false if the
// node cannot serve the address.
func (e *election) applyEndpointRank(s score, node *model.Node) (score, bool) {
	endpointRank, canServe := e.rankNode(node)
	if e.useElectionV2 {
		s.serviceRanks = e.rankPerService(node, s.rank)
	}
	s.rank += endpointRank
	return s, canServe
}

// explainNode returns the reason why a node did not win the election. If the node could announce the address, eligible
// is true and nodeRank is its rank.
func (e *election) explainNode(c cluster, node *model.Node) (nodeRank rank, reason Reason, eligible bool) {
	cand := c.evaluateNode(node)
	s, reason := e.scoreNode(cand)
	if reason != 0 {
		return 0, reason, false
	}

	// When the announcer only forwards connections by DSR, a node is eligible if it supports DSR. Otherwise it needs an
	// endpoint.
	if e.winnerHasNoPod && !cand.supportsDSR {
		return 0, NoDSRSupport, false
	}
	if !e.winnerHasNoPod {
		s, eligible = e.applyEndpointRank(s, node)
		if !eligible {
			return 0, e.reasonForNodeWithoutPod(c, cand), false
		}
	}

	// The node is eligible, so find the part of its score in which it loses to the winner.
	switch {
	case s.noCarrier && node.Name != e.winner.node:
		return s.rank, NoCarrier, true
	case s.noInterface && !e.winner.noInterface:
		return s.rank, NoInterface, true
	case s.rank == e.winner.rank && s.serviceRanks == e.winner.serviceRanks:
		return s.rank, NotElected, true // the node has lost only by its preference weight or its hash
	case s.rank >= rankDelegatedPortsOnly && e.winner.rank < rankDelegatedPortsOnly:
		return s.rank, NoLocalEndpoint, true // the node has no endpoint, and the winner has one
	case s.rank >= rankTerminating && s.rank < rankDelegatedPortsOnly && s.rank != e.winner.rank:
		return s.rank, OnlyTerminating, true
	case s.serviceRanks != e.winner.serviceRanks && (s.rank <= e.winner.rank || !e.servesOldestService(node)):
		// The address is shared, and the winner has better endpoints of an older Service.
		return s.rank, OtherServiceHasPrecedence, true
	}
	return s.rank, cand.unfitReason, true // the node was demoted; see scoreNode
}

// newElection elects the announcer of an address. It reuses the shortlist of the previous announcement if that is still
// valid. previous may be nil.
func (r *planRound) newElection(elig *eligibility, ads []model.L2Advertisement, previous *Announcement) *election {
	e := &election{
		eligibility:        elig,
		hashSuffix:         hashSuffix(elig.addr),
		advertisements:     ads,
		useElectionV2:      r.useElectionV2,
		comparesInterfaces: r.comparesInterfaces,
	}

	if e.servedByAnyNode {
		if r.canReuseShortlist(previous, ads) {
			e.shortlist = r.updateShortlist(e, previous.election.shortlist)
		} else {
			e.shortlist = r.newShortlist(e)
		}
	}

	r.electWinner(e)
	return e
}

// canReuseShortlist reports whether the previous announcement's shortlist can be updated for the changed nodes, instead
// of being rebuilt from all nodes.
func (r *planRound) canReuseShortlist(previous *Announcement, ads []model.L2Advertisement) bool {
	if r.replanAll || previous == nil || previous.election == nil {
		return false
	}
	return previous.election.shortlist != nil && reflect.DeepEqual(previous.election.advertisements, ads)
}

// updateElection applies this round's node changes to an election. It returns e itself if they do not affect it.
func (r *planRound) updateElection(e *election) *election {
	list := e.shortlist
	if list != nil {
		list = r.updateShortlist(e, list)
	}

	// A changed node with an endpoint matters if it is the winner, or could now beat the winner.
	winnerMayChange := slices.ContainsFunc(r.changedNodes, func(cand candidate) bool {
		if !e.hasLocalEndpoint(cand) {
			return false
		}
		s, reason := e.scoreNode(cand)
		return cand.Name == e.winner.node || (reason == 0 && s.beats(e.winner))
	})

	// An announcer without a pod is chosen among all nodes, so any node change requires a new election.
	needsEdgeNode := e.winnerHasNoPod || (e.winner.node == "" && e.allowsAnnouncerWithoutPod())
	if list == e.shortlist && !winnerMayChange && !needsEdgeNode {
		return e
	}

	next := *e
	next.shortlist = list
	r.electWinner(&next)
	return &next
}

// electWinner sets e.winner to the best node with endpoints. If there is none, it tries the nodes without a pod.
func (r *planRound) electWinner(e *election) {
	e.winner = r.bestNodeWithEndpoints(e)
	e.winnerHasNoPod = false
	if e.winner.node == "" && e.allowsAnnouncerWithoutPod() {
		e.winner = r.bestNodeWithoutPod(e)
		e.winnerHasNoPod = e.winner.node != ""
	}
}

// bestNodeWithEndpoints returns the score of the best node that can serve the address, or the zero score if none can.
func (r *planRound) bestNodeWithEndpoints(e *election) score {
	// Only the best node of the shortlist and the nodes with endpoints can win.
	var contenders []score
	if e.shortlist != nil && len(e.shortlist.scores) > 0 {
		contenders = append(contenders, e.shortlist.scores[0])
	}
	for _, name := range e.endpointNodes {
		node := r.NodeByName(name)
		if node == nil {
			continue
		}
		if s, reason := e.scoreNode(r.evaluateNode(node)); reason == 0 {
			contenders = append(contenders, s)
		}
	}
	slices.SortFunc(contenders, score.compare)

	// Check the contenders' endpoints, best score first. Endpoints can only make a score worse, so stop at the first
	// contender that cannot beat the best result so far. That is usually the second one.
	var best score
	for _, contender := range contenders {
		if !contender.beats(best) {
			break
		}
		s, canServe := e.applyEndpointRank(contender, r.NodeByName(contender.node))
		if canServe && s.beats(best) {
			best = s
		}
	}
	return best
}
