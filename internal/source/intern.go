package source

import "minato/internal/model"

// interner deduplicates strings that many backends have in common: the names of nodes, zones and ports.
type interner map[string]string

// maxInternedStrings bounds the memory used by names that are no longer in use. At this size the interner is cleared,
// which only means that some strings are stored twice.
const maxInternedStrings = 1 << 16

// intern returns the shared copy of s.
func (in interner) intern(s string) string {
	if s == "" {
		return ""
	}
	if interned, ok := in[s]; ok {
		return interned
	}

	if len(in) >= maxInternedStrings {
		clear(in)
	}
	in[s] = s
	return s
}

// internBackends replaces the repeated strings in an EndpointSlice with shared copies. The slice must not be published
// yet.
func (in interner) internBackends(slice *model.BackendSlice) {
	for i := range slice.Backends {
		b := &slice.Backends[i]
		b.PortName = in.intern(b.PortName)
		b.NodeName = in.intern(b.NodeName)
		b.Zone = in.intern(b.Zone)
		in.internAll(b.ForZones())
		in.internAll(b.ForNodes())
	}
}

func (in interner) internAll(names []string) {
	for i, n := range names {
		names[i] = in.intern(n)
	}
}
