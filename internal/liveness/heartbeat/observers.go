package heartbeat

import (
	"net"
	"net/netip"
	"slices"
	"strings"
	"time"

	"minato/internal/liveness/observer"
	"minato/internal/model"
)

// VerdictStore connects an agent to the verdicts in the API. Its methods must not block.
type VerdictStore interface {
	// Read returns what is known from the API. The first call starts the watch.
	Read() observer.Input
	// Submit carries out a decision in the background. It replaces the previous one.
	Submit(observer.Decision)
	// Clear removes all verdicts in the background, if Read has ever been called.
	Clear()
}

// observation is the state of the heartbeats in a cluster of more than model.MaxSmallClusterNodes. Heartbeat.mu guards it.
type observation struct {
	ring      observer.Ring
	agent     *observer.Agent
	startedAt time.Time
	tickedAt  time.Time
	decision  observer.Decision // of the last round
	// current is the sender of the message that is being handled. It may not be on this agent's ring yet.
	current observer.Member
}

// UsesObservers reports whether this agent exchanges heartbeats only with a few others, because the cluster is large.
func (h *Heartbeat) UsesObservers() bool { return h.needsObservers(h.cfg.Members()) }

// VerdictHold returns why the cluster gets no verdicts now, and the nodes that cause it. Only a recorder knows that;
// the other agents return "".
func (h *Heartbeat) VerdictHold() (reason string, nodes []string) {
	h.mu.Lock()
	defer h.mu.Unlock()

	if h.observation == nil || !h.observation.decision.Hold.IsClusterWide() {
		return "", nil
	}
	return string(h.observation.decision.Hold), h.observation.decision.Unconfirmed
}

// needsObservers reports whether the cluster is too large for heartbeats between all members.
func (h *Heartbeat) needsObservers(members []Member) bool {
	return h.cfg.Snapshot != nil && len(members) == 0 && h.cfg.Snapshot().NodeCount() > model.MaxSmallClusterNodes
}

// observe runs a round of package observer if one is due, and returns the published verdicts as a Membership. The
// caller must hold h.mu.
func (h *Heartbeat) observe(conn *net.UDPConn, sender packetSender) Membership {
	now := h.now()
	if h.observation == nil {
		h.startObservation(sender, now)
	}

	o := h.observation
	in := h.cfg.Verdicts.Read()
	if now.Sub(o.tickedAt) >= observer.Interval-heartbeatInterval/2 {
		o.tickedAt = now
		o.ring.Update(h.cfg.Snapshot())
		for _, addr := range readClosedPortErrors(conn) {
			o.agent.RecordClosedPort(addr)
		}

		o.decision = o.agent.Tick(now.Sub(o.startedAt), in)
		h.cfg.Verdicts.Submit(o.decision)
	}

	// Healthy nodes are left out, even this one, so that all agents plan with the same peers.
	membership := Membership{FromVerdicts: true, TieBreakerReachable: true}
	for _, entry := range in.Listing {
		if entry.InForce && entry.Node != h.cfg.Self.Name {
			membership.Peers = append(membership.Peers, model.Peer{NodeName: entry.Node, State: model.PeerDead})
		}
	}
	if o.decision.Self != model.PeerHealthy {
		membership.Peers = append(membership.Peers, model.Peer{NodeName: h.cfg.Self.Name, State: o.decision.Self})
	}

	slices.SortFunc(membership.Peers, func(a, b model.Peer) int { return strings.Compare(a.NodeName, b.NodeName) })
	return membership
}

func (h *Heartbeat) startObservation(sender packetSender, now time.Time) {
	o := &observation{startedAt: now}
	send := func(to observer.ID, m observer.Message) {
		member, known := o.current, true
		if to != member.ID {
			member, known = o.ring.Lookup(to)
		}
		if known {
			h.sendToObserver(sender, member.Addr, h.replayGuardFor(member.Name).sessionID, m)
		}
	}

	o.agent = observer.NewAgent(observer.IDOf(h.cfg.Self.Name), &o.ring, send, 0)
	h.observation = o
}

// stopObservation returns to heartbeats between all agents. The caller must hold h.mu.
func (h *Heartbeat) stopObservation() {
	h.observation = nil
	h.detector = newDetector(h.cfg.Self.Name, h.cfg.TieBreaker.Name, h.now())
	h.cfg.Verdicts.Clear()
}

// sayGoodbye tells the observers that this agent exits, and stops answering them.
func (h *Heartbeat) sayGoodbye() {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.observation == nil {
		return
	}

	hasSuccessor := h.cfg.HasSuccessor()
	const copies = 3 // packets get lost
	for range copies {
		h.observation.agent.Leave(hasSuccessor)
	}
	h.paused = true
}

// isObservedNode reports whether another Node has the given name and address.
func (h *Heartbeat) isObservedNode(name string, addr netip.Addr) bool {
	node := h.cfg.Snapshot().NodeByName(name)
	return node != nil && len(node.Addrs) > 0 && node.Addrs[0] == addr
}

// handleObserverMessage handles a fresh message if its sender or this agent uses observers. Agents notice at different
// times that the cluster has grown or shrunk, so each kind of agent answers the other. The caller must hold h.mu.
func (h *Heartbeat) handleObserverMessage(sender packetSender, msg message, from netip.Addr) {
	o := h.observation
	if o != nil && msg.isForObservers() {
		o.current = observer.Member{ID: observer.IDOf(msg.senderName), Name: msg.senderName, Addr: from}
		o.agent.Receive(o.current.ID, msg.observer)
		o.current = observer.Member{}
		return
	}

	if o == nil {
		h.detector.recordHeartbeat(msg.senderName, model.PeerHealthy, h.now())
	}
	if o != nil || msg.observer.Kind == observer.Ping {
		h.sendToObserver(sender, from, msg.senderSessionID, observer.Message{Kind: observer.Ack})
	}
}

// sendToObserver sends a message of package observer. The caller must hold h.mu, so the socket must not block.
func (h *Heartbeat) sendToObserver(sender packetSender, to netip.Addr, receiverSessionID uint64, m observer.Message) {
	h.lastSentSequence++
	msg := message{
		senderSessionID:   h.sessionID,
		receiverSessionID: receiverSessionID,
		sequenceNumber:    h.lastSentSequence,
		senderName:        h.cfg.Self.Name,
		observer:          m,
	}
	sendPacket(withoutBlocking(sender), msg.marshalSigned(h.signer), to)
}

// withoutBlocking returns a sender that drops a packet if the send buffer is full, as it can be while packets wait for
// the ARP replies of dead nodes.
func withoutBlocking(sender packetSender) packetSender {
	conn, isSocket := sender.(*net.UDPConn)
	if !isSocket {
		return sender
	}

	raw, err := conn.SyscallConn()
	if err != nil {
		return sender
	}
	return nonBlockingAgent{raw: raw}
}
