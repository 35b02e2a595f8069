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
	Steps       []SnippetStep // run in their order, before access control
	Locations   []SnippetLocation
	AuthSteps   []SnippetStep // run in place of the question to the server of auth-url, which is asked unless they answer
	ProxyPass   *ProxyPass    // gets the requests that no step answers; nil: none
	ProxyPasses []*ProxyPass  // of all blocks in a whole snippet
	// FailClosedReason says why the requests that come here get error 503: a directive may protect them, and is not known.
	FailClosedReason string
	Raw              string // the text of a whole snippet
	SnippetSettings
}

// SnippetStep is a directive of nginx's rewrite module. At most one field is set, and with none it is "break".
type SnippetStep struct {
	Set     *SnippetSet
	Rewrite *SnippetRewrite
	Return  *StaticResponse
	If      *SnippetIf
}

// The names of the variables that snippets define begin with these, so that they never hide one of the proxy.
const (
	SetVariablePrefix = "set_" // by "set", or as a group with a name
	MapVariablePrefix = "map_" // by "map" or "geo"
)

// SnippetSet gives a variable a value.
type SnippetSet struct {
	Variable string // "args", or one that begins with SetVariablePrefix
	Value    Template
}

// SnippetRewrite changes the path, if it matches.
type SnippetRewrite struct {
	Pattern Regexp
	Path    Template
	Query   Template // with "?" before it, unless its value is empty
	Status  int      // of a redirect to the new address; 0: the request goes on
	Last    bool     // no more steps run, and the location is searched again
	Break   bool     // no more steps run, and the request stays in its location
}

// SnippetIf has steps and settings for some requests.
type SnippetIf struct {
	Variable string
	HasValue bool // with Value
	Value    Template
	Pattern  Regexp // with neither, the variable must not be empty or "0"
	Negated  bool
	Raw      string
	Then     *Snippet
}

// SnippetLocation takes requests away from the backends, unless it rewrites them to another path.
type SnippetLocation struct {
	Type              PathType // not PathPrefix
	Path              string
	Pattern           Regexp // with PathRegex
	NoRegex           bool   // if it is the longest beginning, no regular expression is tried
	AfterIngressPaths bool   // its expression comes after those of the Ingresses
	Internal          bool   // it is only for rewritten requests
	Raw               string
	*Snippet
}

// Regexp is a regular expression that may need more than package regexp has.
type Regexp interface {
	// Groups returns the match and its groups; nil if there is none. It has an error if the search takes too long.
	Groups(text string) ([]string, error)
	Names() []string // of the groups
}

