package table

import (
	"cmp"
	"regexp"
	"strings"

	"minato/internal/model"
	"minato/internal/text/redact"
)

// Match says which requests of a host a rule is for. The zero value is for all.
type Match struct {
	Type model.PathType
	// Path has the form of Path.Normalized. A prefix has no "/" at its end, so "" is every path. With PathRegex, it is the
	// expression as people see it.
	Path   string
	Regexp *regexp.Regexp // only with PathRegex
	// Backtracking is an expression that RE2 lacks; nil: none. Regexp then matches at least its paths.
	Backtracking model.Regexp
	Conditions   []Condition // all must hold
}

// Matches reports whether a request is for the rule. path has the form of Path.Normalized.
func (m *Match) Matches(path string, vars Variables) bool {
	if !m.MatchesPath(path) {
		return false
	}
	for _, c := range m.Conditions {
		if !c.isMet(vars) {
			return false
		}
	}
	return true
}

// MatchesPath is Matches without the conditions.
func (m *Match) MatchesPath(path string) bool {
	switch m.Type {
	case model.PathExact:
		return path == m.Path
	case model.PathStringPrefix:
		return strings.HasPrefix(path, m.Path)
	case model.PathRegex:
		if matches := m.Regexp.MatchString(path); !matches || m.Backtracking == nil {
			return matches
		}
		groups, err := m.Backtracking.Groups(path)
		return groups != nil || err != nil // then no later rule gets the request, and Lookup refuses it
	}

	rest, ok := strings.CutPrefix(path, m.Path)
	return ok && (rest == "" || rest[0] == '/')
}

// Condition is what a rule asks of a request beside its host and path. It never holds for a part that is absent or
// empty.
type Condition struct {
	Variable string // see Variables
	Value    string
	Pattern  *regexp.Regexp // that the value has to match; nil: it has to be Value
}

const methodVariable = "request_method"

// MethodCondition returns the condition that a request has this method.
func MethodCondition(method string) Condition {
	return Condition{Variable: methodVariable, Value: method}
}

// HeaderCondition returns the condition that a header has this value. At the port of a Gateway, the values of a
// repeated header are joined by commas. For an Ingress the first one counts, and "_" in the name stands for "-", as in
// nginx.
func HeaderCondition(name, value string) Condition {
	return Condition{Variable: "http_" + name, Value: value}
}

// QueryCondition returns the condition that the first argument of the query with a name has this value. At the port of
// a Gateway, both are compared without their escapes, and case matters.
func QueryCondition(name, value string) Condition {
	return Condition{Variable: "arg_" + name, Value: value}
}

// CookieCondition returns the condition that a cookie has this value.
func CookieCondition(name, value string) Condition {
	return Condition{Variable: "cookie_" + name, Value: value}
}

// WithPattern returns the condition with a pattern in place of its value.
func (c Condition) WithPattern(pattern *regexp.Regexp) Condition {
	return Condition{Variable: c.Variable, Pattern: pattern}
}

func (c Condition) isMet(value Variables) bool {
	v := value(c.Variable)
	return v != "" && (v == c.Value || (c.Pattern != nil && c.Pattern.MatchString(v)))
}

// String has the value even if that is a credential, so it tells conditions apart. People get Redacted.
func (c Condition) String() string {
	return c.formatWith(func(_, value string) string { return value })
}

// Redacted is like String, but hides a value that may be a credential.
func (c Condition) Redacted() string { return c.formatWith(redact.Value) }

func (c Condition) formatWith(show func(name, value string) string) string {
	kind, name, _ := strings.Cut(c.Variable, "_")
	what := map[string]string{"http": "header " + name, "cookie": "cookie " + name, "arg": "argument " + name}[kind]
	if c.Pattern != nil {
		return cmp.Or(what, name) + "~" + show(name, c.Pattern.String())
	}
	return cmp.Or(what, name) + "=" + show(name, c.Value)
}
