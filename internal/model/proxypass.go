package model

import (
	"cmp"
	"net/netip"
	"slices"
)

// ProxyPass is nginx's proxy_pass: another server than the backends of the Ingress gets the requests of a block.
type ProxyPass struct {
	Service   ServiceName // zero unless Host is the name of a Service
	Host      string      // a name in lower case, or an address
	Port      uint16
	Authority string // the usual header Host
	Path      string // takes the place of the location's path; empty: the path stays
	Upstream  Upstream
	MaxBody   *int64 // nil: that of the block around it
	// NoRedirect keeps the addresses in the server's redirects.
	NoRedirect   bool
	BlockedCIDRs []netip.Prefix // for the whole class
	Raw          string
}

// Origin returns the scheme and the authority of the server.
func (p *ProxyPass) Origin() string {
	if p.Upstream.Protocol.UsesTLS() {
		return "https://" + p.Authority
	}
	return "http://" + p.Authority
}

// SubFilter is nginx's sub_filter with its options. A block inherits each field that it leaves empty.
type SubFilter struct {
	Pairs              []SubFilterPair
	Types              []string // in lower case, or "*"; empty: text/html
	Once, LastModified *bool
}

// SubFilterPair is a text in the bodies of responses, and what takes its place.
type SubFilterPair struct{ From, To Template }

// MaxSubFilterLength is the length of the longest text that is searched in bodies. So much of a response may be held
// back.
const MaxSubFilterLength = 1024

// inheritFrom returns the settings of a block with those that it inherits. Either may be nil.
func (s *SubFilter) inheritFrom(outer *SubFilter) *SubFilter {
	if s == nil || outer == nil {
		return cmp.Or(s, outer)
	}
	out := &SubFilter{s.Pairs, s.Types, cmp.Or(s.Once, outer.Once), cmp.Or(s.LastModified, outer.LastModified)}
	if len(out.Pairs) == 0 {
		out.Pairs = outer.Pairs
	}
	if len(out.Types) == 0 {
		out.Types = outer.Types
	}
	return out
}

// mergeWith returns the settings of one block that has the directives of both. Either may be nil.
func (s *SubFilter) mergeWith(next *SubFilter) *SubFilter {
	out := next.inheritFrom(s)
	if s != nil && next != nil {
		out.Pairs, out.Types = slices.Concat(s.Pairs, next.Pairs), slices.Concat(s.Types, next.Types)
	}
	return out
}
