package message

import (
	"iter"
	"net/http"
	"slices"
	"strconv"
	"strings"
)

// Field is one line of a header. Its name is as the sender has written it.
type Field struct{ Name, Value string }

// Is reports whether the field has this name, in any case.
func (f Field) Is(name string) bool {
	return len(f.Name) == len(name) && (f.Name == name || strings.EqualFold(f.Name, name))
}

// Header has the fields of a message in their order.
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

// JoinWith is Join with another separator.
func (h Header) JoinWith(name, separator string) string {
	only := ""
	n := 0
	for value := range h.Values(name) {
		only = value
		n = n + 1
	}
	if n < 2 {
		return only
	}
	return strings.Join(slices.Collect(h.Values(name)), separator)
}

// HasToken reports whether a field with this name has the token in its list, as "Connection: keep-alive, Upgrade" does.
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

// Size returns the number of bytes that the fields have in HTTP/1.1, with the empty line after them.
func (h Header) Size() (n int) {
	for _, f := range h {
		n += len(f.Name) + len(f.Value) + len(": \r\n")
	}
	return n + len("\r\n")
}

// Reset returns an empty header with the same memory, unless that is more than a usual message needs.
func (h Header) Reset() Header {
	if cap(h) > 128 {
		return nil
	}
	clear(h)
	return h[:0]
}

// BasicAuth returns the user and the password in the field Authorization.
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

// requestWithField returns a request with the fields of one name, for the parsers of net/http.
func (h Header) requestWithField(name string) *http.Request {
	return &http.Request{Header: http.Header{name: slices.Collect(h.Values(name))}}
}

// Upgrade returns the protocols that the sender of an HTTP/1.1 message wants to switch to; empty if there are none.
func (h Header) Upgrade() string {
	if protocols := h.Get("Upgrade"); protocols != "" && h.HasToken("Connection", "upgrade") {
		return protocols
	}
	return ""
}

// DelHopByHop removes the fields that are only for one connection (RFC 9110, section 7.6.1), and those of the framing.
func (h *Header) DelHopByHop() {
	var listedInConnection map[string]bool // a map, so that many names in many fields do not cost their product
	for value := range h.Values("Connection") {
		for name := range strings.SplitSeq(value, ",") {
			name = strings.Trim(name, " \t")
			if !hopByHopHeaders.Has(name) && !strings.EqualFold(name, "close") {
				if listedInConnection == nil {
					listedInConnection = map[string]bool{}
				}
				listedInConnection[strings.ToLower(name)] = true
			}
		}
	}

	*h = slices.DeleteFunc(*h, func(f Field) bool {
		return hopByHopHeaders.Has(f.Name) || (listedInConnection != nil && listedInConnection[strings.ToLower(f.Name)])
	})
}

var (
	framingHeaders  = NewNameSet("Connection", "Content-Length", "Transfer-Encoding", "Upgrade")
	hopByHopHeaders = framingHeaders.With("Keep-Alive", "Proxy-Connection", "Proxy-Authenticate", "Proxy-Authorization", "TE")
)

// IsFramingHeader reports whether only an engine may write a field with this name, because it says where a message
// ends.
func IsFramingHeader(name string) bool { return framingHeaders.Has(name) }

// NameSet is a set of field names. They are sorted by length, which excludes most names without a comparison.
type NameSet [32][]string

// NewNameSet returns the set of these names, each of which is shorter than 32 bytes.
func NewNameSet(names ...string) *NameSet { return new(NameSet).With(names...) }

// With returns a set that also has these names.
func (n *NameSet) With(names ...string) *NameSet {
	extended := *n
	for _, name := range names {
		extended[len(name)] = append(slices.Clip(extended[len(name)]), name)
	}
	return &extended
}

// Has reports whether the set has the name, in any case.
func (n *NameSet) Has(name string) bool {
	if len(name) >= len(n) {
		return false
	}
	for _, member := range n[len(name)] {
		if member[0]|0x20 == name[0]|0x20 && strings.EqualFold(member, name) {
			return true
		}
	}
	return false
}

// ParseNumber reads digits and nothing else: no sign, no list, no underscore.
func ParseNumber(s string, base int) (int64, bool) {
	n, err := strconv.ParseUint(s, base, 63)
	return int64(n), err == nil
}
