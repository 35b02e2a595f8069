// Package heartbeat keeps an agent's record of which nodes are dead, model.Liveness. It detects a failure within a
// second or two, long before the API server notices that a node is gone. Two detectors feed the record:
//
//   - In a small cluster, every agent sends a small UDP packet to every other agent, ten times a second. This is the
//     mesh; see detector.go.
//   - Above model.MaxSmallClusterNodes, package observer decides, and this package carries its messages.
//
// When the cluster crosses that size, both run for a while, and each learns of the other's dead nodes; see record.go.
// The readers of the record cannot tell which detector runs.
//
// An agent that loses contact with most others cannot tell their failure from its own. It then takes nobody for dead,
// and is in doubt: package lan asks the LAN before it announces an address.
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
// model.LANInterfaces as JSON.
//
// The messages of package observer have version 4. The name is followed by a zero byte, the kind, a byte of flags, and
// nine bytes for each vote: the node's ID and the finding. A Hello has its interfaces in place of the votes.
//
// The highest bits of the message number advertise the sender's capabilities:
//
//	bit 63  always set; agents of 0.7 send version 3 only to such agents
//	bit 62  supports direct server return
//	bit 61  always set; agents of 0.7 need it for the second version of the election (package announce)
//	bit 60  has heard all agents
//	bit 59  prefers announcers that have an interface for the address
//	bit 58  goes by the observers' Roster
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
	"maps"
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
	// unreachableTTL is how long an ICMP "host unreachable" counts as proof that a peer's node is down. They come every
	// three seconds.
	unreachableTTL = 10 * time.Second
	// nodeNotReadyDeadline is the time by which Kubernetes will certainly have marked a dead node NotReady. By default,
	// that takes 50 s.
	nodeNotReadyDeadline = observer.VerdictTTL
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
	model.Liveness
	// TieBreakerReachable is false if the tie-breaker has sent no heartbeat for 3 s. Everything on its side of the network
	// then counts as unreachable.
	TieBreakerReachable bool
	// FromVerdicts is true if the dead nodes come from the Lease, and so need not be published.
	FromVerdicts bool
}

func (m Membership) equal(other Membership) bool {
	return m.Equal(other.Liveness) &&
		m.FromVerdicts == other.FromVerdicts &&
		m.TieBreakerReachable == other.TieBreakerReachable
}

// Config configures a Heartbeat.
type Config struct {
	Self  Member
	Key   []byte // the secret that all agents share, used to sign messages
	Netns netns.NS
	// Members returns all agents of a cluster that has a fixed size. It may or may not include Self.
	Members func() []Member
	// TieBreaker is the tie-breaker: if the network splits into two equal halves, the half that hears it keeps announcing.
	// It announces nothing itself. The field is zero if there is no tie-breaker, and in the tie-breaker's own Config.
	TieBreaker Member
	// OnChange is called after every change of the Membership, never concurrently. It is nil for an agent that only sends.
	OnChange func(Membership)

	// These fields replace Members in a cluster that may have any size. Set all or none.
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
	lastReported     Membership
	corrections      map[netip.Addr]model.Correction
	paused           bool
	sessionID        uint64
	lastSentSequence uint64                  // the sequence number of the last heartbeat, with the capability bits
	knowsDSRSupport  bool                    // SetSupportsDSR has been called
	replayGuards     map[string]*replayGuard // keyed by member name

	isLarge     bool
	resizedAt   time.Time // when isLarge last changed
	usesMesh    bool
	detector    detector // of the mesh
	members     []Member // of the mesh
	membersFrom *model.Snapshot
	observation *observation // nil unless the agent uses observers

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
		lastSentSequence: linkReportsBit | electionV2Bit | interfacesBit | rosterBit,
		corrections:      map[netip.Addr]model.Correction{},
		usesMesh:         cfg.Snapshot == nil,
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

	if o := h.observation; o != nil && h.lastReported.FromVerdicts {
		return o.decision.InDoubt || h.now().Sub(o.tickedAt) >= observer.Timeout
	}

	started := h.usesMesh && !h.detector.evaluatedAt.IsZero()
	return started && (h.detector.ownState != model.PeerHealthy || h.detector.hasStalled(h.now()))
}

