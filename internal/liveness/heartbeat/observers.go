package heartbeat

import (
	"maps"
	"net"
	"net/netip"
	"slices"
	"time"

	"minato/internal/liveness/observer"
	"minato/internal/model"
)

// leaseSyncTimeout is how long a new agent waits for the Lease before it plans without it.
const leaseSyncTimeout = 3 * time.Second

// VerdictStore connects an agent to the verdicts and the Roster in the API. Its methods must not block.
type VerdictStore interface {
	// Read returns the Listing and the Roster. The first call starts the watch.
	Read() (in observer.Input, isSynced bool)
	// Submit carries out a decision in the background. It replaces the previous one.
	Submit(observer.Decision)
	// Clear removes all verdicts and the Roster in the background, if Read has ever been called.
	Clear()
}

// observation is the state of package observer in one agent. Heartbeat.mu guards it.
type observation struct {
	ring      observer.Ring
	agent     *observer.Agent
	startedAt time.Time
	tickedAt  time.Time
	decision  observer.Decision // of the last round
	// current is the sender of the message that is being handled. It may not be on this agent's ring yet.
	current observer.Member

	// The Roster can list thousands of nodes, and seldom changes.
	roster      *observer.Roster
	rosterPeers []model.Peer // its exceptions, sorted by name
	unlisted    *model.Peer  // its default
	// interfaces keeps the pointers in the record the same, because a new one counts as a change.
	interfaces map[string]*model.LANInterfaces
}

// observe runs a round of package observer if one is due, and returns its record. failed lists the peers that a
// lingering mesh has lost. The caller must hold h.mu.
func (h *Heartbeat) observe(icmpErrors []icmpError, failed []model.Peer) Membership {
	now := h.now()
	o := h.observation
	for _, e := range icmpErrors {
		if e.kind == portClosed {
			o.agent.RecordClosedPort(e.addr)
		}
	}

	in, isSynced := h.cfg.Verdicts.Read()
	if !isSynced && now.Sub(o.startedAt) < leaseSyncTimeout {
		return Membership{TieBreakerReachable: true}
	}

	if now.Sub(o.tickedAt) >= observer.Interval-heartbeatInterval/2 {
		snapshot := h.cfg.Snapshot()
		in.Profile = observer.Profile{
			SupportsDSR: h.lastSentSequence&dsrBit != 0,
			Interfaces:  encodeLinks(linksForPools(h.sentLinks.links, snapshot.LoadBalancing)),
		}
		in.IsStarting = !h.knowsDSRSupport
		in.KnownDead = map[observer.ID]bool{}
		for _, peer := range failed {
			in.KnownDead[observer.IDOf(peer.NodeName)] = peer.State == model.PeerDead
		}

		o.tickedAt = now
		o.ring.Update(snapshot)
		o.decision = o.agent.Tick(now.Sub(o.startedAt), in)
		h.cfg.Verdicts.Submit(o.decision)
	}

	record := o.buildRecord(h.cfg.Self.Name, in.Listing, failed)
	return Membership{Liveness: record, FromVerdicts: true, TieBreakerReachable: true}
}

// buildRecord lists the exceptions of the Roster and the failed nodes. A node never takes itself for dead.
func (o *observation) buildRecord(self string, listing observer.Listing, failed []model.Peer) model.Liveness {
	o.followRoster()
	record := model.Liveness{Self: self, Unlisted: o.unlisted}
	if o.decision.InDoubt {
		record.Standing = model.CutOff
	}

	states := map[string]model.PeerState{}
	for _, entry := range listing {
		switch {
		case !entry.InForce || entry.Node == self:
		case entry.Expired:
			states[entry.Node] = model.PeerStopped // Kubernetes would have marked a dead node NotReady by now
		default:
			states[entry.Node] = model.PeerDead
		}
	}
	for _, peer := range failed {
		states[peer.NodeName] = peer.State
	}

	for _, peer := range o.rosterPeers {
		if _, hasFailed := states[peer.NodeName]; !hasFailed {
			record.Peers = append(record.Peers, peer)
		}
	}
	for node, state := range states {
		record.Peers = append(record.Peers, o.describe(node, state))
	}
	return record
}

// followRoster translates the Roster of the last decision, if it has changed.
func (o *observation) followRoster() {
	if o.roster == o.decision.Roster {
		return
	}

	o.roster = o.decision.Roster
	o.rosterPeers = nil
	if o.roster == nil {
		o.unlisted = nil
		return
	}

	if unlisted := o.describe("", model.PeerHealthy); o.unlisted == nil || *o.unlisted != unlisted {
		o.unlisted = &unlisted
	}
	for _, node := range slices.Sorted(maps.Keys(o.roster.Exceptions)) {
		o.rosterPeers = append(o.rosterPeers, o.describe(node, model.PeerHealthy))
	}
}

// describe returns a node's agent with the capabilities that the Roster gives it.
func (o *observation) describe(node string, state model.PeerState) model.Peer {
	peer := model.Peer{NodeName: node, State: state, Unheard: state == model.PeerHealthy}
	if o.roster == nil {
		return peer
	}

	profile := o.roster.Profile(node)
	if _, isDecoded := o.interfaces[profile.Interfaces]; !isDecoded {
		o.interfaces[profile.Interfaces] = linkReport{}.decodeIfChanged(profile.Interfaces).links
	}

	peer.Interfaces = o.interfaces[profile.Interfaces]
	peer.SupportsDSR = profile.SupportsDSR
	peer.SeenAllPeers = !o.roster.IsProvisional
	peer.ComparesInterfaces = !o.roster.IsProvisional
	return peer
}

func (h *Heartbeat) startObservation(sender packetSender, now time.Time) {
	o := &observation{startedAt: now, interfaces: map[string]*model.LANInterfaces{}}
	send := func(to observer.ID, m observer.Message) {
		member, known := o.current, true
		if to != member.ID {
			member, known = o.ring.Lookup(to)
		}
		if known {
			h.sendToObserver(sender, member.Addr, h.replayGuardFor(member.Name).sessionID, m)
		}
	}

	o.agent = observer.NewAgent(h.cfg.Self.Name, &o.ring, send, 0)
	h.observation = o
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

// receive passes a fresh message to the agent.
func (o *observation) receive(msg message, from netip.Addr) {
	m := msg.observer
	m.Sender = msg.senderName
	m.IgnoresRoster = msg.sequenceNumber&rosterBit == 0

	o.current = observer.Member{ID: observer.IDOf(msg.senderName), Name: msg.senderName, Addr: from}
	o.agent.Receive(o.current.ID, m)
	o.current = observer.Member{}
}

// sendToObserver sends a message of package observer. The caller must hold h.mu, so the socket must not block.
func (h *Heartbeat) sendToObserver(sender packetSender, to netip.Addr, receiverSessionID uint64, m observer.Message) {
	msg := h.nextMessage(receiverSessionID)
	msg.observer = m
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
