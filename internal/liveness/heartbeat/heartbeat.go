// Package heartbeat detects within a second that an agent has failed, so that load balancer addresses move before the
// API server notices that a node is gone.
//
// Every agent sends a small UDP packet to every other agent, ten times a second. An agent that was heard before and
// then sends nothing for 600 ms has failed. An agent is partitioned when it hears fewer than half of the agents that it
// has heard before, counting itself. It then reports that state in its heartbeats and announces nothing. If the cluster
// splits into two equal halves, the half that hears the tie-breaker (Config.TieBreaker) continues. So at most one side
// of a network partition announces, except that two equal halves without a tie-breaker both do.
//
// If only a node's agent has exited, the node's kernel answers with ICMP "port unreachable". Other nodes then take over
// its addresses, but keep using its pods and the connections that it forwards.
//
// Agents that the API reports as down are not counted. An agent that comes back counts as new for a few seconds, so
// that an unstable link does not move addresses back and forth. If this process stalls, the stall is not held against
// the other agents. Agents that share a process use RunInLockstep, which is immune to delays.
//
// The result is added to the agent's snapshots (model.Peer). Package announce then moves addresses, and model.Select
// skips the endpoints of dead nodes.
//
// Sending to every other agent does not scale. Above model.MaxSmallClusterNodes, package observer decides instead, and
// this package only carries its messages.
//
// # Messages
//
// Messages are sent from port 10262 to port 10262. Integers are big endian.
//
//	bytes
//	4        "mnto"
//	1        version: 2
//	1        the sender's state, a model.PeerState
//	8        the sender's session: a random number that changes with every start
//	8        the receiver's session, as far as the sender knows it; 0 if unknown
//	8        the message number, which increases with every message
//	1 to 253 the sender's name
//	32       HMAC-SHA256 of all preceding bytes, with the key that all agents share
//
// If the sender announces addresses, the version is 3, and the name is followed by a zero byte and
// model.LANInterfaces as JSON. Older agents would discard such a message, so it is only sent to agents that support it.
//
// The messages of package observer have version 4. The name is followed by a zero byte, the kind, a byte of flags, and
// nine bytes for each vote: the node's ID and the finding.
//
// The highest bits of the message number advertise the sender's capabilities:
//
//	bit 63  understands version 3
//	bit 62  supports direct server return
//	bit 61  supports the second version of the election (package announce)
//	bit 60  has seen bit 61 from all agents
//	bit 59  prefers announcers that have an interface for the address
//
// Message numbers must increase, so a sender that clears a bit starts a new session.
//
// A message is accepted if it comes from the address and port of the member that it names, has a valid signature, and
// is fresh. Fresh means that it echoes the receiver's session and has a higher number than the previous message. A
// recorded message is therefore useless after either side has restarted, and no clocks need to be compared. A signed
// message with the wrong echo is answered immediately, because its sender does not know the receiver's session yet. All
// other messages are only counted in a metric.
package heartbeat

import (
	"context"
	"crypto/rand"
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"minato/internal/liveness/observer"
	"minato/internal/model"
	"minato/internal/sys/netns"
)

// Port is the UDP port on which agents send and receive heartbeats.
const Port = model.HeartbeatPort

const (
	heartbeatInterval = 100 * time.Millisecond
	// peerTimeout is how long a peer may send no heartbeats before it counts as failed.
	peerTimeout = 600 * time.Millisecond
	// recoveryDelay is how long an agent or an interface must be back before it counts as healthy again.
	recoveryDelay = 3 * time.Second
	// portClosedTTL is how long an ICMP "port unreachable" counts as proof that a peer's node is up. The node's kernel
	// sends about one per second.
	portClosedTTL = 3 * time.Second
	// nodeNotReadyDeadline is the time by which Kubernetes will certainly have marked a dead node NotReady. By default,
	// that takes 50 s.
	nodeNotReadyDeadline = 90 * time.Second
	// tieBreakerTimeout is how long the tie-breaker may send no heartbeats before it counts as unreachable. It is longer
	// than peerTimeout, because a false alarm here does more harm than moving an address unnecessarily.
	tieBreakerTimeout = 3 * time.Second
)

// Member is an agent that sends heartbeats.
type Member struct {
	Name      string
	Addr      netip.Addr
	KnownDown bool // the Kubernetes API reports the node as down
	NoAgent   bool // the API reports no ready agent on the node
}

