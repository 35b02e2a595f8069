package table

import (
	"iter"
	"strings"

	"minato/internal/model"
)

// HostPattern matches one or more host names.
type HostPattern struct {
	Name string // a lower-case name, a wildcard such as "*.example.com", or empty to match every name
	// MultiLabel lets a wildcard match one or more labels instead of exactly one.
	MultiLabel bool
}

// mapKey returns the pattern's key in a HostMap. The key of "*.example.com" is ".example.com", so a lookup can use a
// suffix of the host name without copying it.
func (p HostPattern) mapKey() string { return strings.TrimPrefix(p.Name, "*") }

// HostMap maps host patterns to values. It is immutable, and the zero value is empty.
type HostMap[V any] struct {
	patterns            Map[string, V] // all patterns except multi-label wildcards, by HostPattern.mapKey
	multiLabelWildcards Map[string, V] // multi-label wildcards, by HostPattern.mapKey
}

func (h *HostMap[V]) mapFor(p HostPattern) *Map[string, V] {
	if p.MultiLabel && strings.HasPrefix(p.Name, "*") {
		return &h.multiLabelWildcards
	}
	return &h.patterns
}

// With returns a copy of the map in which p has the value v.
func (h HostMap[V]) With(p HostPattern, v V) HostMap[V] {
	m := h.mapFor(p)
	*m = m.Set(p.mapKey(), v)
	return h
}

// Without returns a copy of the map without p.
func (h HostMap[V]) Without(p HostPattern) HostMap[V] {
	m := h.mapFor(p)
	*m = m.Delete(p.mapKey())
	return h
}

// Get returns the value stored for exactly the pattern p, or the zero value if there is none.
func (h HostMap[V]) Get(p HostPattern) V {
	v, _ := h.mapFor(p).Get(p.mapKey())
	return v
}

// Empty reports whether the map has no patterns.
func (h HostMap[V]) Empty() bool { return h.patterns.Empty() && h.multiLabelWildcards.Empty() }

// All iterates over all values in unspecified order.
func (h HostMap[V]) All() iter.Seq[V] {
	return func(yield func(V) bool) {
		for _, m := range []Map[string, V]{h.patterns, h.multiLabelWildcards} {
			for v := range m.Values() {
				if !yield(v) {
					return
				}
			}
		}
	}
}

// findMostSpecific returns the most specific value for name that satisfies accept, or the zero value if there is none.
// It tries the name itself, then its wildcards from longest to shortest, then the pattern that matches every name.
func (h *HostMap[V]) findMostSpecific(name string, accept func(V) bool) (zero V) {
	// A name that starts with a dot is invalid, and must not match the key of a wildcard.
	if name != "" && name[0] != '.' {
		if v, ok := h.patterns.Get(name); ok && accept(v) {
			return v
		}

		// Wildcards are stored under their suffix, such as ".example.com". First try the wildcard that matches exactly one
		// label.
		suffix := trimFirstLabel(name)
		if suffix != "" {
			if v, ok := h.patterns.Get(suffix); ok && accept(v) {
				return v
			}
		}

		// Then try the wildcards that match several labels, from the longest suffix to the shortest.
		for ; suffix != "" && !h.multiLabelWildcards.Empty(); suffix = trimFirstLabel(suffix[1:]) {
			if v, ok := h.multiLabelWildcards.Get(suffix); ok && accept(v) {
				return v
			}
		}
	}

	if v, ok := h.patterns.Get(""); ok && accept(v) {
		return v
	}
	return zero
}

// trimFirstLabel returns the part of name that starts at its first dot, or "" if it has no dot.
func trimFirstLabel(name string) string {
	if dot := strings.IndexByte(name, '.'); dot >= 0 {
		return name[dot:]
	}
	return ""
}

// NormalizeHost converts a Host header to the form that rules use: lower case, without port and trailing dot.
func NormalizeHost(header string) string {
	if !isNormalizedHost(header) {
		header, _ = model.SplitHost(strings.ToLower(header))
		header = strings.TrimSuffix(header, ".")
	}
	return header
}

// isNormalizedHost reports whether NormalizeHost would leave host unchanged, which is the usual case.
func isNormalizedHost(host string) bool {
	for i := range len(host) {
		if c := host[i]; c == ':' || ('A' <= c && c <= 'Z') {
			return false
		}
	}
	return !strings.HasSuffix(host, ".")
}
