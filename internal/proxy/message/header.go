package message

import (
	"iter"
	"net/http"
	"slices"
	"strconv"
	"strings"
)

// Field is one header line. Name keeps the sender's capitalization.
type Field struct{ Name, Value string }

// Is reports whether the field has the given name, ignoring case.
func (f Field) Is(name string) bool {
	return len(f.Name) == len(name) && (f.Name == name || strings.EqualFold(f.Name, name))
}

// Header holds the header fields of a message in their original order.
type Header []Field

// Lookup returns the value of the first field with this name, and whether there is one.
func (h Header) Lookup(name string) (string, bool) {
	for _, f := range h {
		if f.Is(name) {
			return f.Value, true
		}
	}
	return "", false
}

// Get returns the value of the first field with this name; empty if there is none.
func (h Header) Get(name string) string {
	value, _ := h.Lookup(name)
	return value
}

// Values returns the values of all fields with this name.
func (h Header) Values(name string) iter.Seq[string] {
	return func(yield func(string) bool) {
		for _, f := range h {
			if f.Is(name) && !yield(f.Value) {
				return
			}
		}
	}
}

// Join returns the values of all fields with this name as one list.
func (h Header) Join(name string) string { return h.JoinWith(name, ", ") }

// JoinWith is like Join, but uses the given separator.
func (h Header) JoinWith(name, separator string) string {
	only := ""
	n := 0
	for value := range h.Values(name) {
		only = value
		n++
	}
	if n < 2 {
		return only
	}
	return strings.Join(slices.Collect(h.Values(name)), separator)
}

// HasToken reports whether the comma-separated list in the named header contains token, ignoring case. For example,
// "Connection: keep-alive, Upgrade" has the token "upgrade".
func (h Header) HasToken(name, token string) bool {
	for value := range h.Values(name) {
		for part := range strings.SplitSeq(value, ",") {
			if (Field{Name: strings.Trim(part, " \t")}).Is(token) {
				return true
			}
		}
	}
	return false
}

// Add appends a field.
func (h *Header) Add(name, value string) { *h = append(*h, Field{name, value}) }

// Set replaces all fields with this name by one.
func (h *Header) Set(name, value string) {
	h.Del(name)
	h.Add(name, value)
}

// Del removes all fields with this name.
func (h *Header) Del(name string) {
	*h = slices.DeleteFunc(*h, func(f Field) bool { return f.Is(name) })
}

// Clone returns a copy that stays valid after the message has ended.
func (h Header) Clone() Header {
	clone := make(Header, len(h))
	for i, f := range h {
		clone[i] = Field{strings.Clone(f.Name), strings.Clone(f.Value)}
	}
	return clone
}

// Size returns the header's encoded size in HTTP/1.1, including the empty line that ends it.
func (h Header) Size() (n int) {
	for _, f := range h {
		n += len(f.Name) + len(f.Value) + len(": \r\n")
	}
	return n + len("\r\n")
}

// Reset returns an empty header that reuses the memory of h, or nil if h has grown unusually large.
func (h Header) Reset() Header {
	if cap(h) > 128 {
		return nil
	}
	clear(h)
	return h[:0]
}

// BasicAuth returns the user and password from the Authorization header.
func (h Header) BasicAuth() (user, password string, ok bool) {
	return h.requestWithField("Authorization").BasicAuth()
}

// Cookie returns the value of the first cookie with this name; empty if there is none.
func (h Header) Cookie(name string) string {
	if cookies := h.requestWithField("Cookie").CookiesNamed(name); len(cookies) > 0 {
		return cookies[0].Value
	}
	return ""
}

// requestWithField returns an http.Request that holds only the named header, so that net/http can parse it.
func (h Header) requestWithField(name string) *http.Request {
	return &http.Request{Header: http.Header{name: slices.Collect(h.Values(name))}}
}

// Upgrade returns the protocols that an HTTP/1.1 message asks to upgrade to, or "" if there are none.
func (h Header) Upgrade() string {
	if protocols := h.Get("Upgrade"); protocols != "" && h.HasToken("Connection", "upgrade") {
		return protocols
	}
	return ""
}

// DelHopByHop removes the hop-by-hop headers (RFC 9110, section 7.6.1) and the framing headers.
func (h *Header) DelHopByHop() {
	// The Connection header can name further hop-by-hop headers. A map avoids quadratic time if it names many.
	var listedInConnection map[string]bool
	for value := range h.Values("Connection") {
		for name := range strings.SplitSeq(value, ",") {
			name = strings.Trim(name, " \t")
			if hopByHopHeaders.Has(name) || strings.EqualFold(name, "close") {
				continue
			}
			if listedInConnection == nil {
				listedInConnection = map[string]bool{}
			}
			listedInConnection[strings.ToLower(name)] = true
		}
	}

	*h = slices.DeleteFunc(*h, func(f Field) bool {
		return hopByHopHeaders.Has(f.Name) || (listedInConnection != nil && listedInConnection[strings.ToLower(f.Name)])
	})
}

var (
	framingHeaders  = NewNameSet("Connection", "Content-Length", "Transfer-Encoding", "Upgrade")
	hopByHopHeaders = framingHeaders.With("Keep-Alive", "Proxy-Connection", "Proxy-Authenticate",
		"Proxy-Authorization", "TE")
)

// IsFramingHeader reports whether the named header determines where a message ends. Only the protocol implementations
// may write such headers.
func IsFramingHeader(name string) bool { return framingHeaders.Has(name) }

// NameSet is a case-insensitive set of header names. It is indexed by name length, so most lookups need no string
// comparison.
type NameSet [32][]string

// NewNameSet returns a set of the given names. Each must be shorter than 32 bytes.
func NewNameSet(names ...string) *NameSet { return new(NameSet).With(names...) }

// With returns a copy of the set with the given names added.
func (n *NameSet) With(names ...string) *NameSet {
	extended := *n
	for _, name := range names {
		extended[len(name)] = append(slices.Clip(extended[len(name)]), name)
	}
	return &extended
}

// Has reports whether the set contains name, ignoring case.
func (n *NameSet) Has(name string) bool {
	if len(name) >= len(n) {
		return false
	}
	for _, member := range n[len(name)] {
		if member[0]|0x20 == name[0]|0x20 && strings.EqualFold(member, name) { // |0x20 lower-cases an ASCII letter
			return true
		}
	}
	return false
}

// ParseNumber parses an unsigned number that consists only of digits: no sign, list or underscore.
func ParseNumber(s string, base int) (int64, bool) {
	n, err := strconv.ParseUint(s, base, 63)
	return int64(n), err == nil
}
