package filter

import (
	"net/http"
	"slices"
	"strings"

	"minato/internal/model"
	"minato/internal/proxy/message"
)

var defaultSubFilterTypes = []string{"text/html"}

// substituteBody replaces strings in a backend's response body, like nginx's sub_filter. It skips compressed responses.
func substituteBody(x *exchange) {
	if x.policy.Snippet == nil || x.policy.Snippet.SubFilter == nil {
		return
	}

	res := &x.response
	if res.Body.Stream == nil || res.Tunnel != nil || res.Header.Get("Content-Encoding") != "" || isGRPC(res.Header) {
		return
	}

	// Check the content type and length with the same function as for compression.
	subFilter := x.policy.Snippet.SubFilter
	conditions := model.CompressionOptions{Types: subFilter.Types, MinLength: 1}
	if len(subFilter.Types) == 0 {
		conditions.Types = defaultSubFilterTypes
	}
	if !matchesTypeAndLength(&conditions, res) {
		return
	}

	pairs := x.expandSubstitutions(subFilter.Pairs)
	if len(pairs) == 0 {
		return
	}

	res.Body.Length = message.UnknownLength
	if x.in.Method != http.MethodHead {
		once := subFilter.Once == nil || *subFilter.Once
		res.Body.Stream = newSubFilterStream(res.Body.Stream, pairs, once)
	}

	// The body changes, so its validators no longer hold. sub_filter_last_modified keeps them, with a weak ETag.
	if subFilter.LastModified != nil && *subFilter.LastModified {
		weakenETag(&res.Header)
	} else {
		res.Header.Del("ETag")
		res.Header.Del("Last-Modified")
	}
}

// substitution is a model.SubFilterPair with its variables expanded.
type substitution struct{ from, to string }

// expandSubstitutions expands the variables in the sub_filter pairs, and skips pairs that turn out empty or too long.
func (x *exchange) expandSubstitutions(templates []model.SubFilterPair) []substitution {
	// Use a separate Expander, so that exceeding its limit skips pairs and does not fail the whole response.
	var expander model.Expander
	var pairs []substitution
	for _, template := range templates {
		from := expander.Expand(template.From, x.variableFunc)
		to := expander.Expand(template.To, x.variableFunc)
		if from != "" && len(from) <= model.MaxSubFilterLength && !expander.LimitExceeded() {
			pairs = append(pairs, substitution{from: from, to: to})
		}
	}
	return pairs
}

// subFilterStream replaces strings in a stream, ignoring ASCII case. It holds back only bytes that may be the start of
// a match.
type subFilterStream struct {
	message.Stream
	pairs         []substitution // if two match at the same position, the first wins
	replaceOnce   bool           // replace only the first match of each pair
	canStartMatch [256]bool      // indexed by lower-case byte; true if a search string starts with it

	buffer     [16 * model.MaxSubFilterLength]byte
	unsearched []byte // the part of buffer that has not been searched yet
	output     string // ready to be read; may point into buffer
	readErr    error  // returned after the buffered bytes
}

func newSubFilterStream(stream message.Stream, pairs []substitution, once bool) *subFilterStream {
	s := &subFilterStream{Stream: stream, pairs: pairs, replaceOnce: once}
	for _, pair := range pairs {
		s.canStartMatch[lowerByte(pair.from[0])] = true
	}
	return s
}

func (s *subFilterStream) Ready() bool { return s.fillOutput() || s.readErr != nil || s.Stream.Ready() }

// Read reads from the backend at most once per call, so that the caller can flush its data before blocking again.
func (s *subFilterStream) Read(p []byte) (int, error) {
	// Read more input if needed. Keep the bytes of a partial match in front of it.
	if !s.fillOutput() && s.readErr == nil {
		kept := copy(s.buffer[:], s.unsearched)
		read, err := s.Stream.Read(s.buffer[kept:])
		s.unsearched = s.buffer[:kept+read]
		s.readErr = err
	}

	var n int
	for s.fillOutput() {
		if n == len(p) {
			return n, nil
		}
		copied := copy(p[n:], s.output)
		n += copied
		s.output = s.output[copied:]
	}
	return n, s.readErr
}

// fillOutput searches and replaces until s.output is not empty. It returns false if that needs more input.
func (s *subFilterStream) fillOutput() bool {
	for s.output == "" {
		offset, pairIndex := s.findMatch()
		switch {
		case offset > 0: // pass through the bytes before the match
			s.output = message.UnsafeString(s.unsearched[:offset])
			s.unsearched = s.unsearched[offset:]
		case pairIndex < 0: // no input is left, or only the start of a possible match
			return false
		default: // a match is at the start, so emit its replacement
			s.output = s.pairs[pairIndex].to
			s.unsearched = s.unsearched[len(s.pairs[pairIndex].from):]
			if s.replaceOnce {
				s.pairs = slices.Delete(s.pairs, pairIndex, pairIndex+1)
			}
		}
	}
	return true
}

// findMatch returns the offset of the first match in s.unsearched, and its index in s.pairs. Without a complete match,
// the index is -1, and the offset is the number of bytes that can be passed through unchanged.
func (s *subFilterStream) findMatch() (offset, pairIndex int) {
	for offset, c := range s.unsearched {
		if !s.canStartMatch[lowerByte(c)] {
			continue
		}

		remaining := s.unsearched[offset:]
		for i, pair := range s.pairs {
			matched := commonPrefixLen(remaining, pair.from)
			if matched == len(pair.from) {
				return offset, i
			}
			if matched == len(remaining) && s.readErr == nil {
				return offset, -1 // the next read may complete this match
			}
		}
	}
	return len(s.unsearched), -1
}

// commonPrefixLen returns the number of leading bytes in which a and b are equal, ignoring ASCII case.
func commonPrefixLen(a []byte, b string) int {
	var n int
	for n < min(len(a), len(b)) && lowerByte(a[n]) == lowerByte(b[n]) {
		n++
	}
	return n
}

// lowerByte converts an ASCII letter to lower case. Like nginx, it leaves all other bytes unchanged.
func lowerByte(c byte) byte {
	if 'A' <= c && c <= 'Z' {
		return c + 'a' - 'A'
	}
	return c
}

// weakenETag marks the ETag as weak after the proxy has changed the response body. It deletes a malformed ETag.
func weakenETag(h *message.Header) {
	etag := h.Get("ETag")
	if strings.HasPrefix(etag, `"`) {
		h.Set("ETag", "W/"+etag)
	} else if !strings.HasPrefix(etag, "W/") {
		h.Del("ETag")
	}
}