// Correct adds what the LAN has shown about an address to the record, for as long as the agent is in doubt.
func (h *Heartbeat) Correct(addr netip.Addr, correction model.Correction) {
	h.mu.Lock()
	defer h.mu.Unlock()

	delete(h.corrections, addr)
	if correction != 0 {
		h.corrections[addr] = correction
	}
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
	h.followClusterSize(sender)
	members := h.members
	membership := h.detect(readICMPErrors(conn))
	if !membership.InDoubt() {
		clear(h.corrections)
	}
	membership.Corrections = maps.Clone(h.corrections)
	membership.Liveness = membership.After(h.lastReported.Liveness, time.Now())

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

		h.mu.Lock()
		sessionID := h.replayGuardFor(member.Name).sessionID
		h.mu.Unlock()
		h.sendHeartbeat(sender, member.Addr, sessionID)
	}
}

// sendHeartbeat sends one heartbeat to an agent. Errors are ignored, because an unreachable agent is expected to miss
// heartbeats.
func (h *Heartbeat) sendHeartbeat(sender packetSender, to netip.Addr, receiverSessionID uint64) {
	h.mu.Lock()
	msg := h.nextMessage(receiverSessionID)
	msg.encodedLinks = h.sentLinks.encoded
	h.mu.Unlock()

	sendPacket(sender, msg.marshalSigned(h.signer), to)
}

// nextMessage returns a message without content, and with the next number. The caller must hold h.mu.
func (h *Heartbeat) nextMessage(receiverSessionID uint64) message {
	h.lastSentSequence++
	return message{
		state:             h.detector.ownState,
		senderSessionID:   h.sessionID,
		receiverSessionID: receiverSessionID,
		sequenceNumber:    h.lastSentSequence,
		senderName:        h.cfg.Self.Name,
	}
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
	answersAsObserver := !h.usesMesh || msg.isForObservers()
	if accepted {
		h.handleMessage(sender, msg, from.Addr().Unmap())
	}

	// A peer that does not know this agent's session ID yet gets a message right away.
	needsSessionID := !paused && !echoesSession
	if needsSessionID && answersAsObserver {
		h.sendToObserver(sender, from.Addr().Unmap(), msg.senderSessionID, observer.Message{Kind: observer.Ack})
	}
	h.mu.Unlock()

	if needsSessionID && !answersAsObserver {
		h.sendHeartbeat(sender, from.Addr().Unmap(), msg.senderSessionID)
	}
	if paused || accepted {
		return ""
	}
	return "stale"
}

// handleMessage passes a fresh message to the detectors. Agents notice at different times that the cluster has grown or
// shrunk, so each kind of agent answers the other. The caller must hold h.mu.
func (h *Heartbeat) handleMessage(sender packetSender, msg message, from netip.Addr) {
	if h.usesMesh {
		h.detector.recordHeartbeat(msg.senderName, msg.state, h.now())
	}
	if h.usesMesh && !msg.isForObservers() {
		h.peerLinks[msg.senderName] = h.peerLinks[msg.senderName].decodeIfChanged(msg.encodedLinks)
	}

	var needsAck bool
	switch o := h.observation; {
	case o == nil:
		needsAck = msg.observer.Kind == observer.Ping
	case msg.isForObservers():
		o.receive(msg, from)
	default:
		needsAck = !slices.ContainsFunc(h.members, func(m Member) bool { return m.Name == msg.senderName })
	}

	if needsAck {
		h.sendToObserver(sender, from, msg.senderSessionID, observer.Message{Kind: observer.Ack})
	}
}

// isMember reports whether the tie-breaker or another agent has the given name and address.
func (h *Heartbeat) isMember(name string, addr netip.Addr) bool {
	if name == h.cfg.Self.Name {
		return false
	}
	if h.cfg.Snapshot != nil {
		node := h.cfg.Snapshot().NodeByName(name)
		return node != nil && len(node.Addrs) > 0 && node.Addrs[0] == addr
	}

	matches := func(m Member) bool { return m.Name == name && m.Addr == addr }
	return matches(h.cfg.TieBreaker) || slices.ContainsFunc(h.cfg.Members(), matches)
}
