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

// expandTemplate replaces the variables in t with their values for this request.
func (x *exchange) expandTemplate(t model.Template) string {
	return x.expander.Expand(t, x.variableFunc)
}

// checkExpansionLimit responds with 500 if the templates expanded for this request have exceeded the size limit.
func checkExpansionLimit(x *exchange) bool {
	if x.expander.LimitExceeded() {
		return x.reject(model.CauseTooLarge, http.StatusInternalServerError,
			"The variables in the rules for this address are too long.")
	}
	return false
}

// variableValue returns the value of an nginx variable for this request, or "" if the variable is unknown.
func (x *exchange) variableValue(name string) string {
	// Variables that a snippet has set take precedence.
	if x.rule != nil {
		if value, ok := x.rule.SnippetResult.Variable(name); ok {
			return value
		}
	}

	req := x.in
	switch name {
	case "scheme", "pass_access_scheme":
		return x.scheme
	case "host":
		return table.NormalizeHost(req.Host)
	case "http_host":
		return req.Host
	case "best_http_host":
		return x.host
	case "request_uri":
		return x.requestURI()
	case "escaped_request_uri":
		return url.QueryEscape(x.requestURI())
	case table.RawRequestURIVariable:
		return req.Path + req.Query
	case "uri", "document_uri":
		return x.path.Normalized
	case "remote_addr", "binary_remote_addr":
		return x.clientIP
	case "request_method":
		return req.Method
	case "server_port", "pass_server_port", "pass_port":
		return x.port
	case "proxy_add_x_forwarded_for":
		hops := slices.Collect(req.Header.Values("X-Forwarded-For"))
		return strings.Join(append(hops, x.clientIP), ", ")
	case "req_id", "request_id":
		return x.requestID()
	case "remote_user":
		user, _, _ := req.Header.BasicAuth()
		return user
	}

	// Next come the variables that describe the matched rule and the query.
	if value, ok := x.rule.Variable(name); ok {
		return value
	}
	if x.gateway == nil {
		if value, ok := table.QueryVariable(req.Query, name); ok {
			return value
		}
	}

	// In variables such as $http_user_agent or $arg_id, the suffix names a header, query argument or cookie.
	prefix, suffix, _ := strings.Cut(name, "_")
	switch prefix {
	case "http":
		if x.gateway != nil {
			return x.routeHeaderValue(suffix)
		}
		if x.nginxClass != nil {
			return x.snippetVariable(table.AllValuesPrefix + name)
		}
		return req.Header.Get(strings.ReplaceAll(suffix, "_", "-"))
	case "arg":
		return queryArgument(strings.TrimPrefix(req.Query, "?"), suffix)
	case "ssl":
		return x.tlsVariable(suffix)
	case "cookie":
		return rawCookie(req.Header, suffix)
	}

	if !model.IsCaptureGroup(name) || x.rule == nil {
		return x.snippetVariable(name)
	}

	groups := x.rule.CaptureGroups(x.path)
	if n := int(name[0] - '0'); n < len(groups) {
		return groups[n]
	}
	return ""
}

// snippetVariable returns the value of a less common nginx variable; these appear mostly in snippets. A variable or
// prefix that is added here also needs an entry in knownVariablePatterns in package source/nginx.
func (x *exchange) snippetVariable(name string) string {
	req := x.in
	switch name {
	case "https":
		if req.Conn.TLS {
			return "on"
		}
	case "server_name":
		return table.NormalizeHost(req.Host)
	case "server_protocol":
		return req.Protocol
	case "request":
		return req.Method + " " + x.requestURI() + " " + req.Protocol
	case "realip_remote_addr":
		return req.Conn.PeerString
	case "content_type", "content_length":
		return req.Header.Get(dashReplacer.Replace(name))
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
	case table.AllValuesPrefix + "http_cookie":
		return req.Header.JoinWith("Cookie", "; ")
	case "upstream_http_set_cookie": // only the first value: a browser would read a joined list as one cookie
		return x.authResponseHeader.Get("Set-Cookie")
	}

	if header, ok := strings.CutPrefix(name, table.AllValuesPrefix+"http_"); ok {
		return x.joinHeaderValues(header, ", ")
	}
	if header, ok := strings.CutPrefix(name, "sent_http_"); ok {
		return x.response.Header.Join(dashReplacer.Replace(header))
	}
	if header, ok := strings.CutPrefix(name, "upstream_http_"); ok { // here the upstream is the auth server
		return x.authResponseHeader.Join(dashReplacer.Replace(header))
	}
	if cookie, ok := strings.CutPrefix(name, "upstream_cookie_"); ok {
		return x.authResponseCookie(cookie)
	}
	// A variable that a "map" block of the class defines.
	if strings.HasPrefix(name, model.MapVariablePrefix) && x.nginxClass != nil {
		return x.nginxClass.Snippets.Maps[name].Value(&x.expander, x.variableFunc)
	}
	return ""
}

