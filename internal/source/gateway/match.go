package gateway

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"k8s.io/utils/ptr"
	v1 "sigs.k8s.io/gateway-api/apis/v1"

	"minato/internal/model"
	"minato/internal/text/redact"
	"minato/internal/text/regexsize"
)

// The types of matches.
const (
	matchExact  = "Exact"
	matchPrefix = "PathPrefix"
	matchRegex  = "RegularExpression"
)

// readHTTPMatch reads a match. ok is false if nobody can say which requests it is for.
func (r *ruleReader) readHTTPMatch(api v1.HTTPRouteMatch) (m model.RouteMatch, ok bool) {
	path := ptr.Deref(api.Path, v1.HTTPPathMatch{})
	m = model.RouteMatch{Path: stringOr(path.Value, "/"), Method: stringOr(api.Method, "")}
	switch kind := stringOr(path.Type, matchPrefix); kind {
	case matchExact, matchPrefix:
		if kind == matchExact {
			m.Type = model.PathExact
		}
		ok = r.checkPath(m.Path)
		if !ok {
			return m, false
		}
	case matchRegex:
		m.Type, m.Regexp = model.PathRegex, r.compileRegex("", m.Path)
		ok = m.Regexp != nil
	default:
		r.failUnsupported("a path cannot be matched by the type %s", kind)
	}

	for _, h := range api.Headers {
		ok = r.addValueMatch(&m.Headers, strings.ToLower(string(h.Name)), h.Value, stringOr(h.Type, matchExact)) && ok
	}

	for _, q := range api.QueryParams {
		ok = r.addValueMatch(&m.Query, string(q.Name), q.Value, stringOr(q.Type, matchExact)) && ok
	}
	return m, ok
}

// widenMatch makes a match that could not be read take at least the requests that it was meant for, as far as the beginning
// of its path tells. It already lacks its unreadable conditions.
func widenMatch(m *model.RouteMatch) (ok bool) {
	if m.Type == model.PathRegex && m.Regexp == nil {
		start := strings.TrimPrefix(m.Path, "^")
		if end := strings.IndexAny(start, `\.+*?()|[]{}^$`); end >= 0 {
			if strings.Contains("*?{", start[end:end+1]) { // the character before it is optional
				end = max(0, end-1)
			}
			start = strings.ToValidUTF8(start[:end], "")
		}
		m.Regexp, _ = regexp.Compile("^" + regexp.QuoteMeta(start))
	}
	return m.Type != model.PathRegex || m.Regexp != nil
}

// checkPath reports whether a path of a match or a filter can be that of a request.
func (r *ruleReader) checkPath(path string) bool {
	valid := strings.HasPrefix(path, "/") && !ambiguousPath.MatchString(path)
	if !valid {
		r.failUnsupported("path %q must begin with a slash, and have no backslash, control character or step such as ..", path)
	}
	return valid
}

// ambiguousPath matches the paths that backends read in several ways, with or without escapes.
var ambiguousPath = regexp.MustCompile(
	`(?i)[\\\x00-\x1f\x7f]|%5c|%[01][0-9a-f]|%7f|(/|%2f)(\.|%2e){1,2}($|/|%2f|;|%3b)`)

func (r *ruleReader) readGRPCMatch(api v1.GRPCRouteMatch) (m model.RouteMatch, ok bool) {
	given := ptr.Deref(api.Method, v1.GRPCMethodMatch{})
	service := stringOr(given.Service, "")
	method := stringOr(given.Method, "")
	m = model.RouteMatch{Path: "/" + service, ServiceLength: len(service), MethodLength: len(method)}
	switch kind := stringOr(given.Type, matchExact); {
	case kind == matchRegex:
		m.Type, m.Path = model.PathRegex, "/"+pathSegmentRegex(service)+"/"+pathSegmentRegex(method)
	case kind != matchExact:
		r.failUnsupported("a method cannot be matched by the type %s", kind)
		return m, false
	case method != "" && service == "":
		m.Type, m.Path = model.PathRegex, "/[^/]+/"+regexp.QuoteMeta(method)
	case method != "":
		m.Type = model.PathExact
		m.Path = m.Path + "/" + method
	}

	if m.Type == model.PathRegex {
		m.Regexp = r.compileRegex("", m.Path)
		ok = m.Regexp != nil
	} else {
		ok = r.checkPath(m.Path)
	}

	for _, h := range api.Headers {
		ok = r.addValueMatch(&m.Headers, strings.ToLower(string(h.Name)), h.Value, stringOr(h.Type, matchExact)) && ok
	}
	return m, ok
}

// pathSegmentRegex returns the expression for a service or a method as a part of that for the path.
func pathSegmentRegex(expression string) string {
	expression = strings.TrimPrefix(expression, "^")
	if !strings.HasSuffix(expression, `\$`) {
		expression = strings.TrimSuffix(expression, "$")
	}
	return "(?:" + cmp.Or(expression, "[^/]+") + ")"
}

// addValueMatch adds the match of a header or an argument. Of several with the same name, only the first one counts.
func (r *ruleReader) addValueMatch(matches *[]model.ValueMatch, name, value, kind string) (ok bool) {
	if slices.ContainsFunc(*matches, func(v model.ValueMatch) bool { return v.Name == name }) {
		return true
	}

	v := model.ValueMatch{Name: name, Value: value}
	switch kind {
	case matchExact:
	case matchRegex:
		v.Regexp = r.compileRegex(name, value)
		if v.Regexp == nil {
			return false
		}
	default:
		r.failUnsupported("%s cannot be matched by the type %s", name, kind)
		return false
	}

	*matches = append(*matches, v)
	return true
}

// compileRegex returns an expression of RE2 that matches whole values, as Envoy's do; nil after a failure. name is that of
// the header or the argument, and is empty for a path.
func (r *ruleReader) compileRegex(name, expression string) *regexp.Regexp {
	if r.regexSize <= regexsize.Max {
		r.regexSize += regexsize.Estimate(expression)
	}
	if r.regexSize > regexsize.Max {
		r.failUnsupported("the regular expressions of the route have more than %d steps together", regexsize.Max)
		return nil
	}

	compiled, err := regexp.Compile(expression) // alone first: "a)|(b" would be valid in parentheses
	if err == nil {
		compiled, err = regexp.Compile("^(?:" + expression + ")$")
	}

	if err != nil {
		shown := strconv.Quote(expression)
		if name != "" {
			shown = fmt.Sprintf("the value %q for %s", redact.Value(name, expression), name)
		}
		r.failUnsupported("%s is no regular expression of RE2: %s", shown, redact.ParseError(err))
	}
	return compiled
}
