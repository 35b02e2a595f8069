package model

import (
	"cmp"
	"net/netip"
	"slices"
)

// SnippetPass is nginx's proxy_pass: another server than the backends of the Ingress gets the requests of a block.
type SnippetPass struct {
	Service   ServiceName // zero unless Host is the name of a Service
	Host      string      // a name in lower case, or an address
	Port      uint16
	Authority string // the usual header Host
	Path      string // takes the place of the location's path; empty: the path stays
	Upstream  Upstream
	MaxBody   *int64 // nil: that of the block around it
	// NoRedirect keeps the addresses in the server's redirects.
	NoRedirect bool
	Blocked    []netip.Prefix // for the whole class
	Written    string
}

// Origin returns the scheme and the authority of the server.
func (p *SnippetPass) Origin() string {
	if p.Upstream.Protocol.TLS() {
		return "https://" + p.Authority
	}
	return "http://" + p.Authority
}

// Substitution is nginx's sub_filter with its options. A block inherits each field that it leaves empty.
type Substitution struct {
	Pairs              []TextPair
	Types              []string // in lower case, or "*"; empty: text/html
	Once, LastModified *bool
}

// TextPair is a text in the bodies of responses, and what takes its place.
type TextPair struct{ From, To Text }

// MaxSearched is the length of the longest text that is searched in bodies. So much of a response may be held back.
const MaxSearched = 1024

// inside returns the settings of a block with those that it inherits. Either may be nil.
func (s *Substitution) inside(outer *Substitution) *Substitution {
	if s == nil || outer == nil {
		return cmp.Or(s, outer)
	}
	out := &Substitution{s.Pairs, s.Types, cmp.Or(s.Once, outer.Once), cmp.Or(s.LastModified, outer.LastModified)}
	if len(out.Pairs) == 0 {
		out.Pairs = outer.Pairs
	}
	if len(out.Types) == 0 {
		out.Types = outer.Types
	}
	return out
}

// then returns the settings of one block that has the directives of both. Either may be nil.
func (s *Substitution) then(next *Substitution) *Substitution {
	out := next.inside(s)
	if s != nil && next != nil {
		out.Pairs, out.Types = slices.Concat(s.Pairs, next.Pairs), slices.Concat(s.Types, next.Types)
	}
	return out
}