// SnippetSettings are the directives that inner blocks inherit.
type SnippetSettings struct {
	// Headers are for responses. Those of a configuration-snippet itself are in RoutePolicy.ResponseHeaders instead.
	Headers       []Header
	InputHeaders  []Header // change the request before access control
	HiddenHeaders []string // headers of the backend that the client does not get
	Expires       *Expires
	DefaultType   string // of the proxy's own answers
	AddressRules  []AddressRule
	SkipAccessLog bool

	ProxyPassHeaders []Header   // for the server of a Pass
	SubFilter        *SubFilter // nil: none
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

// Inherit returns the settings of a block with those that it inherits.
func (s SnippetSettings) Inherit(outer SnippetSettings) SnippetSettings {
	s.Headers, s.InputHeaders = InheritHeaders(outer.Headers, s.Headers), slices.Concat(outer.InputHeaders, s.InputHeaders)
	s.Expires = cmp.Or(s.Expires, outer.Expires)
	s.DefaultType = cmp.Or(s.DefaultType, outer.DefaultType)
	s.SkipAccessLog = s.SkipAccessLog || outer.SkipAccessLog
	s.SubFilter = s.SubFilter.inheritFrom(outer.SubFilter)
	if len(s.ProxyPassHeaders) == 0 {
		s.ProxyPassHeaders = outer.ProxyPassHeaders
	}
	if len(s.HiddenHeaders) == 0 {
		s.HiddenHeaders = outer.HiddenHeaders
	}
	if len(s.AddressRules) == 0 {
		s.AddressRules = outer.AddressRules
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

// Merge returns one block with the directives of both. Either may be nil.
func (s *Snippet) Merge(next *Snippet) *Snippet {
	if s == nil || next == nil {
		return cmp.Or(s, next)
	}

	out := &Snippet{
		Steps:            slices.Concat(s.Steps, next.Steps),
		Locations:        slices.Concat(s.Locations, next.Locations),
		AuthSteps:        s.AuthSteps,
		FailClosedReason: cmp.Or(s.FailClosedReason, next.FailClosedReason),
		SnippetSettings:  next.Inherit(s.SnippetSettings),
	}

	out.Headers, out.HiddenHeaders = slices.Concat(s.Headers, next.Headers), slices.Concat(s.HiddenHeaders,
		next.HiddenHeaders)
	out.AddressRules, out.ProxyPasses = slices.Concat(s.AddressRules, next.AddressRules),
		slices.Concat(s.ProxyPasses, next.ProxyPasses)
	out.ProxyPassHeaders = slices.Concat(s.ProxyPassHeaders, next.ProxyPassHeaders)
	out.SubFilter = s.SubFilter.mergeWith(next.SubFilter)
	return out
}

// DependsOnRequest reports whether the outcome depends on the request. Like Refuses and FailClosedReasons, it may be
// called on nil.
func (s *Snippet) DependsOnRequest() bool {
	return s != nil && len(s.Steps)+len(s.Locations)+len(s.AuthSteps) > 0
}

// MayReject reports whether steps or locations may keep requests from the backends.
func (s *Snippet) MayReject() bool {
	refuses := func(p SnippetStep) bool {
		return p.Return != nil || (p.Rewrite != nil && !p.Rewrite.Break) || (p.If != nil && p.If.Then.MayReject())
	}
	return s != nil && (s.FailClosedReason != "" || s.ProxyPass != nil || len(s.Locations) > 0 ||
		slices.ContainsFunc(s.Steps, refuses))
}

// FailClosedReasons returns the reasons of all blocks that are closed.
func (s *Snippet) FailClosedReasons() (reasons []string) {
	if s == nil {
		return nil
	}
	if s.FailClosedReason != "" {
		return []string{s.FailClosedReason}
	}

	for _, step := range slices.Concat(s.Steps, s.AuthSteps) {
		if step.If != nil {
			reasons = append(reasons, step.If.Then.FailClosedReasons()...)
		}
	}

	for _, l := range s.Locations {
		reasons = append(reasons, l.FailClosedReasons()...)
	}
	return reasons
}

// String returns the steps and locations in short, for people.
func (s *Snippet) String() string {
	if s.FailClosedReason != "" {
		return "closed"
	}

	parts := append(Strings(s.Steps), Strings(s.AddressRules)...)
	for _, l := range s.Locations {
		parts = append(parts, fmt.Sprintf("%s {%s}", l.Raw, l.Snippet))
	}

	if len(s.AuthSteps) > 0 {
		parts = append(parts, fmt.Sprintf("auth {%s}", &Snippet{Steps: s.AuthSteps}))
	}

	for _, h := range slices.Concat(s.InputHeaders, s.Headers) {
		parts = append(parts, "header "+h.Name)
	}

	for _, name := range s.HiddenHeaders {
		parts = append(parts, "hide "+name)
	}

	if s.Expires != nil {
		parts = append(parts, "expires")
	}
	if s.SubFilter != nil {
		parts = append(parts, "sub_filter")
	}
	if s.ProxyPass != nil {
		parts = append(parts, s.ProxyPass.Raw)
	}
	return strings.Join(parts, "; ")
}

func (s SnippetStep) String() string {
	switch {
	case s.Set != nil:
		return "set $" + strings.TrimPrefix(s.Set.Variable, SetVariablePrefix)
	case s.Rewrite != nil && s.Rewrite.Status != 0:
		return fmt.Sprintf("redirect %s to %s", s.Rewrite.Pattern, s.Rewrite.Path)
	case s.Rewrite != nil:
		return fmt.Sprintf("rewrite %s to %s", s.Rewrite.Pattern, s.Rewrite.Path)
	case s.Return != nil:
		return strings.TrimSpace(fmt.Sprintf("return %d %s", s.Return.Status, s.Return.Location))
	case s.If != nil:
		return fmt.Sprintf("%s {%s}", s.If.Raw, s.If.Then)
	}
	return "break"
}

// VariableMap computes a variable from others. It uses only maps that were defined before it.
type VariableMap struct {
	Source   Template
	Exact    map[string]Template // by the value of Source in lower case
	Patterns []MapPattern
	Ranges   map[netip.Prefix]Template // Source is an address, and the longest one counts
	Default  Template
}

// MapPattern is the result of a VariableMap for the values that match.
type MapPattern struct {
	Pattern *regexp.Regexp
	Result  Template // may have the groups of Pattern
}

// Value returns the value of the variable. m may be nil.
func (m *VariableMap) Value(e *Expander, value func(variable string) string) string {
	if m == nil {
		return ""
	}

	source := e.Expand(m.Source, value)
	if result, ok := m.Exact[strings.ToLower(source)]; ok {
		return e.Expand(result, value)
	}

	if addr, err := netip.ParseAddr(source); err == nil && len(m.Ranges) > 0 {
		addr = addr.Unmap()
		for bits := addr.BitLen(); bits >= 0; bits-- {
			prefix, _ := addr.Prefix(bits) // bits is within its length
			if result, ok := m.Ranges[prefix]; ok {
				return e.Expand(result, value)
			}
		}
	}

	for _, p := range m.Patterns {
		if groups := p.Pattern.FindStringSubmatch(source); groups != nil && source != "" {
			return e.Expand(p.Result, func(name string) string {
				n := p.Pattern.SubexpIndex(strings.TrimPrefix(name, SetVariablePrefix))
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
	return e.Expand(m.Default, value)
}