// authResponseCookie returns the value of a cookie that the auth server has set, without its attributes.
func (x *exchange) authResponseCookie(name string) string {
	for line := range x.authResponseHeader.Values("Set-Cookie") {
		if value, ok := strings.CutPrefix(line, name+"="); ok {
			value, _, _ = strings.Cut(value, ";")
			return value
		}
	}
	return ""
}

// isPathVariable reports whether a variable holds the decoded path or one of its capture groups.
func isPathVariable(name string) bool { return name == "uri" || model.IsCaptureGroup(name) }

// pathEscapedVariable returns the value of a variable for use in a redirect URL, before the query.
func (x *exchange) pathEscapedVariable(name string) string {
	value := x.variableValue(name)
	if isPathVariable(name) {
		return table.EscapePath(value)
	}
	return value
}

// queryEscapedVariable returns the value of a variable for use in the query of a URL.
func (x *exchange) queryEscapedVariable(name string) string {
	value := x.variableValue(name)
	if isPathVariable(name) {
		return table.EscapePathForQuery(value, x.in.Path)
	}
	return strings.ReplaceAll(value, " ", "%20") // a space would end the URL
}

// expandRedirectURL expands the template of a redirect URL, with different escaping for its path and its query.
func (x *exchange) expandRedirectURL(t model.Template) string {
	for i, part := range t {
		if strings.Contains(part.Literal, "?") {
			beforeQuery := x.expander.Expand(t[:i+1], x.pathEscapedVariable)
			return beforeQuery + x.expander.Expand(t[i+1:], x.queryEscapedVariable)
		}
	}
	return x.expander.Expand(t, x.pathEscapedVariable)
}

// requestURI returns the normalized path and the query, as the backend receives them without a rewrite. nginx uses the
// client's raw URI instead, but then an auth server could approve "/public/../admin" while the backend serves "/admin".
func (x *exchange) requestURI() string { return x.path.Escaped + x.in.Query }

// joinHeaderValues joins all values of the request header that $http_NAME refers to. If the class allows underscores in
// header names, this includes headers that are spelled with "_" instead of "-".
func (x *exchange) joinHeaderValues(name, separator string) string {
	name = dashReplacer.Replace(name)
	if x.nginxClass == nil || !x.nginxClass.TrustedProxies.AllowUnderscores {
		return x.in.Header.JoinWith(name, separator)
	}

	var values []string
	for _, field := range x.in.Header {
		if len(field.Name) == len(name) && strings.EqualFold(strings.ReplaceAll(field.Name, "_", "-"), name) {
			values = append(values, field.Value)
		}
	}
	return strings.Join(values, separator)
}

// rawCookie returns the value of a cookie as nginx does: the name is case-insensitive, and the value is not validated.
func rawCookie(h message.Header, name string) string {
	for pair := range strings.SplitSeq(h.JoinWith("Cookie", ";"), ";") {
		key, value, ok := strings.Cut(pair, "=")
		if ok && strings.EqualFold(strings.Trim(key, " "), name) {
			return strings.TrimLeft(value, " ")
		}
	}
	return ""
}

// routeHeaderValue returns a request header as Gateway API routes match it, with repeated values joined by commas.
func (x *exchange) routeHeaderValue(name string) string {
	if strings.EqualFold(name, "Host") {
		return x.in.Host
	}
	return x.in.Header.JoinWith(name, ",")
}

// queryArgument returns the unescaped value of the first query parameter with the given name. A name or value with a
// malformed escape is used as is.
func queryArgument(query, name string) string {
	unescape := func(escaped string) string {
		if unescaped, err := url.QueryUnescape(escaped); err == nil {
			return unescaped
		}
		return escaped
	}

	for param := range strings.SplitSeq(query, "&") {
		key, value, _ := strings.Cut(param, "=")
		if unescape(key) == name {
			return unescape(value)
		}
	}
	return ""
}
