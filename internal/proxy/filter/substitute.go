package filter

import (
	"net/http"
	"slices"
	"strings"

	"minato/internal/model"
	"minato/internal/proxy/message"
)

var defaultSubFilterTypes = []string{"text/html"}

// substituteBody replaces texts in the response of a backend, as nginx's sub_filter does. A compressed one has none.
func substituteBody(x *exchange) {
	if x.policy.Snippet == nil || x.policy.Snippet.SubFilter == nil {
		return
	}

	sub := x.policy.Snippet.SubFilter
	res := &x.response
	wanted := model.CompressionOptions{Types: sub.Types, MinLength: 1}
	if len(sub.Types) == 0 {
		wanted.Types = defaultSubFilterTypes
	}
	if res.Body.Stream == nil || res.Tunnel != nil || res.Header.Get("Content-Encoding") != "" || isGRPC(res.Header) ||
		!matchesTypeAndLength(&wanted, res) {
		return
	}

	pairs := x.expandSubstitutions(sub.Pairs)
	if len(pairs) == 0 {
		return
	}

	res.Body.Length = message.UnknownLength
	if x.in.Method != http.MethodHead {
		res.Body.Stream = newSubFilterStream(res.Body.Stream, pairs, sub.Once == nil || *sub.Once)
	}

	if sub.LastModified != nil && *sub.LastModified {
		weakenETag(&res.Header)
	} else {
		res.Header.Del("ETag")
		res.Header.Del("Last-Modified")
	}
}

// substitution is a model.SubFilterPair for one response.
type substitution struct{ from, to string }

func (x *exchange) expandSubstitutions(all []model.SubFilterPair) (pairs []substitution) {
	var texts model.Expander // of its own, because the response is of use without these pairs
	for _, p := range all {
		from := texts.Expand(p.From, x.variableFunc)
		to := texts.Expand(p.To, x.variableFunc)
		if from != "" && len(from) <= model.MaxSubFilterLength && !texts.LimitExceeded() {
			pairs = append(pairs, substitution{from, to})
		}
	}
	return pairs
}

// subFilterStream is a stream with other texts. It holds back only what may be the beginning of one.
type subFilterStream struct {
	message.Stream
	pairs       []substitution // that are still searched; of two at the same place, the first one counts
	once        bool
	isFirstByte [256]bool // the first bytes of the pairs, in lower case

	buffer  [16 * model.MaxSubFilterLength]byte
	pending []byte // of the buffer, and not searched yet
	output  string // for the reader; it may point into the buffer
	readErr error  // follows the bytes in the buffer
}

func newSubFilterStream(stream message.Stream, pairs []substitution, once bool) *subFilterStream {
	s := &subFilterStream{Stream: stream, pairs: pairs, once: once}
	for _, p := range pairs {
		s.isFirstByte[lowerByte(p.from[0])] = true
	}
	return s
}

func (s *subFilterStream) Ready() bool { return s.fillOutput() || s.readErr != nil || s.Stream.Ready() }

// Read asks the backend at most once, so that a writer can send what it has before the next wait.
func (s *subFilterStream) Read(p []byte) (n int, err error) {
	if !s.fillOutput() && s.readErr == nil {
		held := copy(s.buffer[:], s.pending)
		got, end := s.Stream.Read(s.buffer[held:])
		s.pending = s.buffer[:held+got]
		s.readErr = end
	}

	for s.fillOutput() {
		if n == len(p) {
			return n, nil
		}
		copied := copy(p[n:], s.output)
		n = n + copied
		s.output = s.output[copied:]
	}
	return n, s.readErr
}

// fillOutput reports whether there is something for the reader, without more bytes from the backend.
func (s *subFilterStream) fillOutput() bool {
	for s.output == "" {
		at, pair := s.findMatch()
		switch {
		case at > 0:
			s.output = message.UnsafeString(s.pending[:at])
			s.pending = s.pending[at:]
		case pair < 0:
			return false
		default:
			s.output = s.pairs[pair].to
			s.pending = s.pending[len(s.pairs[pair].from):]
			if s.once {
				s.pairs = slices.Delete(s.pairs, pair, pair+1)
			}
		}
	}
	return true
}

// findMatch returns how many bytes stay as they are, and the pair that follows them; -1 if only more bytes can tell.
func (s *subFilterStream) findMatch() (at, pair int) {
	for at, c := range s.pending {
		if !s.isFirstByte[lowerByte(c)] {
			continue
		}

		for pair, p := range s.pairs {
			same := 0
			rest := s.pending[at:]
			for same < min(len(rest), len(p.from)) && lowerByte(rest[same]) == lowerByte(p.from[same]) {
				same++
			}
			if same == len(p.from) {
				return at, pair
			}
			if same == len(rest) && s.readErr == nil {
				return at, -1
			}
		}
	}
	return len(s.pending), -1
}

// lowerByte knows only the letters of ASCII, as nginx does.
func lowerByte(c byte) byte {
	if 'A' <= c && c <= 'Z' {
		return c + 'a' - 'A'
	}
	return c
}

// weakenETag says that the bytes of a response are others than those of the backend.
func weakenETag(h *message.Header) {
	if tag := h.Get("ETag"); strings.HasPrefix(tag, `"`) {
		h.Set("ETag", "W/"+tag)
	} else if !strings.HasPrefix(tag, "W/") {
		h.Del("ETag")
	}
}
