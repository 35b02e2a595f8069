// Package heartbeat detects within a second that an agent has failed, so that load balancer addresses move before the
// API notices that a node is gone.
//
// Every agent sends a small UDP packet to every other one, ten times a second. An agent that was heard before and is
// silent for 600 ms has failed. An agent is cut off when it hears fewer than half of the agents that it has heard
// before, counting itself. It says so in its heartbeats and announces nothing; of two equal halves, the one with the
// witness goes on. So after a network partition at most one side announces, except that without a witness both of two
// equal halves do.
//
// If only the agent of a node has ended, the kernel of that node answers that the port is closed. Other nodes then take
// over its addresses, but go on using its pods, and the connections that it forwards.
//
// Agents that are down according to the API do not count. An agent that comes back counts as new for some seconds, so
// that an unstable link does not move addresses back and forth. When this process itself has stood still, it does not
// take that time for the silence of others. Agents that share a process use RunInLockstep, which no delay disturbs.
//
// The result goes into the agent's snapshots (model.Peer). Package announce then moves addresses, and model.Select
// leaves out the endpoints of dead nodes. With many hundred nodes the number of packets becomes a problem, because
// every agent sends to every other one.
//
// # Messages
//
// A message goes from port 10262 to port 10262. Numbers are big endian.
//
//	bytes
//	4        "mnto"
//	1        version: 2
//	1        state of the sender, a model.PeerState
//	8        session of the sender: a random number, another one after every start
//	8        session of the receiver, as the sender knows it; 0: unknown
//	8        number of the message, greater than that of the one before
//	1 to 253 name of the sender
//	32       HMAC-SHA256 of everything before it, with the key that all agents share
//
// While a link of the sender is down, the version is 3, and a zero byte and model.LANInterfaces as JSON follow the
// name. Older agents would discard such a message. So only those get it whose own numbers have the highest bit set. The
// next bit says that the sender takes part in direct server return. The third says that it knows the second version of
// the election (package announce), and the fourth that it has heard all agents say so. Numbers must grow, so a sender
// that clears a bit begins a new session.
//
// A message is accepted if it comes from the address and port of the member that it names, has the right signature, and
// is new: it echoes the receiver's session, and its number is greater than the last one. So a recorded message is
// worthless after either side has restarted, and no clocks are compared. A signed message with another echo is answered
// at once, because its sender does not know the receiver's session yet. All other messages are only counted.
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

	"minato/internal/model"
	"minato/internal/sys/netns"
)

// Port is the UDP port on which agents hear each other.
const Port = model.HeartbeatPort

const (
	heartbeatInterval = 100 * time.Millisecond
	peerTimeout       = 600 * time.Millisecond // silence after which a peer is gone
	recoveryDelay     = 3 * time.Second        // how long an agent that comes back counts as new
	// How long the answer counts that the port of an agent is closed. The kernel sends one a second.
	portClosedTTL = 3 * time.Second
	// After this silence, the API knows whether the node is dead: Kubernetes needs 50 s by default.
	nodeVerdictTimeout = 90 * time.Second
	// After this silence of the witness, its side of the network counts as out of reach. That costs more than an
	// address that moves without need, so a busy machine gets more time.
	witnessTimeout = 3 * time.Second
)

// Member is an agent that sends heartbeats.
type Member struct {
	Name      string
	Addr      netip.Addr
	KnownDown bool // the API knows that it is down, so its silence does not count
	NoAgent   bool // the API knows no ready agent on its node
}

// Membership is which agents are alive, as one agent sees it.
type Membership struct {
	Peers []model.Peer // sorted by name, with the agent itself
	// WitnessReachable is false when the witness was not heard for 3 s. Everything on its side of the network is then out
	// of reach.
	WitnessReachable bool
	// SuspectsLocalFault says that a peer is silent, and most others are late too, or just were. The fault is then
	// probably this agent's own.
	SuspectsLocalFault bool
}

// Config is what a Heartbeat works with.
type Config struct {
	Self     Member
	Key      []byte // the same for all agents, and secret
	Netns    netns.NS
	Members  func() []Member  // all agents, with or without Self
	Witness  Member           // an agent that announces nothing; zero for none, and for the witness itself
	OnChange func(Membership) // called after every change, never twice at a time; nil for an agent that only sends
}

