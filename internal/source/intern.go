package source

import "minato/internal/model"

// interner keeps one copy of each string that many backends have: names of nodes, zones and ports.
type interner map[string]string

// maxInternedStrings limits the memory for names that are long gone. Starting anew only makes some strings exist twice.
const maxInternedStrings = 1 << 16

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

// internBackends replaces the repeated strings of a slice that is not published yet.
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
