package table

import (
	"regexp"
	"strings"

	"minato/internal/model"
	"minato/internal/text/redact"
)

// Match describes which requests of a host a rule applies to. The zero value matches all requests.
type Match struct {
	Type model.PathType
	// Path is normalized like Path.Normalized. A prefix has no trailing slash, so "" matches every path. With PathRegex,
	// it is the expression as shown to users.
	Path   string
	Regexp *regexp.Regexp // set only with PathRegex
	// BacktrackingRegexp is set if the expression needs features that RE2 lacks, such as lookahead. Regexp is then only a
	// quick filter that matches at least the same paths.
	BacktrackingRegexp model.Regexp
	Conditions         []Condition // all must be met
}

// Matches reports whether a request matches the path and all conditions. path must be normalized like Path.Normalized.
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

// MatchesPath is like Matches, but ignores the conditions.
func (m *Match) MatchesPath(path string) bool {
	switch m.Type {
	case model.PathExact:
		return path == m.Path
	case model.PathStringPrefix:
		return strings.HasPrefix(path, m.Path)
	case model.PathRegex:
		if !m.Regexp.MatchString(path) {
			return false
		}
		if m.BacktrackingRegexp == nil {
			return true
		}
		// If matching fails with an error, treat it as a match, so that no later rule gets the request. Lookup then answers
		// with status 500.
		groups, err := m.BacktrackingRegexp.Groups(path)
		return groups != nil || err != nil
	}

	// A Prefix path matches only whole segments: "/a" matches "/a/b", but not "/ab".
	rest, ok := strings.CutPrefix(path, m.Path)
	return ok && (rest == "" || rest[0] == '/')
}

// Condition is a requirement on a request's method, header, query parameter or cookie. It is never met by a missing or
// empty value.
type Condition struct {
	Variable string // the name to look up in Variables
	Value    string
	Pattern  *regexp.Regexp // if set, the value must match it instead of being equal to Value
}

const methodVariable = "request_method"

// MethodCondition returns the condition that a request has this method.
func MethodCondition(method string) Condition {
	return Condition{Variable: methodVariable, Value: method}
}

// HeaderCondition returns the condition that a header has this value. On a Gateway port, the values of a repeated
// header are joined by commas. For an Ingress, only the first value counts and "_" in the name matches "-", as in
// nginx.
func HeaderCondition(name, value string) Condition {
	return Condition{Variable: "http_" + name, Value: value}
}

// QueryCondition returns the condition that the first query parameter with this name has this value. On a Gateway port,
// name and value are compared unescaped and case-sensitively.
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

func (c Condition) isMet(vars Variables) bool {
	value := vars(c.Variable)
	if value == "" {
		return false
	}
	return value == c.Value || (c.Pattern != nil && c.Pattern.MatchString(value))
}

// String formats the condition with its value, even if that is a credential, so that different conditions have
// different strings. Use Redacted for output to users.
func (c Condition) String() string {
	return c.formatWith(func(_, value string) string { return value })
}

// Redacted is like String, but hides a value that may be a credential.
func (c Condition) Redacted() string { return c.formatWith(redact.Value) }

// formatWith describes the condition, passing its value or pattern through formatValue.
func (c Condition) formatWith(formatValue func(name, value string) string) string {
	kind, name, _ := strings.Cut(c.Variable, "_")
	subject := name
	switch kind {
	case "http":
		subject = "header " + name
	case "cookie":
		subject = "cookie " + name
	case "arg":
		subject = "argument " + name
	}

	if c.Pattern != nil {
		return subject + "~" + formatValue(name, c.Pattern.String())
	}
	return subject + "=" + formatValue(name, c.Value)
}
