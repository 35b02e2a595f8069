package heartbeat

import (
	"crypto/hmac"
	"crypto/sha256"
	"encoding/binary"
	"hash"
	"strings"
	"sync"

	"minato/internal/liveness/observer"
	"minato/internal/model"
)

// message is one heartbeat. The package documentation describes the wire format.
type message struct {
	state             model.PeerState
	senderSessionID   uint64 // a random ID that changes whenever the sender restarts
	receiverSessionID uint64 // 0 if the sender does not know it yet
	sequenceNumber    uint64 // increases with every message; its top bits are the capability bits
	senderName        string
	encodedLinks      string           // an encoded linkReport
	observer          observer.Message // zero unless the version is versionForObservers
}

func (m message) isForObservers() bool { return m.observer.Kind != 0 }

const (
	magic               = "mnto"
	version             = 2
	versionWithLinks    = 3 // the version of a message that contains a link report
	versionForObservers = 4 // the version of a message of package observer

	heardFlag    = 1 << 0
	listedFlag   = 1 << 1
	replacedFlag = 1 << 2
	dsrFlag      = 1 << 3
	voteLen      = 8 + 1

	versionOffset = len(magic)
	stateOffset   = versionOffset + 1
	headerLen     = len(magic) + 2 + 3*8
	maxNameLen    = 253 // the longest valid Node name
	maxMessageLen = headerLen + maxNameLen + 3 + maxLinkReportLen + sha256.Size
)

// The top bits of the sequence number advertise the sender's capabilities; see the package documentation.
const (
	linkReportsBit  = 1 << 63
	dsrBit          = 1 << 62
	electionV2Bit   = 1 << 61
	seenAllPeersBit = 1 << 60
	interfacesBit   = 1 << 59
	rosterBit       = 1 << 58
)

// marshalSigned encodes the message and appends its signature.
func (m message) marshalSigned(s *signer) []byte {
	b := make([]byte, 0, headerLen+len(m.senderName)+1+len(m.encodedLinks)+sha256.Size)
	b = append(b, magic...)
	b = append(b, version, byte(m.state))
	b = binary.BigEndian.AppendUint64(b, m.senderSessionID)
	b = binary.BigEndian.AppendUint64(b, m.receiverSessionID)
	b = binary.BigEndian.AppendUint64(b, m.sequenceNumber)
	b = append(b, m.senderName...)

	// A link report follows the name after a zero byte, and needs the newer version.
	if m.encodedLinks != "" {
		b[versionOffset] = versionWithLinks
		b = append(b, 0)
		b = append(b, m.encodedLinks...)
	}
	if m.isForObservers() {
		b[versionOffset] = versionForObservers
		b = append(b, 0)
		b = appendObserverMessage(b, m.observer)
	}
	return append(b, s.sign(b)...)
}

func appendObserverMessage(b []byte, m observer.Message) []byte {
	var flags byte
	if m.Heard {
		flags |= heardFlag
	}
	if m.Listed {
		flags |= listedFlag
	}
	if m.Replaced {
		flags |= replacedFlag
	}
	if m.Profile.SupportsDSR {
		flags |= dsrFlag
	}

	b = append(b, byte(m.Kind), flags)
	b = append(b, m.Profile.Interfaces...)
	for _, vote := range m.Votes {
		b = binary.BigEndian.AppendUint64(b, uint64(vote.Node))
		b = append(b, byte(vote.Finding))
	}
	return b
}