// Membership is one agent's view of which agents are alive.
type Membership struct {
	Peers []model.Peer // sorted by name; includes the agent itself
	// TieBreakerReachable is false if the tie-breaker has sent no heartbeat for 3 s. Everything on its side of the network
	// then counts as unreachable.
	TieBreakerReachable bool
	// SuspectsLocalFault is true if a peer has timed out while most peers' heartbeats are late. The fault is then probably
	// in this node or its network, and not in that peer.
	SuspectsLocalFault bool
	// FromVerdicts is true in a cluster that uses observers. Peers then lists only the nodes that are not healthy.
	FromVerdicts bool
}

func (m Membership) equal(other Membership) bool {
	return slices.Equal(m.Peers, other.Peers) &&
		m.FromVerdicts == other.FromVerdicts &&
		m.TieBreakerReachable == other.TieBreakerReachable &&
		m.SuspectsLocalFault == other.SuspectsLocalFault
}

// Config configures a Heartbeat.
type Config struct {
	Self    Member
	Key     []byte // the secret that all agents share, used to sign messages
	Netns   netns.NS
	Members func() []Member // returns all agents; may or may not include Self
	// TieBreaker is the tie-breaker: if the network splits into two equal halves, the half that hears it keeps announcing.
	// It announces nothing itself. The field is zero if there is no tie-breaker, and in the tie-breaker's own Config.
	TieBreaker Member
	// OnChange is called after every change of the Membership, never concurrently. It is nil for an agent that only sends.
	OnChange func(Membership)

	// These fields enable observers, for the time in which Members returns nil because the cluster is too large. Set all
	// or none.
	Snapshot     func() *model.Snapshot
	Verdicts     VerdictStore
	HasSuccessor func() bool // reports whether another agent has taken over the node
}

// Heartbeat sends and receives the heartbeats of one agent. Its methods are safe for concurrent use.
type Heartbeat struct {
	cfg            Config
	signer         *signer
	refusedPackets *prometheus.CounterVec

	mu               sync.Mutex
	now              func() time.Time
	detector         detector
	lastReported     Membership
	paused           bool
	sessionID        uint64
	lastSentSequence uint64                  // the sequence number of the last heartbeat, with the capability bits
	replayGuards     map[string]*replayGuard // keyed by member name
	observation      *observation            // nil unless the cluster uses observers

	localLinks linkDebouncer
	sentLinks  linkReport            // the interface state that is sent
	peerLinks  map[string]linkReport // keyed by member name
}

// New creates a Heartbeat. It sends nothing until Run is called.
func New(cfg Config) *Heartbeat {
	return &Heartbeat{
		cfg:              cfg,
		signer:           newSigner(cfg.Key),
		now:              time.Now,
		sessionID:        newSessionID(),
		lastSentSequence: linkReportsBit | electionV2Bit | interfacesBit,
		replayGuards:     map[string]*replayGuard{},
		peerLinks:        map[string]linkReport{},
		refusedPackets: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "minato_heartbeats_refused_total",
			Help: "Packets at the heartbeat port that were refused because of their format, source or signature, " +
				"or as stale (a few after each start).",
		}, []string{"reason"}),
	}
}

// newSessionID returns a random session ID.
func newSessionID() uint64 {
	var session [8]byte
	rand.Read(session[:]) // never fails
	return binary.BigEndian.Uint64(session[:])
}

// Describe implements prometheus.Collector.
func (h *Heartbeat) Describe(out chan<- *prometheus.Desc) { h.refusedPackets.Describe(out) }

// Collect implements prometheus.Collector. It reports the number of refused packets.
func (h *Heartbeat) Collect(out chan<- prometheus.Metric) { h.refusedPackets.Collect(out) }

// SetPaused pauses or resumes sending and receiving. After a pause, the agent counts as recovering, and OnChange is
// called again even if the Membership is unchanged.
func (h *Heartbeat) SetPaused(paused bool) {
	h.mu.Lock()
	defer h.mu.Unlock()

	if h.paused && !paused {
		h.detector.resumeAfterPause(h.now())
		h.lastReported = Membership{}
	}
	h.paused = paused
}

