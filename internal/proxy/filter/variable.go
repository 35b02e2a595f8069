package filter

import (
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"

	"minato/internal/model"
	"minato/internal/proxy/message"
	"minato/internal/route/table"
)

var errTooLong = errors.New("the values of variables are too long")

// expand returns a text with the values for the request.
func (x *exchange) expand(t model.Template) string { return x.texts.Expand(t, x.variable) }

// checkTexts refuses a request for which some text could not be expanded.
func checkTexts(x *exchange) bool {
	return x.texts.LimitExceeded() &&
		x.refuse(http.StatusInternalServerError, "The variables in the rules for this address are too long.")
}

// value returns the value of a variable for the request, as nginx defines it.
func (x *exchange) value(name string) string {
	if x.rule != nil {
		if value, ok := x.rule.SnippetResult.Variable(name); ok {
			return value
		}
	}

	r := x.in
	switch name {
	case "scheme", "pass_access_scheme":
		return x.scheme
	case "host":
		return table.NormalizeHost(r.Host)
	case "http_host":
		return r.Host
	case "best_http_host":
		return x.host
	case "request_uri":
		return x.uri()
	case "escaped_request_uri":
		return url.QueryEscape(x.uri())
	case table.RawRequestURIVariable:
		return r.Path + r.Query
	case "uri", "document_uri":
		return x.path.Normalized
	case "remote_addr", "binary_remote_addr":
		return x.client
	case "request_method":
		return r.Method
	case "server_port", "pass_server_port", "pass_port":
		return x.port
	case "proxy_add_x_forwarded_for":
		return strings.Join(append(slices.Collect(r.Header.Values("X-Forwarded-For")), x.client), ", ")
	case "req_id", "request_id":
		return x.requestID()
	case "remote_user":
		user, _, _ := r.Header.BasicAuth()
		return user
	}

	if value, ok := x.rule.Variable(name); ok {
		return value
	}

	if x.gateway == nil {
		if value, ok := table.QueryVariable(r.Query, name); ok {
			return value
		}
	}

	kind, rest, _ := strings.Cut(name, "_")
	switch kind {
	case "http":
		if x.gateway != nil {
			return x.field(rest)
		}
		if x.class != nil {
			return x.rareValue(table.AllValuesPrefix + name)
		}
		return r.Header.Get(strings.ReplaceAll(rest, "_", "-"))
	case "arg":
		return argument(strings.TrimPrefix(r.Query, "?"), rest)
	case "ssl":
		return x.tlsValue(rest)
	case "cookie":
		return rawCookie(r.Header, rest)
	}

	if len(name) > 1 || x.rule == nil {
		return x.rareValue(name)
	}
	if groups := x.rule.CaptureGroups(x.path); int(name[0]-'0') < len(groups) {
		return groups[name[0]-'0']
	}
	return ""
}

// rareValue has the variables that mostly snippets use. Other parts of the proxy add a case for a prefix of their own,
// and an entry to knownVariables in package source/nginx.
func (x *exchange) rareValue(name string) string {
	r := x.in
	switch name {
	case "https":
		if r.Conn.TLS {
			return "on"
		}
	case "server_name":
		return table.NormalizeHost(r.Host)
	case "server_protocol":
		return r.Protocol
	case "request":
		return r.Method + " " + x.uri() + " " + r.Protocol
	case "realip_remote_addr":
		return r.Conn.PeerString
	case "content_type", "content_length":
		return r.Header.Get(dashes.Replace(name))
	case "connection_upgrade":
		if x.upgrade() != "" {
			return "upgrade"
		}
	case "msec":
		return fmt.Sprintf("%.3f", float64(time.Now().UnixMilli())/1000)
	case "time_iso8601":
		return time.Now().Format("2006-01-02T15:04:05-07:00")
	case "status":
		return fmt.Sprintf("%03d", x.response.Status)
	case "literal_dollar":
		return "$"
	}

	var rest string
	begins := func(prefix string) (ok bool) {
		rest, ok = strings.CutPrefix(name, prefix)
		return ok
	}

	switch {
	case name == table.AllValuesPrefix+"http_cookie":
		return r.Header.JoinWith("Cookie", "; ")
	case begins(table.AllValuesPrefix + "http_"):
		return x.fields(rest, ", ")
	case begins("sent_http_"):
		return x.response.Header.Join(dashes.Replace(rest))
	case name == "upstream_http_set_cookie": // a browser would read a list as one cookie with broken attributes
		return x.authHeader.Get("Set-Cookie")
	case begins("upstream_http_"): // of the server of auth-url
		return x.authHeader.Join(dashes.Replace(rest))
	case begins("upstream_cookie_"):
		for line := range x.authHeader.Values("Set-Cookie") {
			if value, ok := strings.CutPrefix(line, rest+"="); ok {
				value, _, _ = strings.Cut(value, ";")
				return value
			}
		}
	case begins(model.MapVariablePrefix) && x.class != nil:
		return x.class.Snippets.Maps[name].Value(&x.texts, x.variable)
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

// escapedQuery returns the value of a variable for the query of an address.
func (x *exchange) escapedQuery(name string) string {
	value := x.value(name)
	if name == "uri" || len(name) == 1 { // a part of the path
		return table.EscapePathForQuery(value, x.in.Path)
	}
	return strings.ReplaceAll(value, " ", "%20") // a space would end the address
}

// address returns the address of a redirect.
func (x *exchange) address(t model.Template) string {
	for i, part := range t {
		if strings.Contains(part.Literal, "?") {
			return x.texts.Expand(t[:i+1], x.escaped) + x.texts.Expand(t[i+1:], x.escapedQuery)
		}
	}
	return x.texts.Expand(t, x.escaped)
}

// uri returns the path and the query as the backend gets them without a rewrite. nginx has them as the client wrote
// them, but a server for authentication that is asked for "/public/../admin" must not answer for another path than
// "/admin".
func (x *exchange) uri() string { return x.path.Escaped + x.in.Query }

// fields joins the values of the header that a variable names. If names may have "_", it stands for "-" too.
func (x *exchange) fields(name, separator string) string {
	name = dashes.Replace(name)
	if x.class == nil || !x.class.TrustedProxies.AllowUnderscores {
		return x.in.Header.JoinWith(name, separator)
	}
	var all []string
	for _, f := range x.in.Header {
		if len(f.Name) == len(name) && strings.EqualFold(strings.ReplaceAll(f.Name, "_", "-"), name) {
			all = append(all, f.Value)
		}
	}
	return strings.Join(all, separator)
}

// rawCookie reads a cookie as nginx does: its name in any case, and its value whatever characters it has.
func rawCookie(h message.Header, name string) string {
	for pair := range strings.SplitSeq(h.JoinWith("Cookie", ";"), ";") {
		if key, value, has := strings.Cut(pair, "="); has && strings.EqualFold(strings.Trim(key, " "), name) {
			return strings.TrimLeft(value, " ")
		}
	}
	return ""
}

// field returns a header of the request as routes match it.
func (x *exchange) field(name string) string {
	if strings.EqualFold(name, "Host") {
		return x.in.Host
	}
	return x.in.Header.JoinWith(name, ",")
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