func parseObserverMessage(b []byte) (m observer.Message, ok bool) {
	if len(b) < 2 {
		return m, false
	}

	m = observer.Message{
		Kind:     observer.Kind(b[0]),
		Heard:    b[1]&heardFlag != 0,
		Listed:   b[1]&listedFlag != 0,
		Replaced: b[1]&replacedFlag != 0,
	}
	if m.Kind == observer.Hello {
		m.Profile = observer.Profile{SupportsDSR: b[1]&dsrFlag != 0, Interfaces: string(b[2:])}
		return m, true
	}

	for b = b[2:]; len(b) >= voteLen; b = b[voteLen:] {
		node := observer.ID(binary.BigEndian.Uint64(b))
		m.Votes = append(m.Votes, observer.Vote{Node: node, Finding: observer.Finding(b[voteLen-1])})
	}

	isKnownKind := m.Kind >= observer.Ping && m.Kind <= observer.Goodbye
	return m, isKnownKind && len(b) == 0 && len(m.Votes) <= observer.MaxSubjects
}

// parseMessage decodes a message without verifying its signature. It returns false if the packet is malformed.
func parseMessage(b []byte) (msg message, ok bool) {
	if len(b) <= headerLen+sha256.Size || len(b) > maxMessageLen || string(b[:len(magic)]) != magic {
		return message{}, false
	}

	numbers := b[stateOffset+1:]
	msg = message{
		state:             model.PeerState(b[stateOffset]),
		senderSessionID:   binary.BigEndian.Uint64(numbers),
		receiverSessionID: binary.BigEndian.Uint64(numbers[8:]),
		sequenceNumber:    binary.BigEndian.Uint64(numbers[16:]),
		senderName:        string(b[headerLen : len(b)-sha256.Size]),
	}

	// Accept only the known versions. In versionWithLinks, a zero byte and a link report follow the name.
	switch b[versionOffset] {
	case version:
		ok = true
	case versionWithLinks:
		msg.senderName, msg.encodedLinks, ok = strings.Cut(msg.senderName, "\x00")
	case versionForObservers:
		name, body, _ := strings.Cut(msg.senderName, "\x00")
		msg.senderName = name
		msg.observer, ok = parseObserverMessage([]byte(body))
	}
	// An agent never reports itself as dead or stopped, so reject those states, which sort after PeerPartitioned.
	return msg, ok && len(msg.senderName) <= maxNameLen && msg.state <= model.PeerPartitioned
}

// signer signs and verifies messages with the key that all agents share. It is safe for concurrent use. It reuses one
// HMAC, because creating one per message would take four times as long and produce megabytes of garbage per minute.
type signer struct {
	mu  sync.Mutex
	mac hash.Hash
}

func newSigner(key []byte) *signer { return &signer{mac: hmac.New(sha256.New, key)} }

// sign returns the HMAC of data.
func (s *signer) sign(data []byte) []byte {
	s.mu.Lock()
	defer s.mu.Unlock()

	s.mac.Reset()
	s.mac.Write(data)
	return s.mac.Sum(nil)
}

// verify reports whether a packet ends with a valid signature. The packet must be at least as long as a signature.
func (s *signer) verify(packet []byte) bool {
	end := len(packet) - sha256.Size
	return hmac.Equal(packet[end:], s.sign(packet[:end]))
}

// replayGuard protects against replay attacks by tracking the session and the last message number of one peer.
type replayGuard struct {
	sessionID     uint64          // the peer's current session; 0 before its first message
	lastSequence  uint64          // the number of the peer's last accepted message
	endedSessions map[uint64]bool // the peer's earlier sessions
}

// accept reports whether a message is new and not a replay, and records it if so. The caller must have checked the
// message's receiverSessionID.
func (g *replayGuard) accept(msg message) bool {
	if msg.senderSessionID == g.sessionID {
		if msg.sequenceNumber <= g.lastSequence {
			return false
		}
		g.lastSequence = msg.sequenceNumber
		return true
	}
	if g.endedSessions[msg.senderSessionID] {
		return false
	}

	// The peer has started a new session.
	if g.endedSessions == nil {
		g.endedSessions = map[uint64]bool{}
	}
	g.endedSessions[g.sessionID] = true
	g.sessionID = msg.senderSessionID
	g.lastSequence = msg.sequenceNumber
	return true
}
