package model

import (
	"cmp"
	"fmt"
	"net/netip"
	"regexp"
	"slices"
	"strings"
)

// Snippet is a block of nginx's configuration as data: a server, a location, or the body of an "if". It is immutable.
type Snippet struct {
	Steps     []SnippetStep // run in their order, before access control
	Locations []SnippetLocation
	AuthSteps []SnippetStep  // run in place of the question to the server of auth-url, which is asked unless they answer
	Pass      *SnippetPass   // gets the requests that no step answers; nil: none
	Passes    []*SnippetPass // of all blocks in a whole snippet
	// Closed says why the requests that come here get error 503: a directive may protect them, and is not known.
	Closed  string
	Written string // the text of a whole snippet
	SnippetSettings
}

// SnippetStep is a directive of nginx's rewrite module. At most one field is set, and with none it is "break".
type SnippetStep struct {
	Set     *SnippetSet
	Rewrite *SnippetRewrite
	Return  *Answer
	If      *SnippetIf
}

// The names of the variables that snippets define begin with these, so that they never hide one of the proxy.
const (
	SetVariable = "set_" // by "set", or as a group with a name
	MapVariable = "map_" // by "map" or "geo"
)

// SnippetSet gives a variable a value.
type SnippetSet struct {
	Variable string // "args", or one that begins with SetVariable
	Value    Text
}

// SnippetRewrite changes the path, if it matches.
type SnippetRewrite struct {
	Pattern Expression
	Path    Text
	Query   Text // with "?" before it, unless its value is empty
	Status  int  // of a redirect to the new address; 0: the request goes on
	Last    bool // no more steps run, and the location is searched again
	Break   bool // no more steps run, and the request stays in its location
}

// SnippetIf has steps and settings for some requests.
type SnippetIf struct {
	Variable string
	Compares bool // with Value
	Value    Text
	Pattern  Expression // with neither, the variable must not be empty or "0"
	Negated  bool
	Written  string
	Then     *Snippet
}

// SnippetLocation takes requests away from the backends, unless it rewrites them to another path.
type SnippetLocation struct {
	Type     PathType // not PathPrefix
	Path     string
	Pattern  Expression // with PathRegex
	NoRegex  bool       // if it is the longest beginning, no regular expression is tried
	Late     bool       // its expression comes after those of the Ingresses
	Internal bool       // it is only for rewritten requests
	Written  string
	*Snippet
}

// Expression is a regular expression that may need more than package regexp has.
type Expression interface {
	// Groups returns the match and its groups; nil if there is none. It has an error if the search takes too long.
	Groups(text string) ([]string, error)
	Names() []string // of the groups
}

// SnippetSettings are the directives that inner blocks inherit.
type SnippetSettings struct {
	// Headers are for responses. Those of a configuration-snippet itself are in RoutePolicy.ResponseHeaders instead.
	Headers   []Header
	Input     []Header // change the request before access control
	Hidden    []string // headers of the backend that the client does not get
	Expires   *Expires
	Type      string // of the proxy's own answers
	Addresses []AddressRule
	Unlogged  bool

	PassHeaders  []Header      // for the server of a Pass
	Substitution *Substitution // nil: none
}

// Expires says how long clients may keep a response.
type Expires struct {
	Off     bool
	Seconds int    // negative: not at all
	Date    string // empty: Seconds from now
}

// ResponseMatch says which responses get a header. An empty list stands for all.
type ResponseMatch struct {
	Statuses []int
	Types    []string // in lower case, without parameters
}

// ControllerSnippets are the snippets in the ConfigMap of ingress-nginx. Each may be nil.
type ControllerSnippets struct {
	HTTP, Server *Snippet
	Maps         map[string]*VariableMap // by the name of the variable
}

// Inside returns the settings of a block with those that it inherits.
func (s SnippetSettings) Inside(outer SnippetSettings) SnippetSettings {
	s.Headers, s.Input = InheritHeaders(outer.Headers, s.Headers), slices.Concat(outer.Input, s.Input)
	s.Expires, s.Type = cmp.Or(s.Expires, outer.Expires), cmp.Or(s.Type, outer.Type)
	s.Unlogged = s.Unlogged || outer.Unlogged
	s.Substitution = s.Substitution.inside(outer.Substitution)
	if len(s.PassHeaders) == 0 {
		s.PassHeaders = outer.PassHeaders
	}
	if len(s.Hidden) == 0 {
		s.Hidden = outer.Hidden
	}
	if len(s.Addresses) == 0 {
		s.Addresses = outer.Addresses
	}
	return s
}

// InheritHeaders joins the headers of two blocks. As in nginx, one add_header in the inner block hides all outer ones.
func InheritHeaders(outer, inner []Header) []Header {
	if added := func(h Header) bool { return h.Add }; slices.ContainsFunc(inner, added) {
		outer = slices.DeleteFunc(slices.Clone(outer), added)
	}
	return slices.Concat(outer, inner)
}

