package filter

import (
	"net/http"
	"slices"
	"strings"

	"minato/internal/model"
	"minato/internal/proxy/message"
)

var onlyHTML = []string{"text/html"}

// substituteBody replaces texts in the response of a backend, as nginx's sub_filter does. A compressed one has none.
func substituteBody(x *exchange) {
	if x.policy.Snippet == nil || x.policy.Snippet.SubFilter == nil {
		return
	}

	sub := x.policy.Snippet.SubFilter
	res := &x.response
	wanted := model.CompressionOptions{Types: sub.Types, MinLength: 1}
	if len(sub.Types) == 0 {
		wanted.Types = onlyHTML
	}
	if res.Body.Stream == nil || res.Tunnel != nil || res.Header.Get("Content-Encoding") != "" || isGRPC(res.Header) ||
		!covers(&wanted, res) {
		return
	}

	pairs := x.expandPairs(sub.Pairs)
	if len(pairs) == 0 {
		return
	}

	res.Body.Length = message.UnknownLength
	if x.in.Method != http.MethodHead {
		res.Body.Stream = newSubstituted(res.Body.Stream, pairs, sub.Once == nil || *sub.Once)
	}

	if sub.LastModified != nil && *sub.LastModified {
		weakenETag(&res.Header)
	} else {
		res.Header.Del("ETag")
		res.Header.Del("Last-Modified")
	}
}

// textPair is a model.SubFilterPair for one response.
type textPair struct{ from, to string }

func (x *exchange) expandPairs(all []model.SubFilterPair) (pairs []textPair) {
	var texts model.Expander // of its own, because the response is of use without these pairs
	for _, p := range all {
		from := texts.Expand(p.From, x.variable)
		to := texts.Expand(p.To, x.variable)
		if from != "" && len(from) <= model.MaxSubFilterLength && !texts.LimitExceeded() {
			pairs = append(pairs, textPair{from, to})
		}
	}
	return pairs
}

// substituted is a stream with other texts. It holds back only what may be the beginning of one.
type substituted struct {
	message.Stream
	pairs  []textPair // that are still searched; of two at the same place, the first one counts
	once   bool
	begins [256]bool // the first bytes of the pairs, in lower case

	buffer [16 * model.MaxSubFilterLength]byte
	in     []byte // of the buffer, and not searched yet
	out    string // for the reader; it may point into the buffer
	end    error  // follows the bytes in the buffer
}

func newSubstituted(plain message.Stream, pairs []textPair, once bool) *substituted {
	s := &substituted{Stream: plain, pairs: pairs, once: once}
	for _, p := range pairs {
		s.begins[lowerByte(p.from[0])] = true
	}
	return s
}

func (s *substituted) Ready() bool { return s.advance() || s.end != nil || s.Stream.Ready() }

// Read asks the backend at most once, so that a writer can send what it has before the next wait.
func (s *substituted) Read(p []byte) (n int, err error) {
	if !s.advance() && s.end == nil {
		held := copy(s.buffer[:], s.in)
		got, end := s.Stream.Read(s.buffer[held:])
		s.in = s.buffer[:held+got]
		s.end = end
	}

	for s.advance() {
		if n == len(p) {
			return n, nil
		}
		copied := copy(p[n:], s.out)
		n = n + copied
		s.out = s.out[copied:]
	}
	return n, s.end
}

// advance reports whether there is something for the reader, without more bytes from the backend.
func (s *substituted) advance() bool {
	for s.out == "" {
		at, pair := s.search()
		switch {
		case at > 0:
			s.out = message.UnsafeString(s.in[:at])
			s.in = s.in[at:]
		case pair < 0:
			return false
		default:
			s.out = s.pairs[pair].to
			s.in = s.in[len(s.pairs[pair].from):]
			if s.once {
				s.pairs = slices.Delete(s.pairs, pair, pair+1)
			}
		}
	}
	return true
}

// search returns how many bytes stay as they are, and the pair that follows them; -1 if only more bytes can tell.
func (s *substituted) search() (at, pair int) {
	for at, c := range s.in {
		if !s.begins[lowerByte(c)] {
			continue
		}

		for pair, p := range s.pairs {
			same := 0
			rest := s.in[at:]
			for same < min(len(rest), len(p.from)) && lowerByte(rest[same]) == lowerByte(p.from[same]) {
				same++
			}
			if same == len(p.from) {
				return at, pair
			}
			if same == len(rest) && s.end == nil {
				return at, -1
			}
		}
	}
	return len(s.in), -1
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