// Heartbeat sends and receives the heartbeats of one agent. Its methods are safe for concurrent use.
type Heartbeat struct {
	cfg            Config
	signer         *signer
	refusedPackets *prometheus.CounterVec

	mu             sync.Mutex
	now            func() time.Time
	detector       detector
	lastReported   Membership
	paused         bool
	session        uint64
	lastNumberSent uint64 // number of the last message
	replayGuards   map[string]*replayGuard

	localLinks linkDebouncer
	sentLinks  linkReport // zero unless all agents read links
	peerLinks  map[string]linkReport
}

// New makes a Heartbeat. It sends nothing before Run.
func New(cfg Config) *Heartbeat {
	return &Heartbeat{
		cfg:            cfg,
		session:        newSession(),
		signer:         newSigner(cfg.Key),
		replayGuards:   map[string]*replayGuard{},
		now:            time.Now,
		peerLinks:      map[string]linkReport{},
		lastNumberSent: linksBit | electionV2Bit,
		refusedPackets: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "minato_heartbeats_refused_total",
			Help: "Packets at the heartbeat port that were refused because of their format, source or signature, or as stale (a few after each start).",
		},
			[]string{"reason"}),
	}
}

func newSession() uint64 {
	var session [8]byte
	rand.Read(session[:]) // never fails
	return binary.BigEndian.Uint64(session[:])
}

// Describe and Collect make a Heartbeat a prometheus.Collector.
func (h *Heartbeat) Describe(out chan<- *prometheus.Desc) { h.refusedPackets.Describe(out) }

// Collect gives the number of refused messages.
func (h *Heartbeat) Collect(out chan<- prometheus.Metric) { h.refusedPackets.Collect(out) }

// SetPaused stops sending and listening, or starts both again. After a pause the agent counts as new, and the next beat
// reports the membership again.
func (h *Heartbeat) SetPaused(paused bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.paused && !paused {
		h.detector.resumeAfterPause(h.now())
		h.lastReported = Membership{}
	}
	h.paused = paused
}

// MayHaveFailedOver reports whether other nodes may have taken over this node's addresses. Unlike the Membership, it is
// true as soon as the process runs again after a stall.
func (h *Heartbeat) MayHaveFailedOver() bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	running := !h.detector.evaluatedAt.IsZero()
	return running && (h.detector.ownState != model.PeerHealthy || h.detector.hasStalled(h.now()))
}

// Run sends and receives heartbeats until ctx ends, and then returns nil. It fails only if it cannot open its port: a
// network that loses heartbeats is not an error, but what it has to detect. Two processes of a node may run one at the
// same time, so that the node is never silent while the second one replaces the first.
func (h *Heartbeat) Run(ctx context.Context) error {
	conn, err := h.openSocket(ctx, time.Now)
	if err != nil {
		return err
	}

	listening := make(chan struct{})
	go func() { // ended by Close, waited for below
		defer close(listening)
		h.receiveLoop(conn)
	}()

	tick := time.NewTicker(heartbeatInterval)
	defer tick.Stop()

	for ctx.Err() == nil {
		h.runRound(conn, conn)
		select {
		case <-ctx.Done():
		case <-tick.C:
		}
	}

	err = conn.Close()
	<-listening
	return err
}

