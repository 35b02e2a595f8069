package heartbeat

import (
	"crypto/hmac"
	"crypto/sha256"
	"encoding/binary"
	"hash"
	"strings"
	"sync"

	"minato/internal/model"
)

// message is one heartbeat. The package documentation has its bytes.
type message struct {
	state   model.PeerState
	session uint64 // of the sender
	echo    uint64 // session of the receiver, as the sender knows it; 0: unknown
	number  uint64
	name    string
	links   string // see linkReport
}

const (
	magic            = "mnto"
	version          = 2
	versionWithLinks = 3 // the version of a message that has links
	headerLen        = len(magic) + 2 + 3*8
	maxNameLen       = 253 // of a Node
	maxMessageLen    = headerLen + maxNameLen + 1 + maxLinksLen + sha256.Size
	linksBit         = 1 << 63 // agents that know only version 2 count from 0
	dsrBit           = 1 << 62 // of the number; see model.Peer.Spreads
	electionV2Bit    = 1 << 61 // of the number; see model.Peer.ElectionV2
	seenAllPeersBit  = 1 << 60 // of the number; see model.Peer.HeardAll
)

// supportsLinks reports whether the sender of the message with a number understands version 3.
func supportsLinks(number uint64) bool { return number >= linksBit }

// marshalSigned encodes a message and signs it.
func (m message) marshalSigned(s *signer) []byte {
	b := make([]byte, 0, headerLen+len(m.name)+1+len(m.links)+sha256.Size)
	b = append(b, magic...)
	b = append(b, version, byte(m.state))
	b = binary.BigEndian.AppendUint64(b, m.session)
	b = binary.BigEndian.AppendUint64(b, m.echo)
	b = binary.BigEndian.AppendUint64(b, m.number)
	b = append(b, m.name...)
	if m.links != "" {
		b[len(magic)] = versionWithLinks
		b = append(append(b, 0), m.links...)
	}
	return append(b, s.sign(b)...)
}

// parseMessage reads a message without checking its signature; ok is false for other packets.
func parseMessage(b []byte) (m message, ok bool) {
	if len(b) <= headerLen+sha256.Size || len(b) > maxMessageLen || string(b[:len(magic)]) != magic {
		return message{}, false
	}

	numbers := b[len(magic)+2:]
	m = message{
		state:   model.PeerState(b[len(magic)+1]),
		session: binary.BigEndian.Uint64(numbers),
		echo:    binary.BigEndian.Uint64(numbers[8:]),
		number:  binary.BigEndian.Uint64(numbers[16:]),
		name:    string(b[headerLen : len(b)-sha256.Size]),
	}

	ok = b[len(magic)] == version
	if b[len(magic)] == versionWithLinks {
		m.name, m.links, ok = strings.Cut(m.name, "\x00")
	}
	return m, ok && len(m.name) <= maxNameLen && m.state <= model.PeerPartitioned
}

// signer signs messages with the key that all agents share. It is safe for concurrent use. A new HMAC for each message
// would take four times as long, and leave several megabytes of garbage a minute.
type signer struct {
	mu  sync.Mutex
	mac hash.Hash
}

func newSigner(key []byte) *signer { return &signer{mac: hmac.New(sha256.New, key)} }

func (s *signer) sign(b []byte) []byte {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.mac.Reset()
	s.mac.Write(b)
	return s.mac.Sum(nil)
}

// verify reports whether a message has the right signature.
func (s *signer) verify(b []byte) bool {
	end := len(b) - sha256.Size
	return hmac.Equal(b[end:], s.sign(b[:end]))
}

// replayGuard tells new messages of a peer from recorded ones that somebody sends again.
type replayGuard struct {
	session       uint64 // of the peer; 0 before its first message
	number        uint64 // of its last message
	endedSessions map[uint64]bool
}

// accept reports whether a message is new. It must echo the receiver's own session.
func (g *replayGuard) accept(m message) bool {
	if m.session == g.session {
		if m.number <= g.number {
			return false
		}
		g.number = m.number
		return true
	}

	if g.endedSessions[m.session] {
		return false
	}
	if g.endedSessions == nil {
		g.endedSessions = map[uint64]bool{}
	}

	g.endedSessions[g.session] = true
	g.session, g.number = m.session, m.number
	return true
}
