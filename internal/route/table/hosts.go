package table

import (
	"iter"
	"strings"

	"minato/internal/model"
)

// HostPattern stands for one or more host names.
type HostPattern struct {
	Name string // in lower case: a name, a wildcard such as "*.example.com", or empty for every name
	// MultiLabel lets a wildcard stand for one or more labels. Otherwise it stands for exactly one.
	MultiLabel bool
}

// key is ".example.com" for "*.example.com", so a look-up can use the end of a name without copying it.
func (p HostPattern) key() string { return strings.TrimPrefix(p.Name, "*") }

// HostMap maps patterns to values. It is immutable, and the zero value is empty.
type HostMap[V any] struct {
	usual Map[string, V] // by Pattern.key
	many  Map[string, V] // the same, for wildcards with MultiLabel
}

func (h *HostMap[V]) mapOf(p HostPattern) *Map[string, V] {
	if p.MultiLabel && strings.HasPrefix(p.Name, "*") {
		return &h.many
	}
	return &h.usual
}

// With returns a copy in which a pattern has the value v.
func (h HostMap[V]) With(p HostPattern, v V) HostMap[V] {
	m := h.mapOf(p)
	*m = m.Set(p.key(), v)
	return h
}

// Without returns a copy without a pattern.
func (h HostMap[V]) Without(p HostPattern) HostMap[V] {
	m := h.mapOf(p)
	*m = m.Delete(p.key())
	return h
}

// Get returns the value of exactly this pattern; the zero value if there is none.
func (h HostMap[V]) Get(p HostPattern) V {
	v, _ := h.mapOf(p).Get(p.key())
	return v
}

// Empty reports whether there is no pattern.
func (h HostMap[V]) Empty() bool { return h.usual.Empty() && h.many.Empty() }

// All iterates over all values in no order.
func (h HostMap[V]) All() iter.Seq[V] {
	return func(yield func(V) bool) {
		for _, m := range []Map[string, V]{h.usual, h.many} {
			for v := range m.Values() {
				if !yield(v) {
					return
				}
			}
		}
	}
}

// find returns the first value for a name that accept takes; the zero value if there is none. It tries the name itself,
// then its wildcards from the longest to the shortest, then the pattern for every name.
func (h *HostMap[V]) find(name string, accept func(V) bool) (none V) {
	if name != "" && name[0] != '.' { // a name that begins with a dot is invalid, and must not match a wildcard's key
		if v, ok := h.usual.Get(name); ok && accept(v) {
			return v
		}

		suffix := afterLabel(name)
		if suffix != "" {
			if v, ok := h.usual.Get(suffix); ok && accept(v) {
				return v
			}
		}

		for ; suffix != "" && !h.many.Empty(); suffix = afterLabel(suffix[1:]) {
			if v, ok := h.many.Get(suffix); ok && accept(v) {
				return v
			}
		}
	}

	if v, ok := h.usual.Get(""); ok && accept(v) {
		return v
	}
	return none
}

// afterLabel returns a name from its first dot on; empty if it has none.
func afterLabel(name string) string {
	if dot := strings.IndexByte(name, '.'); dot >= 0 {
		return name[dot:]
	}
	return ""
}

// NormalizeHost returns the host of a Host header as rules write it: in lower case, without port and final dot.
func NormalizeHost(header string) string {
	if !plainHost(header) {
		header, _ = model.SplitHost(strings.ToLower(header))
		header = strings.TrimSuffix(header, ".")
	}
	return header
}

// plainHost reports whether Hostname has nothing to change, which is the usual case.
func plainHost(s string) bool {
	for i := range len(s) {
		if c := s[i]; c == ':' || ('A' <= c && c <= 'Z') {
			return false
		}
	}
	return !strings.HasSuffix(s, ".")
}