// Then returns one block with the directives of both. Either may be nil.
func (s *Snippet) Then(next *Snippet) *Snippet {
	if s == nil || next == nil {
		return cmp.Or(s, next)
	}
	out := &Snippet{Steps: slices.Concat(s.Steps, next.Steps), Locations: slices.Concat(s.Locations, next.Locations),
		AuthSteps: s.AuthSteps, Closed: cmp.Or(s.Closed, next.Closed), SnippetSettings: next.Inside(s.SnippetSettings)}
	out.Headers, out.Hidden = slices.Concat(s.Headers, next.Headers), slices.Concat(s.Hidden, next.Hidden)
	out.Addresses, out.Passes = slices.Concat(s.Addresses, next.Addresses), slices.Concat(s.Passes, next.Passes)
	out.PassHeaders = slices.Concat(s.PassHeaders, next.PassHeaders)
	out.Substitution = s.Substitution.then(next.Substitution)
	return out
}

// Runs reports whether the outcome depends on the request. Like Refuses and ClosedParts, it may be called on nil.
func (s *Snippet) Runs() bool { return s != nil && len(s.Steps)+len(s.Locations)+len(s.AuthSteps) > 0 }

// Refuses reports whether steps or locations may keep requests from the backends.
func (s *Snippet) Refuses() bool {
	refuses := func(p SnippetStep) bool {
		return p.Return != nil || p.Rewrite != nil && !p.Rewrite.Break || p.If != nil && p.If.Then.Refuses()
	}
	return s != nil && (s.Closed != "" || s.Pass != nil || len(s.Locations) > 0 || slices.ContainsFunc(s.Steps, refuses))
}

// ClosedParts returns the reasons of all blocks that are closed.
func (s *Snippet) ClosedParts() (reasons []string) {
	if s == nil {
		return nil
	}
	if s.Closed != "" {
		return []string{s.Closed}
	}
	for _, step := range slices.Concat(s.Steps, s.AuthSteps) {
		if step.If != nil {
			reasons = append(reasons, step.If.Then.ClosedParts()...)
		}
	}
	for _, l := range s.Locations {
		reasons = append(reasons, l.ClosedParts()...)
	}
	return reasons
}

// String returns the steps and locations in short, for people.
func (s *Snippet) String() string {
	if s.Closed != "" {
		return "closed"
	}
	all := append(Strings(s.Steps), Strings(s.Addresses)...)
	for _, l := range s.Locations {
		all = append(all, fmt.Sprintf("%s {%s}", l.Written, l.Snippet))
	}
	if len(s.AuthSteps) > 0 {
		all = append(all, fmt.Sprintf("auth {%s}", &Snippet{Steps: s.AuthSteps}))
	}
	for _, h := range slices.Concat(s.Input, s.Headers) {
		all = append(all, "header "+h.Name)
	}
	for _, name := range s.Hidden {
		all = append(all, "hide "+name)
	}
	if s.Expires != nil {
		all = append(all, "expires")
	}
	if s.Substitution != nil {
		all = append(all, "sub_filter")
	}
	if s.Pass != nil {
		all = append(all, s.Pass.Written)
	}
	return strings.Join(all, "; ")
}

func (s SnippetStep) String() string {
	switch {
	case s.Set != nil:
		return "set $" + strings.TrimPrefix(s.Set.Variable, SetVariable)
	case s.Rewrite != nil && s.Rewrite.Status != 0:
		return fmt.Sprintf("redirect %s to %s", s.Rewrite.Pattern, s.Rewrite.Path)
	case s.Rewrite != nil:
		return fmt.Sprintf("rewrite %s to %s", s.Rewrite.Pattern, s.Rewrite.Path)
	case s.Return != nil:
		return strings.TrimSpace(fmt.Sprintf("return %d %s", s.Return.Status, s.Return.Location))
	case s.If != nil:
		return fmt.Sprintf("%s {%s}", s.If.Written, s.If.Then)
	}
	return "break"
}

// VariableMap computes a variable from others. It uses only maps that were defined before it.
type VariableMap struct {
	Source   Text
	Exact    map[string]Text // by the value of Source in lower case
	Patterns []MapPattern
	Ranges   map[netip.Prefix]Text // Source is an address, and the longest one counts
	Default  Text
}

// MapPattern is the result of a VariableMap for the values that match.
type MapPattern struct {
	Pattern *regexp.Regexp
	Result  Text // may have the groups of Pattern
}

// Value returns the value of the variable. m may be nil.
func (m *VariableMap) Value(e *Expansion, value func(variable string) string) string {
	if m == nil {
		return ""
	}
	source := e.Of(m.Source, value)
	if result, ok := m.Exact[strings.ToLower(source)]; ok {
		return e.Of(result, value)
	}
	if addr, err := netip.ParseAddr(source); err == nil && len(m.Ranges) > 0 {
		addr = addr.Unmap()
		for bits := addr.BitLen(); bits >= 0; bits-- {
			prefix, _ := addr.Prefix(bits) // bits is within its length
			if result, ok := m.Ranges[prefix]; ok {
				return e.Of(result, value)
			}
		}
	}
	for _, p := range m.Patterns {
		if groups := p.Pattern.FindStringSubmatch(source); groups != nil && source != "" {
			return e.Of(p.Result, func(name string) string {
				n := p.Pattern.SubexpIndex(strings.TrimPrefix(name, SetVariable))
				if len(name) == 1 {
					n = int(name[0] - '0')
				}
				if n < 0 {
					return value(name)
				}
				return append(groups, make([]string, 10)...)[n]
			})
		}
	}
	return e.Of(m.Default, value)
}
