package model

import (
	"cmp"
	"fmt"
	"net/netip"
	"regexp"
	"slices"
	"strings"
)

// Snippet is a parsed block of nginx configuration: a server, a location, or the body of an "if". It is immutable.
type Snippet struct {
	Steps       []SnippetStep // run in order, before access control
	Locations   []SnippetLocation
	AuthSteps   []SnippetStep // run before external authentication, and can respond in its place
	ProxyPass   *ProxyPass    // where requests go unless a step responds; may be nil
	ProxyPasses []*ProxyPass  // top-level snippet only: the proxy_pass directives of all its blocks
	// FailClosedReason says why requests that reach this block get status 503: the block has an unsupported directive that
	// might restrict access.
	FailClosedReason string
	Raw              string // top-level snippet only: the source text
	SnippetSettings
}

// SnippetStep is an nginx set, rewrite, return or if directive, so at most one field is set. With no field set, it is a
// break directive.
type SnippetStep struct {
	Set     *SnippetSet
	Rewrite *SnippetRewrite
	Return  *StaticResponse
	If      *SnippetIf
}

// Variables that snippets define get one of these name prefixes, so that they never shadow a built-in variable.
const (
	SetVariablePrefix = "set_" // defined by "set", or by a named capture group
	MapVariablePrefix = "map_" // defined by "map" or "geo"
)

// SnippetSet is an nginx "set" directive, which assigns a value to a variable.
type SnippetSet struct {
	Variable string // "args", or a name that starts with SetVariablePrefix
	Value    Template
}

// SnippetRewrite is an nginx "rewrite" directive, which replaces the request path if it matches Pattern.
type SnippetRewrite struct {
	Pattern Regexp
	Path    Template
	Query   Template // expands to "" or to a query with a leading "?"
	Status  int      // if not 0, the client is redirected to the new URL with this status
	Last    bool     // skip the remaining steps, and match the location again
	Break   bool     // skip the remaining steps, and stay in the current location
}

// SnippetIf is an nginx "if" block. Its steps and settings apply only to requests that meet the condition.
type SnippetIf struct {
	Variable string
	HasValue bool // the condition compares Variable with Value
	Value    Template
	Pattern  Regexp // if neither HasValue nor Pattern is set, Variable must not be "" or "0"
	Negated  bool
	Raw      string
	Then     *Snippet
}

// SnippetLocation is an nginx "location" block. Matching requests do not reach the backends, unless the block rewrites
// them to another path.
type SnippetLocation struct {
	Type                PathType // PathStringPrefix, PathExact or PathRegex
	Path                string
	Pattern             Regexp // PathRegex only
	SkipsRegexLocations bool   // "^~": if this is the longest matching prefix, regular expressions are skipped
	AfterRuleRegexes    bool   // the Ingresses' own regex paths take precedence over Pattern
	Internal            bool   // only rewritten requests can reach the location
	Raw                 string
	*Snippet
}

// Regexp is a regular expression that may use features which package regexp does not support.
type Regexp interface {
	// Groups returns the match and its capture groups, or nil if there is no match. It returns an error if matching takes
	// too long.
	Groups(text string) ([]string, error)
	// Work returns how many steps Groups takes for text at most, or 0 if a timeout limits it instead.
	Work(text string) int
	// Names returns the names of the capture groups.
	Names() []string
}

// SnippetSettings holds the directives that nested blocks inherit.
type SnippetSettings struct {
	// Headers holds the response headers to set. For the outermost block of a configuration-snippet, they are stored in
	// RoutePolicy.ResponseHeaders instead.
	Headers       []Header
	InputHeaders  []Header // request headers that are set before access control
	HiddenHeaders []string // backend response headers that are not passed to the client
	Expires       *Expires
	DefaultType   string // Content-Type of the responses that the proxy sends itself
	AddressRules  []AddressRule
	SkipAccessLog bool

	ProxyPassHeaders []Header   // request headers for the server of a ProxyPass
	SubFilter        *SubFilter // may be nil
}

// Expires is an nginx "expires" directive, which says how long clients may cache a response.
type Expires struct {
	Off     bool
	Seconds int    // a negative value forbids caching
	Date    string // a fixed date; if empty, the response expires after Seconds
}

// ResponseMatch selects the responses that get a header. An empty list matches all responses.
type ResponseMatch struct {
	Statuses []int
	Types    []string // lower-case media types, without parameters
}

// ControllerSnippets holds the snippets from the ConfigMap of ingress-nginx. Each field may be nil.
type ControllerSnippets struct {
	HTTP, Server *Snippet
	Maps         map[string]*VariableMap // by variable name
}

