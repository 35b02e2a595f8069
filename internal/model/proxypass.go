package model

import (
	"cmp"
	"net/netip"
	"slices"
)

// ProxyPass is an nginx proxy_pass directive. It sends the requests of a block to a server other than the backends of
// the Ingress.
type ProxyPass struct {
	Service   ServiceName // zero unless Host is the name of a Service
	Host      string      // a lower-case hostname, or an IP address
	Port      uint16
	Authority string // the default Host header
	Path      string // replaces the location's path; empty keeps the path
	Upstream  Upstream
	MaxBody   *int64 // nil inherits the limit of the enclosing block
	// NoRedirect leaves the URLs in the server's redirects unchanged (proxy_redirect off).
	NoRedirect   bool
	BlockedCIDRs []netip.Prefix // denied clients, from the ConfigMap key block-cidrs
	Raw          string
}

// Origin returns the scheme and the authority of the server.
func (p *ProxyPass) Origin() string {
	if p.Upstream.Protocol.UsesTLS() {
		return "https://" + p.Authority
	}
	return "http://" + p.Authority
}

// SubFilter holds nginx's sub_filter directives, which replace text in response bodies. Empty fields are inherited from
// the enclosing nginx block.
type SubFilter struct {
	Pairs              []SubFilterPair
	Types              []string // lower-case media types, or "*"; empty means text/html
	Once, LastModified *bool
}

// SubFilterPair is a string to search for in response bodies, and its replacement.
type SubFilterPair struct{ From, To Template }

// MaxSubFilterLength is the maximum length of a sub_filter search string. The proxy may hold back this many bytes of a
// response.
const MaxSubFilterLength = 1024

// inheritFrom returns s with its empty fields taken from the enclosing block's filter. Either filter may be nil.
func (s *SubFilter) inheritFrom(outer *SubFilter) *SubFilter {
	if s == nil || outer == nil {
		return cmp.Or(s, outer)
	}

	merged := &SubFilter{
		Pairs:        s.Pairs,
		Types:        s.Types,
		Once:         cmp.Or(s.Once, outer.Once),
		LastModified: cmp.Or(s.LastModified, outer.LastModified),
	}
	if len(merged.Pairs) == 0 {
		merged.Pairs = outer.Pairs
	}
	if len(merged.Types) == 0 {
		merged.Types = outer.Types
	}
	return merged
}

// mergeWith combines two filters as if their directives were written in the same block. Either filter may be nil.
func (s *SubFilter) mergeWith(next *SubFilter) *SubFilter {
	merged := next.inheritFrom(s)
	if s != nil && next != nil {
		merged.Pairs = slices.Concat(s.Pairs, next.Pairs)
		merged.Types = slices.Concat(s.Types, next.Types)
	}
	return merged
}