// MayHaveFailedOver reports whether other nodes may have taken over this node's addresses. It detects a stall of this
// process immediately, without waiting for the next update of the Membership.
func (h *Heartbeat) MayHaveFailedOver() bool {
	h.mu.Lock()
	defer h.mu.Unlock()

	if h.observation != nil {
		return false // only a verdict moves addresses, and the Membership reports it
	}

	started := !h.detector.evaluatedAt.IsZero()
	return started && (h.detector.ownState != model.PeerHealthy || h.detector.hasStalled(h.now()))
}

// Run sends and receives heartbeats until ctx is canceled. It returns an error only if it cannot open or close its
// socket. Two processes on a node may call Run at the same time, so that heartbeats continue while one process replaces
// the other.
func (h *Heartbeat) Run(ctx context.Context) error {
	conn, err := h.openSocket(ctx, time.Now)
	if err != nil {
		return err
	}

	receiverDone := make(chan struct{})
	go func() { // returns when conn is closed below
		defer close(receiverDone)
		h.receiveLoop(conn)
	}()

	ticker := time.NewTicker(heartbeatInterval)
	defer ticker.Stop()
	for ctx.Err() == nil {
		h.runRound(conn, conn)
		select {
		case <-ctx.Done():
		case <-ticker.C:
		}
	}

	h.sayGoodbye()
	err = conn.Close()
	<-receiverDone
	return err
}

// openSocket opens the heartbeat socket, and starts a new failure detector that uses the given clock.
func (h *Heartbeat) openSocket(ctx context.Context, now func() time.Time) (*net.UDPConn, error) {
	addr := netip.AddrPortFrom(h.cfg.Self.Addr, Port)
	packetConn, err := h.cfg.Netns.ListenPacketShared(ctx, "udp", addr.String())
	if err != nil {
		return nil, fmt.Errorf("open the heartbeat port: %w", err)
	}

	conn := packetConn.(*net.UDPConn)
	if err := enableICMPErrors(conn); err != nil {
		conn.Close()
		return nil, fmt.Errorf("prepare the heartbeat port: %w", err)
	}

	h.mu.Lock()
	defer h.mu.Unlock()
	h.now = now
	h.detector = newDetector(h.cfg.Self.Name, h.cfg.TieBreaker.Name, now())
	return conn, nil
}

// packetSender sends UDP packets from the heartbeat port.
type packetSender interface {
	WriteToUDPAddrPort([]byte, netip.AddrPort) (int, error)
}

// runRound updates the Membership, reports it if it has changed, and sends a heartbeat to every member. It reads ICMP
// errors from conn, and sends through sender.
func (h *Heartbeat) runRound(conn *net.UDPConn, sender packetSender) {
	h.mu.Lock()
	if h.paused {
		h.mu.Unlock()
		return
	}
	members := h.cfg.Members()
	var membership Membership
	if h.needsObservers(members) {
		membership = h.observe(conn, sender)
	} else {
		membership = h.computeMembership(conn, members)
	}
	changed := !membership.equal(h.lastReported)
	h.lastReported = membership
	h.mu.Unlock()

	if changed && h.cfg.OnChange != nil {
		h.cfg.OnChange(membership)
	}

	// The tie-breaker gets heartbeats too. Clip keeps append from writing into the slice that Members returned.
	if h.cfg.TieBreaker.Name != "" {
		members = append(slices.Clip(members), h.cfg.TieBreaker)
	}
	for _, member := range members {
		if member.Name == h.cfg.Self.Name || !member.Addr.IsValid() {
			continue
		}

		// The member's last heartbeat tells its session ID, and whether it understands link reports.
		h.mu.Lock()
		guard := *h.replayGuardFor(member.Name)
		h.mu.Unlock()
		h.sendHeartbeat(sender, member.Addr, guard.sessionID, supportsLinkReports(guard.lastSequence))
	}
}

// computeMembership returns the current state, interfaces and capabilities of every peer. It first reads the ICMP
// errors from conn, which reveal stopped agents. The caller must hold h.mu.
func (h *Heartbeat) computeMembership(conn *net.UDPConn, members []Member) Membership {
	if h.observation != nil {
		h.stopObservation()
	}

	closedAddrs := readClosedPortErrors(conn)
	for _, member := range members {
		if slices.Contains(closedAddrs, member.Addr) {
			h.detector.recordPortClosed(member.Name, h.now())
		}
	}

	membership := h.detector.evaluateMembership(h.now(), members)
	h.fillInterfaces(membership.Peers)
	h.fillCapabilities(membership.Peers, members)
	return membership
}