// Inherit returns the block's settings, completed with those that it inherits from the enclosing block.
func (s SnippetSettings) Inherit(outer SnippetSettings) SnippetSettings {
	s.Headers = InheritHeaders(outer.Headers, s.Headers)
	s.InputHeaders = slices.Concat(outer.InputHeaders, s.InputHeaders)
	s.Expires = cmp.Or(s.Expires, outer.Expires)
	s.DefaultType = cmp.Or(s.DefaultType, outer.DefaultType)
	s.SkipAccessLog = s.SkipAccessLog || outer.SkipAccessLog
	s.SubFilter = s.SubFilter.inheritFrom(outer.SubFilter)

	// These lists are inherited only if the block has no entries of its own.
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

// InheritHeaders combines the headers of an outer and an inner block. As in nginx, a single add_header in the inner
// block hides all add_header directives of the outer block.
func InheritHeaders(outer, inner []Header) []Header {
	isAddHeader := func(h Header) bool { return h.Add }
	if slices.ContainsFunc(inner, isAddHeader) {
		outer = slices.DeleteFunc(slices.Clone(outer), isAddHeader)
	}
	return slices.Concat(outer, inner)
}

// Merge returns a block with the directives of s followed by those of next. Either may be nil.
func (s *Snippet) Merge(next *Snippet) *Snippet {
	if s == nil || next == nil {
		return cmp.Or(s, next)
	}

	merged := &Snippet{
		Steps:            slices.Concat(s.Steps, next.Steps),
		Locations:        slices.Concat(s.Locations, next.Locations),
		AuthSteps:        s.AuthSteps,
		ProxyPasses:      slices.Concat(s.ProxyPasses, next.ProxyPasses),
		FailClosedReason: cmp.Or(s.FailClosedReason, next.FailClosedReason),
		SnippetSettings:  next.Inherit(s.SnippetSettings),
	}

	// Within one block, these directives add up instead of overriding each other.
	merged.Headers = slices.Concat(s.Headers, next.Headers)
	merged.HiddenHeaders = slices.Concat(s.HiddenHeaders, next.HiddenHeaders)
	merged.AddressRules = slices.Concat(s.AddressRules, next.AddressRules)
	merged.ProxyPassHeaders = slices.Concat(s.ProxyPassHeaders, next.ProxyPassHeaders)
	merged.SubFilter = s.SubFilter.mergeWith(next.SubFilter)
	return merged
}

// DependsOnRequest reports whether the snippet has steps or locations, which must be evaluated for each request. s may
// be nil.
func (s *Snippet) DependsOnRequest() bool {
	return s != nil && len(s.Steps)+len(s.Locations)+len(s.AuthSteps) > 0
}

// MayReject reports whether the snippet may keep some requests from reaching the backends. s may be nil.
func (s *Snippet) MayReject() bool {
	if s == nil {
		return false
	}
	if s.FailClosedReason != "" || s.ProxyPass != nil || len(s.Locations) > 0 {
		return true
	}

	return slices.ContainsFunc(s.Steps, func(step SnippetStep) bool {
		// A rewrite without "break" may send the request to another location.
		mayLeaveLocation := step.Rewrite != nil && !step.Rewrite.Break
		return step.Return != nil || mayLeaveLocation || (step.If != nil && step.If.Then.MayReject())
	})
}

// MayRewrite reports whether a step of the snippet may change the path of a request. s may be nil.
func (s *Snippet) MayRewrite() bool {
	return s != nil && slices.ContainsFunc(s.Steps, func(step SnippetStep) bool {
		return step.Rewrite != nil || (step.If != nil && step.If.Then.MayRewrite())
	})
}

// FailClosedReasons returns the snippet's FailClosedReason or, if it has none, those of its nested blocks. s may be
// nil.
func (s *Snippet) FailClosedReasons() []string {
	if s == nil {
		return nil
	}
	if s.FailClosedReason != "" {
		return []string{s.FailClosedReason}
	}

	var reasons []string
	for _, step := range slices.Concat(s.Steps, s.AuthSteps) {
		if step.If != nil {
			reasons = append(reasons, step.If.Then.FailClosedReasons()...)
		}
	}
	for _, location := range s.Locations {
		reasons = append(reasons, location.FailClosedReasons()...)
	}
	return reasons
}

// String returns a short, human-readable summary of the snippet.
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

// VariableMap is an nginx "map" or "geo" block, which computes a variable from other variables. It can refer only to
// maps that were defined before it.
type VariableMap struct {
	Source   Template
	Exact    map[string]Template // by the lower-case value of Source
	Patterns []MapPattern
	Ranges   map[netip.Prefix]Template // used if Source is an IP address; the longest prefix wins
	Default  Template
}

// MapPattern is an entry of a VariableMap that matches values by regular expression.
type MapPattern struct {
	Pattern *regexp.Regexp
	Result  Template // may refer to the capture groups of Pattern
}

// Value computes the map's variable for one request. lookup returns the values of other variables. m may be nil.
func (m *VariableMap) Value(e *Expander, lookup func(variable string) string) string {
	if m == nil {
		return ""
	}

	// As in nginx, exact values come first, then address ranges or patterns, and then the default.
	source := e.Expand(m.Source, lookup)
	if result, ok := m.Exact[strings.ToLower(source)]; ok {
		return e.Expand(result, lookup)
	}
	if result, ok := m.matchRange(source); ok {
		return e.Expand(result, lookup)
	}

	for _, p := range m.Patterns {
		groups := p.Pattern.FindStringSubmatch(source)
		if groups != nil && source != "" {
			return p.expandResult(e, groups, lookup)
		}
	}
	return e.Expand(m.Default, lookup)
}

// matchRange returns the entry in Ranges with the longest prefix that contains source, if source is an IP address.
func (m *VariableMap) matchRange(source string) (Template, bool) {
	addr, err := netip.ParseAddr(source)
	if err != nil || len(m.Ranges) == 0 {
		return nil, false
	}

	addr = addr.Unmap()
	for bits := addr.BitLen(); bits >= 0; bits-- {
		prefix, _ := addr.Prefix(bits)
		if result, ok := m.Ranges[prefix]; ok {
			return result, true
		}
	}
	return nil, false
}

// expandResult expands Result for a match of Pattern. Numbered and named capture groups come from groups, and all other
// variables from lookup.
func (p MapPattern) expandResult(e *Expander, groups []string, lookup func(variable string) string) string {
	return e.Expand(p.Result, func(name string) string {
		// A name other than $0 to $9 may be a named capture group.
		index := p.Pattern.SubexpIndex(strings.TrimPrefix(name, SetVariablePrefix))
		if IsCaptureGroup(name) {
			index = int(name[0] - '0')
		}
		if index < 0 {
			return lookup(name)
		}

		// $0 to $9 are empty if the pattern has fewer groups.
		padded := append(groups, make([]string, 10)...)
		return padded[index]
	})
}
