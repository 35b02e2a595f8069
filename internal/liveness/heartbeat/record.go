package heartbeat

import (
	"slices"
	"time"

	"minato/internal/liveness/observer"
	"minato/internal/model"
)

const (
	// lingerPeriod is how long a detector keeps running after the cluster has left its range of sizes. The other detector
	// warms up in this time, and a cluster that hovers at the limit restarts neither.
	lingerPeriod = 30 * time.Second
	// meshWarmUp is how long a new mesh needs to hear all agents, and to learn that they have heard all others.
	meshWarmUp = 2 * time.Second
)

// followClusterSize starts and stops the detectors, and updates the members of the mesh. The caller must hold h.mu.
func (h *Heartbeat) followClusterSize(sender packetSender) {
	if h.cfg.Snapshot == nil {
		h.members = h.cfg.Members()
		return
	}

	now := h.now()
	snapshot := h.cfg.Snapshot()
	if isLarge := snapshot.NodeCount() > model.MaxSmallClusterNodes; isLarge != h.isLarge {
		h.isLarge = isLarge
		h.resizedAt = now
	}
	lingers := now.Sub(h.resizedAt) < lingerPeriod

	switch {
	case h.isLarge && h.observation == nil:
		h.startObservation(sender, now)
	case !h.isLarge && !lingers && h.observation != nil:
		h.observation = nil
		h.cfg.Verdicts.Clear()
	}

	if usesMesh := !h.isLarge || (h.usesMesh && lingers); usesMesh != h.usesMesh {
		h.usesMesh = usesMesh
		h.detector = newDetector(h.cfg.Self.Name, "", now)
		h.members = nil
	}
	if h.usesMesh && (snapshot != h.membersFrom || h.members == nil) {
		h.members = h.listMembers(snapshot)
		h.membersFrom = snapshot
	}
}

// listMembers returns the members of the mesh. A mesh that lingers in a large cluster gets no new ones.
func (h *Heartbeat) listMembers(snapshot *model.Snapshot) (members []Member) {
	add := func(node *model.Node) {
		if node != nil && len(node.Addrs) > 0 {
			members = append(members, Member{
				Name:      node.Name,
				Addr:      node.Addrs[0],
				KnownDown: !node.Ready,
				NoAgent:   snapshot.LacksAgent(node.Name),
			})
		}
	}

	if h.isLarge {
		for _, member := range h.members {
			add(snapshot.NodeByName(member.Name))
		}
		return members
	}

	for node := range snapshot.Nodes() {
		add(node)
	}
	return members
}

// detect runs a round of the detectors, and returns the record of the one that fits the cluster's size. Until that one
// has warmed up, it returns the other's. The caller must hold h.mu.
func (h *Heartbeat) detect(icmpErrors []icmpError) Membership {
	h.sentLinks = h.localLinks.currentReport(h.now())

	var fromMesh Membership
	if h.usesMesh {
		fromMesh = h.evaluateMesh(icmpErrors)
	}
	if h.observation == nil {
		return fromMesh
	}

	var failed []model.Peer
	for _, peer := range fromMesh.Peers {
		if peer.State >= model.PeerDead {
			failed = append(failed, peer)
		}
	}
	fromObservers := h.observe(icmpErrors, failed)
	if !h.usesMesh {
		return fromObservers
	}

	for _, peer := range fromObservers.Peers {
		h.detector.adoptFailure(peer, h.now())
	}
	if h.prefersMesh(fromMesh, fromObservers) {
		return fromMesh
	}
	return fromObservers
}

// prefersMesh decides between the records while both detectors run. The caller must hold h.mu.
func (h *Heartbeat) prefersMesh(fromMesh, fromObservers Membership) bool {
	if !h.isLarge {
		return h.now().Sub(h.detector.startedAt) >= meshWarmUp
	}
	if !fromObservers.HasStarted() {
		return true
	}

	// The mesh knows the agents' profiles until the Roster is written. Agents of 0.7 forget them at once, and all agents
	// must elect alike.
	ignoresRoster := func(peer model.Peer) bool {
		return peer.State < model.PeerDead && h.lastSequenceFrom(peer.NodeName)&rosterBit == 0
	}
	return fromObservers.Unlisted == nil && !slices.ContainsFunc(fromMesh.Peers, ignoresRoster)
}

// evaluateMesh returns the state, interfaces and capabilities of every member. The caller must hold h.mu.
func (h *Heartbeat) evaluateMesh(icmpErrors []icmpError) Membership {
	for _, e := range icmpErrors {
		if i := slices.IndexFunc(h.members, func(m Member) bool { return m.Addr == e.addr }); i >= 0 {
			h.detector.recordICMPError(h.members[i].Name, e.kind, h.now())
		}
	}

	membership := h.detector.evaluateMembership(h.now(), h.members)
	h.fillInterfaces(membership.Peers)
	h.fillCapabilities(membership.Peers, h.members)
	return membership
}

// Status describes how an agent detects failures now.
type Status struct {
	UsesObservers bool
	// Only a recorder knows these. Hold says why the cluster gets no verdicts, and Unreachable lists the nodes that can
	// get none.
	Hold        observer.Hold
	Unreachable []string
}

// Status returns the current Status.
func (h *Heartbeat) Status() Status {
	h.mu.Lock()
	defer h.mu.Unlock()

	if !h.isLarge {
		return Status{}
	}

	decision := h.observation.decision
	status := Status{UsesObservers: true, Unreachable: decision.Unreachable}
	if decision.Hold.IsClusterWide() {
		status.Hold = decision.Hold
	}
	return status
}