// sendHeartbeat sends one heartbeat to an agent. If includeLinks is true, it contains the state of this node's
// interfaces. Errors are ignored, because an unreachable agent is expected to miss heartbeats.
func (h *Heartbeat) sendHeartbeat(sender packetSender, to netip.Addr, receiverSessionID uint64, includeLinks bool) {
	h.mu.Lock()
	h.lastSentSequence++
	msg := message{
		state:             h.detector.ownState,
		senderSessionID:   h.sessionID,
		receiverSessionID: receiverSessionID,
		sequenceNumber:    h.lastSentSequence,
		senderName:        h.cfg.Self.Name,
	}
	if includeLinks {
		msg.encodedLinks = h.sentLinks.encoded
	}
	h.mu.Unlock()

	sendPacket(sender, msg.marshalSigned(h.signer), to)
}

func sendPacket(sender packetSender, packet []byte, to netip.Addr) {
	dst := netip.AddrPortFrom(to, Port)
	if _, err := sender.WriteToUDPAddrPort(packet, dst); err != nil {
		// Retry once: the error may be an ICMP error about an earlier packet to another agent.
		_, _ = sender.WriteToUDPAddrPort(packet, dst)
	}
}

// replayGuardFor returns a member's replayGuard, and creates it if necessary. The caller must hold h.mu.
func (h *Heartbeat) replayGuardFor(name string) *replayGuard {
	if h.replayGuards[name] == nil {
		h.replayGuards[name] = &replayGuard{}
	}
	return h.replayGuards[name]
}

// receiveLoop handles incoming packets until conn is closed.
func (h *Heartbeat) receiveLoop(conn *net.UDPConn) {
	buf := make([]byte, maxMessageLen+1) // the extra byte reveals oversized packets
	for {
		n, from, err := conn.ReadFromUDPAddrPort(buf)
		if errors.Is(err, net.ErrClosed) {
			return
		}
		if err != nil {
			continue // an ICMP error about a packet that was sent earlier
		}

		refusal := h.handlePacket(conn, buf[:n], from)
		if refusal != "" {
			h.refusedPackets.WithLabelValues(refusal).Inc()
		}
	}
}

// handlePacket validates a received packet and records it as a heartbeat. If it refuses the packet, it returns the
// reason as a metric label.
func (h *Heartbeat) handlePacket(sender packetSender, packet []byte, from netip.AddrPort) (refusal string) {
	msg, ok := parseMessage(packet)
	switch {
	case !ok:
		return "format"
	case from.Port() != Port || !h.isMember(msg.senderName, from.Addr().Unmap()):
		return "source"
	case !h.signer.verify(packet):
		return "signature"
	}

	// To rule out replays, the message must contain this agent's session ID, and be newer than the sender's last message.
	h.mu.Lock()
	paused := h.paused
	echoesSession := msg.receiverSessionID == h.sessionID
	accepted := !paused && echoesSession && h.replayGuardFor(msg.senderName).accept(msg)
	usesObservers := h.observation != nil || msg.isForObservers()
	switch {
	case accepted && usesObservers:
		h.handleObserverMessage(sender, msg, from.Addr().Unmap())
	case !paused && !echoesSession && usesObservers:
		h.sendToObserver(sender, from.Addr().Unmap(), msg.senderSessionID, observer.Message{Kind: observer.Ack})
	case accepted:
		h.detector.recordHeartbeat(msg.senderName, msg.state, h.now())
		h.peerLinks[msg.senderName] = h.peerLinks[msg.senderName].decodeIfChanged(msg.encodedLinks)
	}
	h.mu.Unlock()

	if paused || accepted {
		return ""
	}
	if !echoesSession && !usesObservers {
		// The peer does not know this agent's session ID yet, so send it a heartbeat right away.
		h.sendHeartbeat(sender, from.Addr().Unmap(), msg.senderSessionID, supportsLinkReports(msg.sequenceNumber))
	}
	return "stale"
}

// isMember reports whether the tie-breaker or another agent has the given name and address.
func (h *Heartbeat) isMember(name string, addr netip.Addr) bool {
	if name == h.cfg.Self.Name {
		return false
	}
	matches := func(m Member) bool { return m.Name == name && m.Addr == addr }
	members := h.cfg.Members()
	if h.needsObservers(members) {
		return h.isObservedNode(name, addr)
	}
	return matches(h.cfg.TieBreaker) || slices.ContainsFunc(members, matches)
}
