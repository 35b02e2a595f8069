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
	"minato/internal/text/pcre"
	"minato/internal/text/redact"
	"minato/internal/text/regexsize"
)

// Match types, as the Gateway API spells them.
const (
	matchExact  = "Exact"
	matchPrefix = "PathPrefix"
	matchRegex  = "RegularExpression"
)

// readHTTPMatch converts an HTTPRoute match. ok is false if part of it is invalid, so that it is unknown which requests
// it should select.
func (r *ruleReader) readHTTPMatch(api v1.HTTPRouteMatch) (match model.RouteMatch, ok bool) {
	path := ptr.Deref(api.Path, v1.HTTPPathMatch{})
	match = model.RouteMatch{Path: stringOr(path.Value, "/"), Method: stringOr(api.Method, "")}

	matchType := stringOr(path.Type, matchPrefix)
	switch matchType {
	case matchExact, matchPrefix:
		if matchType == matchExact {
			match.Type = model.PathExact
		}
		ok = r.checkPath(match.Path)
		if !ok {
			return match, false
		}
	case matchRegex:
		match.Type = model.PathRegex
		match.Regexp = r.compileRegex("", match.Path)
		ok = match.Regexp != nil
	default:
		r.failUnsupported("a path cannot be matched by the type %s", matchType)
	}

	// Read all header and query conditions, even after an invalid one. addMatch may still use the valid ones.
	for _, header := range api.Headers {
		name := strings.ToLower(string(header.Name))
		valid := r.addValueMatch(&match.Headers, name, header.Value, stringOr(header.Type, matchExact))
		ok = ok && valid
	}

	for _, param := range api.QueryParams {
		valid := r.addValueMatch(&match.Query, string(param.Name), param.Value, stringOr(param.Type, matchExact))
		ok = ok && valid
	}
	return match, ok
}

// widenMatch changes an invalid match so that it selects at least the requests that the user intended. If the path
// regex is invalid, only its literal prefix is matched: "/admin/(" becomes "^/admin/". The caller has already dropped
// invalid header and query conditions. widenMatch reports whether the result is usable.
func widenMatch(match *model.RouteMatch) bool {
	if match.Type != model.PathRegex || match.Regexp != nil {
		return true
	}

	prefix := strings.TrimPrefix(match.Path, "^")
	if pcre.MayHaveTopLevelAlternation(prefix) {
		prefix = "" // the alternatives need not share a prefix
	}

	if end := strings.IndexAny(prefix, `\.+*?()|[]{}^$`); end >= 0 {
		if strings.Contains("*?{", prefix[end:end+1]) { // a quantifier can make the previous character optional
			end = max(0, end-1)
		}
		prefix = strings.ToValidUTF8(prefix[:end], "")
	}

	match.Regexp, _ = regexp.Compile("^" + regexp.QuoteMeta(prefix))
	return match.Regexp != nil
}

// checkPath reports whether the path of a match or filter is absolute and unambiguous. If not, it fails the rule.
func (r *ruleReader) checkPath(path string) bool {
	valid := strings.HasPrefix(path, "/") && !ambiguousPathPattern.MatchString(path)
	if !valid {
		r.failUnsupported("path %q must begin with a slash, and have no backslash, control character or step such as ..",
			path)
	}
	return valid
}

// ambiguousPathPattern matches backslashes, control characters and dot segments, whether escaped or not. Backends
// disagree on the meaning of such paths.
var ambiguousPathPattern = regexp.MustCompile(
	`(?i)[\\\x00-\x1f\x7f]|%5c|%[01][0-9a-f]|%7f|(/|%2f)(\.|%2e){1,2}($|/|%2f|;|%3b)`)

// readGRPCMatch converts a GRPCRoute match to a match on the path /service/method. ok is false if part of it is
// invalid.
func (r *ruleReader) readGRPCMatch(api v1.GRPCRouteMatch) (match model.RouteMatch, ok bool) {
	methodMatch := ptr.Deref(api.Method, v1.GRPCMethodMatch{})
	service := stringOr(methodMatch.Service, "")
	method := stringOr(methodMatch.Method, "")
	// Without a method, the match is the path prefix "/SERVICE". The cases below refine that.
	match = model.RouteMatch{Path: "/" + service, ServiceLength: len(service), MethodLength: len(method)}

	matchType := stringOr(methodMatch.Type, matchExact)
	switch {
	case matchType == matchRegex:
		match.Type = model.PathRegex
		match.Path = "/" + pathSegmentRegex(service) + "/" + pathSegmentRegex(method)
	case matchType != matchExact:
		r.failUnsupported("a method cannot be matched by the type %s", matchType)
		return match, false
	case method != "" && service == "": // match the method in any service
		match.Type = model.PathRegex
		match.Path = "/[^/]+/" + regexp.QuoteMeta(method)
	case method != "":
		match.Type = model.PathExact
		match.Path += "/" + method
	}

	if match.Type == model.PathRegex {
		match.Regexp = r.compileRegex("", match.Path)
		ok = match.Regexp != nil
	} else {
		ok = r.checkPath(match.Path)
	}

	for _, header := range api.Headers {
		name := strings.ToLower(string(header.Name))
		valid := r.addValueMatch(&match.Headers, name, header.Value, stringOr(header.Type, matchExact))
		ok = ok && valid
	}
	return match, ok
}

// pathSegmentRegex strips the anchors from the regex for a gRPC service or method, so that it can be embedded in the
// regex for the whole path. An empty regex matches any segment.
func pathSegmentRegex(expression string) string {
	expression = strings.TrimPrefix(expression, "^")
	if !strings.HasSuffix(expression, `\$`) {
		expression = strings.TrimSuffix(expression, "$")
	}
	return "(?:" + cmp.Or(expression, "[^/]+") + ")"
}

// addValueMatch appends a header or query parameter match, and reports whether it is valid. If several matches have the
// same name, only the first one counts.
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

// compileRegex compiles an RE2 expression that must match the whole value, as in Envoy. On an error it fails the rule
// and returns nil. name is the header or query parameter being matched, or empty for a path.
func (r *ruleReader) compileRegex(name, expression string) *regexp.Regexp {
	// The size limit applies to the sum of all regular expressions in the route.
	if r.regexSize <= regexsize.MaxPerObject {
		r.regexSize += regexsize.Estimate(expression)
	}
	if r.regexSize > regexsize.MaxPerObject {
		r.failUnsupported("the regular expressions of the route have more than %d steps together", regexsize.MaxPerObject)
		return nil
	}

	expansion := regexsize.Expansion(expression)
	r.regexExpansion += expansion
	if expansion > 0 && !r.isWithinQuota {
		r.failUnsupported("a regular expression is too large: %s", regexsize.QuotaReason)
		return nil
	}

	// Validate the expression before wrapping it in parentheses, which would make the invalid "a)|(b" valid.
	compiled, err := regexp.Compile(expression)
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
