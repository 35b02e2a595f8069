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

// httpMatch reads a match. ok is false if nobody can say which requests it is for.
func (r *ruleReader) httpMatch(api v1.HTTPRouteMatch) (m model.RouteMatch, ok bool) {
	path := ptr.Deref(api.Path, v1.HTTPPathMatch{})
	m = model.RouteMatch{Path: text(path.Value, "/"), Method: text(api.Method, "")}
	switch kind := text(path.Type, matchPrefix); kind {
	case matchExact, matchPrefix:
		if kind == matchExact {
			m.Type = model.PathExact
		}
		ok = r.validPath(m.Path)
		if !ok {
			return m, false
		}
	case matchRegex:
		m.Type, m.Regexp = model.PathRegex, r.compile("", m.Path)
		ok = m.Regexp != nil
	default:
		r.unsupported("a path cannot be matched by the type %s", kind)
	}

	for _, h := range api.Headers {
		ok = r.addValue(&m.Headers, strings.ToLower(string(h.Name)), h.Value, text(h.Type, matchExact)) && ok
	}

	for _, q := range api.QueryParams {
		ok = r.addValue(&m.Query, string(q.Name), q.Value, text(q.Type, matchExact)) && ok
	}
	return m, ok
}

// widen makes a match that could not be read take at least the requests that it was meant for, as far as the beginning
// of its path tells. It already lacks its unreadable conditions.
func widen(m *model.RouteMatch) (ok bool) {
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

// validPath reports whether a path of a match or a filter can be that of a request.
func (r *ruleReader) validPath(path string) bool {
	valid := strings.HasPrefix(path, "/") && !ambiguousPath.MatchString(path)
	if !valid {
		r.unsupported("path %q must begin with a slash, and have no backslash, control character or step such as ..", path)
	}
	return valid
}

// ambiguousPath matches the paths that backends read in several ways, with or without escapes.
var ambiguousPath = regexp.MustCompile(
	`(?i)[\\\x00-\x1f\x7f]|%5c|%[01][0-9a-f]|%7f|(/|%2f)(\.|%2e){1,2}($|/|%2f|;|%3b)`)

func (r *ruleReader) grpcMatch(api v1.GRPCRouteMatch) (m model.RouteMatch, ok bool) {
	given := ptr.Deref(api.Method, v1.GRPCMethodMatch{})
	service := text(given.Service, "")
	method := text(given.Method, "")
	m = model.RouteMatch{Path: "/" + service, ServiceLength: len(service), MethodLength: len(method)}
	switch kind := text(given.Type, matchExact); {
	case kind == matchRegex:
		m.Type, m.Path = model.PathRegex, "/"+element(service)+"/"+element(method)
	case kind != matchExact:
		r.unsupported("a method cannot be matched by the type %s", kind)
		return m, false
	case method != "" && service == "":
		m.Type, m.Path = model.PathRegex, "/[^/]+/"+regexp.QuoteMeta(method)
	case method != "":
		m.Type = model.PathExact
		m.Path = m.Path + "/" + method
	}

	if m.Type == model.PathRegex {
		m.Regexp = r.compile("", m.Path)
		ok = m.Regexp != nil
	} else {
		ok = r.validPath(m.Path)
	}

	for _, h := range api.Headers {
		ok = r.addValue(&m.Headers, strings.ToLower(string(h.Name)), h.Value, text(h.Type, matchExact)) && ok
	}
	return m, ok
}

// element returns the expression for a service or a method as a part of that for the path.
func element(expression string) string {
	expression = strings.TrimPrefix(expression, "^")
	if !strings.HasSuffix(expression, `\$`) {
		expression = strings.TrimSuffix(expression, "$")
	}
	return "(?:" + cmp.Or(expression, "[^/]+") + ")"
}

// addValue adds the match of a header or an argument. Of several with the same name, only the first one counts.
func (r *ruleReader) addValue(to *[]model.ValueMatch, name, value, kind string) (ok bool) {
	if slices.ContainsFunc(*to, func(v model.ValueMatch) bool { return v.Name == name }) {
		return true
	}

	v := model.ValueMatch{Name: name, Value: value}
	switch kind {
	case matchExact:
	case matchRegex:
		v.Regexp = r.compile(name, value)
		if v.Regexp == nil {
			return false
		}
	default:
		r.unsupported("%s cannot be matched by the type %s", name, kind)
		return false
	}

	*to = append(*to, v)
	return true
}

// compile returns an expression of RE2 that matches whole values, as Envoy's do; nil after a failure. name is that of
// the header or the argument, and is empty for a path.
func (r *ruleReader) compile(name, expression string) *regexp.Regexp {
	if r.regexSize <= regexsize.Max {
		r.regexSize += regexsize.Estimate(expression)
	}
	if r.regexSize > regexsize.Max {
		r.unsupported("the regular expressions of the route have more than %d steps together", regexsize.Max)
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
		r.unsupported("%s is no regular expression of RE2: %s", shown, redact.ParseError(err))
	}
	return compiled
}
