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

var errExpansionTooLong = errors.New("the values of variables are too long")

// expandTemplate returns a text with the values for the request.
func (x *exchange) expandTemplate(t model.Template) string {
	return x.expander.Expand(t, x.variableFunc)
}

// checkExpansionLimit refuses a request for which some text could not be expanded.
func checkExpansionLimit(x *exchange) bool {
	return x.expander.LimitExceeded() &&
		x.reject(http.StatusInternalServerError, "The variables in the rules for this address are too long.")
}

// variableValue returns the value of a variable for the request, as nginx defines it.
func (x *exchange) variableValue(name string) string {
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
		return x.requestURI()
	case "escaped_request_uri":
		return url.QueryEscape(x.requestURI())
	case table.RawRequestURIVariable:
		return r.Path + r.Query
	case "uri", "document_uri":
		return x.path.Normalized
	case "remote_addr", "binary_remote_addr":
		return x.clientIP
	case "request_method":
		return r.Method
	case "server_port", "pass_server_port", "pass_port":
		return x.port
	case "proxy_add_x_forwarded_for":
		return strings.Join(append(slices.Collect(r.Header.Values("X-Forwarded-For")), x.clientIP), ", ")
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
			return x.routeHeaderValue(rest)
		}
		if x.nginxClass != nil {
			return x.snippetVariable(table.AllValuesPrefix + name)
		}
		return r.Header.Get(strings.ReplaceAll(rest, "_", "-"))
	case "arg":
		return queryArgument(strings.TrimPrefix(r.Query, "?"), rest)
	case "ssl":
		return x.tlsVariable(rest)
	case "cookie":
		return rawCookie(r.Header, rest)
	}

	if len(name) > 1 || x.rule == nil {
		return x.snippetVariable(name)
	}
	if groups := x.rule.CaptureGroups(x.path); int(name[0]-'0') < len(groups) {
		return groups[name[0]-'0']
	}
	return ""
}

// snippetVariable has the variables that mostly snippets use. Other parts of the proxy add a case for a prefix of their own,
// and an entry to knownVariables in package source/nginx.
func (x *exchange) snippetVariable(name string) string {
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
		return r.Method + " " + x.requestURI() + " " + r.Protocol
	case "realip_remote_addr":
		return r.Conn.PeerString
	case "content_type", "content_length":
		return r.Header.Get(dashReplacer.Replace(name))
	case "connection_upgrade":
		if x.requestedUpgrade() != "" {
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
		return x.joinHeaderValues(rest, ", ")
	case begins("sent_http_"):
		return x.response.Header.Join(dashReplacer.Replace(rest))
	case name == "upstream_http_set_cookie": // a browser would read a list as one cookie with broken attributes
		return x.authHeader.Get("Set-Cookie")
	case begins("upstream_http_"): // of the server of auth-url
		return x.authHeader.Join(dashReplacer.Replace(rest))
	case begins("upstream_cookie_"):
		for line := range x.authHeader.Values("Set-Cookie") {
			if value, ok := strings.CutPrefix(line, rest+"="); ok {
				value, _, _ = strings.Cut(value, ";")
				return value
			}
		}
	case begins(model.MapVariablePrefix) && x.nginxClass != nil:
		return x.nginxClass.Snippets.Maps[name].Value(&x.expander, x.variableFunc)
	}
	return ""
}

// pathEscapedVariable returns the value of a variable for the address of a redirect.
func (x *exchange) pathEscapedVariable(name string) string {
	if name == "uri" || len(name) == 1 { // a group of the path
		return table.Escape(x.variableValue(name))
	}
	return x.variableValue(name)
}

// queryEscapedVariable returns the value of a variable for the query of an address.
func (x *exchange) queryEscapedVariable(name string) string {
	value := x.variableValue(name)
	if name == "uri" || len(name) == 1 { // a part of the path
		return table.EscapePathForQuery(value, x.in.Path)
	}
	return strings.ReplaceAll(value, " ", "%20") // a space would end the address
}

// expandRedirectURL returns the address of a redirect.
func (x *exchange) expandRedirectURL(t model.Template) string {
	for i, part := range t {
		if strings.Contains(part.Literal, "?") {
			return x.expander.Expand(t[:i+1], x.pathEscapedVariable) + x.expander.Expand(t[i+1:], x.queryEscapedVariable)
		}
	}
	return x.expander.Expand(t, x.pathEscapedVariable)
}

// requestURI returns the path and the query as the backend gets them without a rewrite. nginx has them as the client wrote
// them, but a server for authentication that is asked for "/public/../admin" must not answer for another path than
// "/admin".
func (x *exchange) requestURI() string { return x.path.Escaped + x.in.Query }

// joinHeaderValues joins the values of the header that a variable names. If names may have "_", it stands for "-" too.
func (x *exchange) joinHeaderValues(name, separator string) string {
	name = dashReplacer.Replace(name)
	if x.nginxClass == nil || !x.nginxClass.TrustedProxies.AllowUnderscores {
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

// routeHeaderValue returns a header of the request as routes match it.
func (x *exchange) routeHeaderValue(name string) string {
	if strings.EqualFold(name, "Host") {
		return x.in.Host
	}
	return x.in.Header.JoinWith(name, ",")
}

// queryArgument returns the first argument of a query with a name, without escapes. A malformed escape stands for itself.
func queryArgument(query, name string) string {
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
