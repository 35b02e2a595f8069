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

// mapKey is ".example.com" for "*.example.com", so a look-up can use the end of a name without copying it.
func (p HostPattern) mapKey() string { return strings.TrimPrefix(p.Name, "*") }

// HostMap maps patterns to values. It is immutable, and the zero value is empty.
type HostMap[V any] struct {
	patterns   Map[string, V] // by Pattern.key
	multiLabel Map[string, V] // the same, for wildcards with MultiLabel
}

func (h *HostMap[V]) mapFor(p HostPattern) *Map[string, V] {
	if p.MultiLabel && strings.HasPrefix(p.Name, "*") {
		return &h.multiLabel
	}
	return &h.patterns
}

// With returns a copy in which a pattern has the value v.
func (h HostMap[V]) With(p HostPattern, v V) HostMap[V] {
	m := h.mapFor(p)
	*m = m.Set(p.mapKey(), v)
	return h
}

// Without returns a copy without a pattern.
func (h HostMap[V]) Without(p HostPattern) HostMap[V] {
	m := h.mapFor(p)
	*m = m.Delete(p.mapKey())
	return h
}

// Get returns the value of exactly this pattern; the zero value if there is none.
func (h HostMap[V]) Get(p HostPattern) V {
	v, _ := h.mapFor(p).Get(p.mapKey())
	return v
}

// Empty reports whether there is no pattern.
func (h HostMap[V]) Empty() bool { return h.patterns.Empty() && h.multiLabel.Empty() }

// All iterates over all values in no order.
func (h HostMap[V]) All() iter.Seq[V] {
	return func(yield func(V) bool) {
		for _, m := range []Map[string, V]{h.patterns, h.multiLabel} {
			for v := range m.Values() {
				if !yield(v) {
					return
				}
			}
		}
	}
}

// findMostSpecific returns the first value for a name that accept takes; the zero value if there is none. It tries the name itself,
// then its wildcards from the longest to the shortest, then the pattern for every name.
func (h *HostMap[V]) findMostSpecific(name string, accept func(V) bool) (none V) {
	if name != "" && name[0] != '.' { // a name that begins with a dot is invalid, and must not match a wildcard's key
		if v, ok := h.patterns.Get(name); ok && accept(v) {
			return v
		}

		suffix := trimFirstLabel(name)
		if suffix != "" {
			if v, ok := h.patterns.Get(suffix); ok && accept(v) {
				return v
			}
		}

		for ; suffix != "" && !h.multiLabel.Empty(); suffix = trimFirstLabel(suffix[1:]) {
			if v, ok := h.multiLabel.Get(suffix); ok && accept(v) {
				return v
			}
		}
	}

	if v, ok := h.patterns.Get(""); ok && accept(v) {
		return v
	}
	return none
}

// trimFirstLabel returns a name from its first dot on; empty if it has none.
func trimFirstLabel(name string) string {
	if dot := strings.IndexByte(name, '.'); dot >= 0 {
		return name[dot:]
	}
	return ""
}

// NormalizeHost returns the host of a Host header as rules write it: in lower case, without port and final dot.
func NormalizeHost(header string) string {
	if !isNormalizedHost(header) {
		header, _ = model.SplitHost(strings.ToLower(header))
		header = strings.TrimSuffix(header, ".")
	}
	return header
}

// isNormalizedHost reports whether Hostname has nothing to change, which is the usual case.
func isNormalizedHost(host string) bool {
	for i := range len(host) {
		if c := host[i]; c == ':' || ('A' <= c && c <= 'Z') {
			return false
		}
	}
	return !strings.HasSuffix(host, ".")
}