// openSocket opens the port, and starts to hear by a clock.
func (h *Heartbeat) openSocket(ctx context.Context, now func() time.Time) (*net.UDPConn, error) {
	packets, err := h.cfg.Netns.ListenPacketShared(ctx, "udp", netip.AddrPortFrom(h.cfg.Self.Addr, Port).String())
	if err != nil {
		return nil, fmt.Errorf("open the heartbeat port: %w", err)
	}
	conn := packets.(*net.UDPConn)
	if err := enableICMPErrors(conn); err != nil {
		conn.Close()
		return nil, fmt.Errorf("prepare the heartbeat port: %w", err)
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	h.now, h.detector = now, newDetector(h.cfg.Self.Name, h.cfg.Witness.Name, now())
	return conn, nil
}

// packetSender sends from the heartbeat port.
type packetSender interface {
	WriteToUDPAddrPort([]byte, netip.AddrPort) (int, error)
}

// runRound judges what was heard, reports a change, and sends a message to every member.
func (h *Heartbeat) runRound(conn *net.UDPConn, out packetSender) {
	h.mu.Lock()
	if h.paused {
		h.mu.Unlock()
		return
	}

	to := h.cfg.Members()
	refused := readClosedPortErrors(conn)
	for _, m := range to {
		if slices.Contains(refused, m.Addr) {
			h.detector.recordPortClosed(m.Name, h.now())
		}
	}

	now := h.detector.evaluateMembership(h.now(), to)
	h.fillInterfaces(now.Peers)
	h.fillCapabilities(now.Peers, to)
	changed := !slices.Equal(now.Peers, h.lastReported.Peers) || now.WitnessReachable != h.lastReported.WitnessReachable ||
		now.SuspectsLocalFault != h.lastReported.SuspectsLocalFault
	h.lastReported = now
	h.mu.Unlock()
	if changed && h.cfg.OnChange != nil {
		h.cfg.OnChange(now)
	}
	if h.cfg.Witness.Name != "" {
		to = append(slices.Clip(to), h.cfg.Witness)
	}

	for _, m := range to {
		if m.Name != h.cfg.Self.Name && m.Addr.IsValid() {
			h.mu.Lock()
			last := *h.replayGuardFor(m.Name)
			h.mu.Unlock()
			h.sendHeartbeat(out, m.Addr, last.session, supportsLinks(last.number))
		}
	}
}

// sendHeartbeat sends a message to the agent whose session is echo. An agent out of reach hears nothing, so errors do not
// matter.
func (h *Heartbeat) sendHeartbeat(conn packetSender, to netip.Addr, echo uint64, links bool) {
	h.mu.Lock()
	h.lastNumberSent++
	m := message{state: h.detector.ownState, session: h.session, echo: echo, number: h.lastNumberSent, name: h.cfg.Self.Name}
	if links {
		m.links = h.sentLinks.encoded
	}
	h.mu.Unlock()
	packet := m.marshalSigned(h.signer)
	at := netip.AddrPortFrom(to, Port)
	if _, err := conn.WriteToUDPAddrPort(packet, at); err != nil { // maybe about an earlier packet to another agent
		_, _ = conn.WriteToUDPAddrPort(packet, at)
	}
}

// replayGuardFor is the replayGuard of a member. The mutex is held.
func (h *Heartbeat) replayGuardFor(name string) *replayGuard {
	if h.replayGuards[name] == nil {
		h.replayGuards[name] = &replayGuard{}
	}
	return h.replayGuards[name]
}

func (h *Heartbeat) receiveLoop(conn *net.UDPConn) {
	buf := make([]byte, maxMessageLen+1)
	for {
		n, from, err := conn.ReadFromUDPAddrPort(buf)
		if errors.Is(err, net.ErrClosed) {
			return
		}
		if err != nil {
			continue // an ICMP error about something that was sent
		}
		if reason := h.handlePacket(conn, buf[:n], from); reason != "" {
			h.refusedPackets.WithLabelValues(reason).Inc()
		}
	}
}

// handlePacket handles a packet. It returns the reason if it refuses the packet.
func (h *Heartbeat) handlePacket(conn packetSender, packet []byte, from netip.AddrPort) (refused string) {
	m, ok := parseMessage(packet)
	switch {
	case !ok:
		return "format"
	case from.Port() != Port || !h.isMember(m.name, from.Addr().Unmap()):
		return "source"
	case !h.signer.verify(packet):
		return "signature"
	}

	h.mu.Lock()
	paused := h.paused
	known := m.echo == h.session
	heard := !paused && known && h.replayGuardFor(m.name).accept(m)
	if heard {
		h.detector.recordHeartbeat(m.name, m.state, h.now())
		h.peerLinks[m.name] = h.peerLinks[m.name].withEncoded(m.links)
	}

	h.mu.Unlock()
	if paused || heard {
		return ""
	}
	if !known {
		h.sendHeartbeat(conn, from.Addr().Unmap(), m.session, supportsLinks(m.number))
	}
	return "stale"
}

func (h *Heartbeat) isMember(name string, addr netip.Addr) bool {
	is := func(m Member) bool { return m.Name == name && m.Addr == addr }
	return name != h.cfg.Self.Name && (is(h.cfg.Witness) || slices.ContainsFunc(h.cfg.Members(), is))
}
