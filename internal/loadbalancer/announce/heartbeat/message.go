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
	magic       = "mnto"
	version     = 2
	withLinks   = 3 // the version of a message that has links
	header      = len(magic) + 2 + 3*8
	maxName     = 253 // of a Node
	maxMessage  = header + maxName + 1 + maxLinks + sha256.Size
	firstNumber = 1 << 63 // agents that know only version 2 count from 0
	spreadsBit  = 1 << 62 // of the number; see model.Peer.Spreads
	electionBit = 1 << 61 // of the number; see model.Peer.ElectionV2
	heardAllBit = 1 << 60 // of the number; see model.Peer.HeardAll
)

// readsLinks reports whether the sender of the message with a number understands version 3.
func readsLinks(number uint64) bool { return number >= firstNumber }

// seal encodes a message and signs it.
func (m message) seal(s *signer) []byte {
	b := make([]byte, 0, header+len(m.name)+1+len(m.links)+sha256.Size)
	b = append(b, magic...)
	b = append(b, version, byte(m.state))
	b = binary.BigEndian.AppendUint64(b, m.session)
	b = binary.BigEndian.AppendUint64(b, m.echo)
	b = binary.BigEndian.AppendUint64(b, m.number)
	b = append(b, m.name...)
	if m.links != "" {
		b[len(magic)] = withLinks
		b = append(append(b, 0), m.links...)
	}
	return append(b, s.signature(b)...)
}

// parse reads a message without checking its signature; ok is false for other packets.
func parse(b []byte) (m message, ok bool) {
	if len(b) <= header+sha256.Size || len(b) > maxMessage || string(b[:len(magic)]) != magic {
		return message{}, false
	}

	numbers := b[len(magic)+2:]
	m = message{
		state:   model.PeerState(b[len(magic)+1]),
		session: binary.BigEndian.Uint64(numbers),
		echo:    binary.BigEndian.Uint64(numbers[8:]),
		number:  binary.BigEndian.Uint64(numbers[16:]),
		name:    string(b[header : len(b)-sha256.Size]),
	}

	ok = b[len(magic)] == version
	if b[len(magic)] == withLinks {
		m.name, m.links, ok = strings.Cut(m.name, "\x00")
	}
	return m, ok && len(m.name) <= maxName && m.state <= model.PeerPartitioned
}

// signer signs messages with the key that all agents share. It is safe for concurrent use. A new HMAC for each message
// would take four times as long, and leave several megabytes of garbage a minute.
type signer struct {
	mu  sync.Mutex
	mac hash.Hash
}

func newSigner(key []byte) *signer { return &signer{mac: hmac.New(sha256.New, key)} }

func (s *signer) signature(b []byte) []byte {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.mac.Reset()
	s.mac.Write(b)
	return s.mac.Sum(nil)
}

// signed reports whether a message has the right signature.
func (s *signer) signed(b []byte) bool {
	end := len(b) - sha256.Size
	return hmac.Equal(b[end:], s.signature(b[:end]))
}

// replayGuard tells new messages of a peer from recorded ones that somebody sends again.
type replayGuard struct {
	session uint64 // of the peer; 0 before its first message
	number  uint64 // of its last message
	ended   map[uint64]bool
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

	if g.ended[m.session] {
		return false
	}
	if g.ended == nil {
		g.ended = map[uint64]bool{}
	}

	g.ended[g.session] = true
	g.session, g.number = m.session, m.number
	return true
}
