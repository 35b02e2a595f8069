package filter

import (
	"fmt"
	"net/url"
	"slices"
	"strings"

	"minato/internal/model"
	"minato/internal/route/table"
)

// ruleVariables have no value for a request without a rule.
var ruleVariables = []string{"namespace", "ingress_name", "location_path", "service_name", "service_port"}

// value returns the value of a variable for the request, as nginx defines it.
func (x *exchange) value(name string) string {
	r, args := x.in, strings.TrimPrefix(x.in.Query, "?")
	switch name {
	case "scheme", "pass_access_scheme":
		return x.scheme
	case "host":
		return table.Hostname(r.Host)
	case "http_host":
		return r.Host
	case "best_http_host":
		return x.host
	case "request_uri":
		return x.uri()
	case "escaped_request_uri":
		return url.QueryEscape(x.uri())
	case "uri":
		return x.path.Match
	case "args", "query_string":
		return args
	case "is_args":
		if args != "" {
			return "?"
		}
		return ""
	case "and_args": // none of nginx's: the query for an address that has one
		if args != "" {
			return "&" + args
		}
		return ""
	case "remote_addr", "binary_remote_addr":
		return x.client
	case "request_method":
		return r.Method
	case "server_port", "pass_server_port":
		return x.port
	case "proxy_add_x_forwarded_for":
		return strings.Join(append(slices.Collect(r.Header.Values("X-Forwarded-For")), x.client), ", ")
	case "req_id", "request_id":
		return x.requestID()
	case "remote_user":
		user, _, _ := r.Header.BasicAuth()
		return user
	}
	if x.rule == nil && (len(name) == 1 || slices.Contains(ruleVariables, name)) {
		return ""
	}
	switch name {
	case "namespace":
		return x.rule.Source.Namespace
	case "ingress_name":
		return x.rule.Source.Name
	case "location_path":
		return x.rule.Written
	case "service_name":
		return x.rule.Pool().Service.Name
	case "service_port":
		return x.rule.Pool().ServicePort()
	}
	kind, rest, _ := strings.Cut(name, "_")
	switch kind {
	case "http":
		if x.gateway != nil {
			return x.field(rest)
		}
		return r.Header.Get(strings.ReplaceAll(rest, "_", "-"))
	case "upstream": // the server of auth-url: upstream_http_NAME
		return x.authHeader.Get(strings.ReplaceAll(strings.TrimPrefix(rest, "http_"), "_", "-"))
	case "arg":
		if x.gateway != nil {
			return argument(args, rest)
		}
		return rawArgument(args, rest)
	case "ssl":
		return x.tlsValue(rest)
	case "cookie":
		return r.Header.Cookie(rest)
	}
	if groups := x.rule.Groups(x.path); len(name) == 1 && int(name[0]-'0') < len(groups) {
		return groups[name[0]-'0']
	}
	return ""
}

// escaped returns the value of a variable for the address of a redirect.
func (x *exchange) escaped(name string) string {
	if name == "uri" || len(name) == 1 { // a group of the path
		return table.Escape(x.value(name))
	}
	return x.value(name)
}

// escapeArgument escapes some characters of a part of a path that goes into a query, besides spaces, control characters
// and those outside of ASCII.
func escapeArgument(text, special string) string {
	var b strings.Builder
	for _, c := range []byte(text) {
		if c <= ' ' || c >= 0x7f || strings.IndexByte(special, c) >= 0 {
			fmt.Fprintf(&b, "%%%02X", c)
		} else {
			b.WriteByte(c)
		}
	}
	return b.String()
}

// escapedQuery returns the value of a variable for the query of an address.
func (x *exchange) escapedQuery(name string) string {
	value := x.value(name)
	if name == "uri" || len(name) == 1 { // a part of the path
		if plain, err := url.PathUnescape(value); err == nil {
			value = plain
		}
		// nginx escapes only if the path has an escape or a plus, so "/a&b" gives two arguments and "/a%26b" gives one.
		if !strings.ContainsAny(x.in.Path, "%+") {
			return escapeArgument(value, "#")
		}
		return escapeArgument(value, "\"#%&+;<>?\\^`{|}")
	}
	return strings.ReplaceAll(value, " ", "%20") // a space would end the address
}

// address returns the address of a redirect.
func (x *exchange) address(t model.Text) string {
	for i, part := range t {
		if strings.Contains(part.Literal, "?") {
			return t[:i+1].Expand(x.escaped) + t[i+1:].Expand(x.escapedQuery)
		}
	}
	return t.Expand(x.escaped)
}

// uri returns the path and the query as the backend gets them without a rewrite. nginx has them as the client wrote
// them, but a server for authentication that is asked for "/public/../admin" must not answer for another path than
// "/admin".
func (x *exchange) uri() string { return x.path.Escaped + x.in.Query }

// rawArgument returns an argument of a query as it is written there.
func rawArgument(query, name string) string {
	for part := range strings.SplitSeq(query, "&") {
		if key, value, _ := strings.Cut(part, "="); strings.EqualFold(key, name) {
			return value
		}
	}
	return ""
}

// field returns a header of the request as routes match it.
func (x *exchange) field(name string) string {
	if strings.EqualFold(name, "Host") {
		return x.in.Host
	}
	return x.in.Header.JoinBy(name, ",")
}

// argument returns the first argument of a query with a name, without escapes. A malformed escape stands for itself.
func argument(query, name string) string {
	unescape := func(text string) string {
		if plain, err := url.QueryUnescape(text); err == nil {
			return plain
		}
		return text
	}
	for part := range strings.SplitSeq(query, "&") {
		if key, value, _ := strings.Cut(part, "="); unescape(key) == name {
			return unescape(value)
		}
	}
	return ""
}
