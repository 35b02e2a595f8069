package nginx

import (
	"cmp"
	"errors"
	"net/http"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"minato/internal/model"
	"minato/internal/text/nginxconf"
)

var (
	// tuningDirectives matches directives that clients and backends hardly notice, or that nginx ignores outside of a location.
	tuningDirectives = regexp.MustCompile(`^(client_\w+|large_client_header_buffers|chunked_transfer_encoding|server_tokens|` +
		`(proxy|grpc|fastcgi)_\w*(timeout|buffer\w*|size)|proxy_http_version|(proxy|grpc)_socket_keepalive|` +
		`keepalive_\w+|send_timeout|lingering_\w+|reset_timedout_connection|sendfile\w*|aio|output_buffers|` +
		`tcp_no(delay|push)|http2_\w+|\w+_hash_(max|bucket)_size|resolver(_timeout)?|etag|error_log|log_not_found|` +
		`rewrite_log|uninitialized_variable_warn|ssl_(session_\w+|buffer_size)|proxy_ssl_session_reuse|` +
		`(port|server_name)_in_redirect|log_format|lua_shared_dict)$`)
	// ignorableDirectives matches directives that change requests or responses, but restrict nobody.
	ignorableDirectives = regexp.MustCompile(`^(charset\w*|gzip\w*|gunzip|brotli\w*|sub_filter\w*|access_log|expires|` +
		`limit_(req|conn|rate)\w*|proxy_(cache\w*|no_cache|force_ranges|ignore_\w+|cookie_\w+|redirect|pass_header|` +
		`next_upstream\w*|intercept_errors|ssl_(server_)?name)|error_page|absolute_redirect|underscores_in_headers|` +
		`ignore_invalid_headers|ssl_stapling\w*|(opentelemetry|opentracing)\w*|split_clients|upstream)$`)
	// switchableDirectives matches directives that can protect, but are safe to leave out if their value is "off".
	switchableDirectives = regexp.MustCompile(`^(auth_basic|auth_request|modsecurity|ssl_verify_client|proxy_pass_request_body)$`)

	// connectionHeaders matches what belongs to a connection, and so to the proxy. It also has the mark against loops.
	connectionHeaders = regexp.MustCompile(
		`(?i)^(Content-Length|Transfer-Encoding|Te|Trailer|Expect|Keep-Alive|Proxy-Connection|X-Minato-.*)$`)
	// proxyOwnedHeaders matches headers for the backend that the proxy sets in any case.
	proxyOwnedHeaders  = regexp.MustCompile(`(?i)^(Host|Upgrade|Connection|X-Real-IP|X-Scheme|X-Forwarded-\w+)$`)
	controlCharPattern = regexp.MustCompile(`\s*[\x00-\x08\x0a-\x1f\x7f]\s*`)

	// oauth2ProxyCookieLua matches the Lua code with which oauth2-proxy's manual passes on the second part of a large cookie.
	oauth2ProxyCookieLua = regexp.MustCompile(`^(if ngx\.var\.\w+ ~= "" then ngx\.header\["Set-Cookie"\] = "[\w-]+=" \.\. ` +
		`ngx\.var\.\w+ \.\. ngx\.var\.auth_cookie:match\("\(; \.\*\)"\) end ?)+$`)
)

func isDirectiveOff(d nginxconf.Directive) bool { return slices.Equal(d.Args, []string{"off"}) }

// isUnneeded reports whether minato needs nothing in place of a directive.
func isUnneeded(d nginxconf.Directive) bool {
	return tuningDirectives.MatchString(d.Name) ||
		(isDirectiveOff(d) && (d.Name == "proxy_ssl_verify" || d.Name == "proxy_pass_request_body"))
}

// isIgnorable reports whether requests may be served without a directive, although somebody may notice.
func isIgnorable(d nginxconf.Directive) bool {
	return ignorableDirectives.MatchString(d.Name) || (isDirectiveOff(d) && switchableDirectives.MatchString(d.Name))
}

// isOAuth2ProxyCookieScript reports whether a directive does what minato does anyway: it passes all cookies of auth-url on.
func isOAuth2ProxyCookieScript(d nginxconf.Directive) bool {
	return d.Name == "access_by_lua_block" && oauth2ProxyCookieLua.MatchString(strings.Join(strings.Fields(d.Lua), " "))
}

// toSingleLine makes a text fit for a header. Long policies are often written in several lines.
func toSingleLine(text string) string { return controlCharPattern.ReplaceAllString(text, " ") }

// compileSetting compiles a directive that is neither a step nor a block.
func (c *compiler) compileSetting(s *model.Snippet, d nginxconf.Directive, at blockContext) (err error) {
	one := ""
	if len(d.Args) == 1 {
		one = d.Args[0]
	}

	switch name := d.Name; {
	case name == "proxy_set_header", name == "grpc_set_header":
		return c.compileBackendHeader(s, d, at)
	case at >= contextAuth, at == contextServerIf:
		return errUnsupported
	case name == "add_header", name == "more_set_headers", name == "more_clear_headers":
		headers, err := c.compileHeaders(d)
		s.Headers = append(s.Headers, headers...)
		if err != nil { // a header of a response keeps nobody out
			c.unsupported = append(c.unsupported, name+" ("+err.Error()+")")
		}
	case name == "more_set_input_headers", name == "more_clear_input_headers":
		headers, err := c.compileHeaders(d)
		s.InputHeaders = append(s.InputHeaders, headers...)
		return err
	case name == "proxy_hide_header" && headerNamePattern.MatchString(one):
		s.HiddenHeaders = append(s.HiddenHeaders, one)
	case strings.HasPrefix(name, "sub_filter") && at != contextLocationIf:
		return c.compileSubFilter(s, d)
	case name == "expires":
		s.Expires, err = parseExpires(one)
	case name == "default_type" && headerValuePattern.MatchString(one):
		s.DefaultType = one
	case name == "access_log" && one == "off":
		s.SkipAccessLog = true
	case (name == "allow" || name == "deny") && at != contextLocationIf:
		rule := model.AddressRule{Allow: name == "allow"}
		if one != "all" {
			if g := c.reader.class; g != nil && len(g.FailClosed.Lists) > 0 {
				return errors.New("the addresses of clients are not known, because of the key " + g.FailClosed.Lists[0])
			}
			ranges, err := ParseRanges(one)
			if err != nil || len(ranges) > 1 {
				return errInvalidArguments
			}
			rule.Range = ranges[0]
			c.hasAddressRules = true
		}
		s.AddressRules = append(s.AddressRules, rule)
	case at == contextPath && name == "error_page":
		return c.compileErrorPage(d.Args)
	case at == contextPath:
		return c.compilePathSetting(name, one)
	default:
		return errUnsupported
	}
	return err
}

// compileErrorPage compiles "error_page STATUS... [=[STATUS]] ADDRESS", if the address is that of a redirect.
func (c *compiler) compileErrorPage(words []string) error {
	last := len(words) - 1
	if last < 1 || !absoluteURLPattern.MatchString(words[last]) {
		return errUnsupported
	}

	location, err := c.reader.parseTemplate(words[last])
	if err != nil {
		return err
	}

	to := &model.StaticResponse{Status: http.StatusFound, Location: location}
	statuses := words[:last]
	if code, has := strings.CutPrefix(words[last-1], "="); has {
		statuses = words[:last-1]
		if containsWord("301 303 307 308", code) {
			to.Status, _ = strconv.Atoi(code)
		}
	}

	if c.errorRedirects == nil {
		c.errorRedirects = map[int]*model.StaticResponse{}
	}

	for _, text := range statuses {
		status, err := strconv.Atoi(text)
		if err != nil || status < http.StatusMultipleChoices || status > 599 {
			return errInvalidArguments
		}
		c.errorRedirects[status] = cmp.Or(c.errorRedirects[status], to)
	}
	return nil
}

// compilePathSetting compiles a directive that has an annotation too.
func (c *compiler) compilePathSetting(name, value string) (err error) {
	switch name {
	case "proxy_connect_timeout", "grpc_connect_timeout":
		c.connectTimeout, err = parseTime(value)
	case "proxy_read_timeout", "grpc_read_timeout":
		c.readTimeout, err = parseTime(value)
	case "proxy_send_timeout", "grpc_send_timeout":
		c.sendTimeout, err = parseTime(value)
	case "client_max_body_size":
		size, ok := parseSize(value)
		if value == "" || !ok {
			return errInvalidArguments
		}
		c.maxBody = &size
	case "proxy_request_buffering":
		c.requestBuffering = value
	case "satisfy":
		c.satisfy = value
		if (value != "any" && value != "all") || c.reader.configMapTitle != "" {
			return errUnsupported
		}
		if value == "any" {
			return c.reader.checkSnippetsAllowed()
		}
	default:
		return errUnsupported
	}
	return err
}

// compileBackendHeader reads a header for the backend. The backend may trust it, so one that cannot be set closes its block.
func (c *compiler) compileBackendHeader(s *model.Snippet, d nginxconf.Directive, at blockContext) error {
	if len(d.Args) != 2 || !headerNamePattern.MatchString(d.Args[0]) || toSingleLine(d.Args[1]) != d.Args[1] {
		return errInvalidArguments
	}

	name := http.CanonicalHeaderKey(d.Args[0])
	switch {
	case name == "Connection", name == "Upgrade", at == contextAuth && name == "Content-Length" && d.Args[1] == "":
		return nil // the proxy sets them as they are needed
	case connectionHeaders.MatchString(name), at == contextAuth && name == "Host":
		return errors.New("the proxy decides about the header " + name)
	case at == contextLocation:
		c.addProxyPassHeader(s, d, name)
		return nil
	case at == contextLocationIf || at == contextServerIf || at == contextAuthIf:
		return errUnsupported
	case at == contextHTTP, at == contextServer && (c.reader.class != nil || !proxyOwnedHeaders.MatchString(name)):
		c.addProxyPassHeader(s, d, name)
		c.unneeded = append(c.unneeded, d.Name+" (the paths of Ingresses do not inherit it)")
		return nil
	}

	value, err := c.reader.parseTemplate(d.Args[1])
	if err != nil {
		return err
	}

	h := (model.Header{Name: name, Value: value})
	if d.Name == "grpc_set_header" {
		c.grpcHeaders = append(c.grpcHeaders, h)
	} else {
		c.proxyHeaders = append(c.proxyHeaders, h)
	}
	return nil
}

// compileHeaders reads add_header, and the directives of the module headers-more.
func (c *compiler) compileHeaders(d nginxconf.Directive) (all []model.Header, err error) {
	input := strings.Contains(d.Name, "_input_")
	clears := strings.Contains(d.Name, "_clear_")
	add := func(h model.Header, value string) {
		var failure error
		h.Name = http.CanonicalHeaderKey(h.Name)
		h.Value, failure = c.reader.parseTemplate(toSingleLine(value))
		ofProxy := connectionHeaders.MatchString(h.Name) || h.Name == "Connection" || h.Name == "Upgrade"
		start, wildcard := strings.CutSuffix(h.Name, "*")
		switch {
		case failure != nil:
			err = failure
		case !headerNamePattern.MatchString(start) || (wildcard && (value != "" || h.Add)), input && (ofProxy || h.Name == "Host"):
			err = errInvalidArguments
		case !ofProxy:
			all = append(all, h)
		}
	}
	if d.Name == "add_header" {
		always := len(d.Args) == 3 && d.Args[2] == "always"
		if len(d.Args) != 2 && !always {
			return nil, errInvalidArguments
		}
		add(model.Header{Name: d.Args[0], Add: true, Always: always}, d.Args[1])
		return all, err
	}

	lines, only, err := parseHeaderOptions(d.Args)
	if err != nil || (input && only != nil) {
		return nil, errInvalidArguments
	}

	for _, line := range lines {
		name, value, _ := strings.Cut(line, ":")
		if clears {
			value = ""
		}
		add(model.Header{Name: strings.TrimSpace(name), Match: only}, strings.TrimSpace(value))
	}
	return all, err
}

// parseHeaderOptions takes the options -s and -t out of the arguments. They count for all headers of the directive.
func parseHeaderOptions(words []string) (lines []string, only *model.ResponseMatch, err error) {
	var m model.ResponseMatch
	for ; len(words) > 0; words = words[1:] {
		switch option := words[0]; {
		case !strings.HasPrefix(option, "-"):
			lines = append(lines, option)
			continue
		case option == "-t" && len(words) > 1:
			m.Types = append(m.Types, strings.Fields(strings.ToLower(words[1]))...)
		case option == "-s" && len(words) > 1:
			for text := range strings.FieldsSeq(words[1]) {
				status, err := strconv.Atoi(text)
				if err != nil {
					return nil, nil, errInvalidArguments
				}
				m.Statuses = append(m.Statuses, status)
			}
		default:
			return nil, nil, errInvalidArguments
		}

		only = &m
		words = words[1:]
	}

	if len(lines) == 0 {
		return nil, nil, errInvalidArguments
	}
	return lines, only, nil
}

func parseExpires(value string) (*model.Expires, error) {
	switch value {
	case "off":
		return &model.Expires{Off: true}, nil
	case "epoch":
		return &model.Expires{Seconds: -1, Date: "Thu, 01 Jan 1970 00:00:01 GMT"}, nil
	case "max":
		return &model.Expires{Seconds: 315360000, Date: "Thu, 31 Dec 2037 23:55:55 GMT"}, nil
	}

	value, past := strings.CutPrefix(strings.TrimPrefix(value, "+"), "-")
	d, err := parseTime(value)
	if err != nil {
		return nil, err
	}
	if past {
		d = -d
	}
	return &model.Expires{Seconds: int(d / time.Second)}, nil
}

const day, maxDuration = 24 * time.Hour, 100 * 365 * 24 * time.Hour

var timeUnits = map[string]time.Duration{
	"y":  365 * day,
	"M":  30 * day,
	"w":  7 * day,
	"d":  day,
	"h":  time.Hour,
	"m":  time.Minute,
	"s":  time.Second,
	"":   time.Second,
	"ms": time.Millisecond,
}

var timePartPattern = regexp.MustCompile(`^(\d{1,10})(ms|[yMwdhms]|$) *`)

// parseTimeSpan reads a time as nginx writes it, such as "1h 30m". A time beyond maxDuration is clamped.
func parseTimeSpan(text string) (sum time.Duration, clamped, ok bool) {
	for text != "" {
		m := timePartPattern.FindStringSubmatch(text)
		if m == nil {
			return 0, false, false
		}
		n, _ := strconv.ParseInt(m[1], 10, 64) // it has ten digits at most
		if unit := timeUnits[m[2]]; time.Duration(n) > (maxDuration-sum)/unit {
			sum = maxDuration
			clamped = true
		} else {
			sum += time.Duration(n) * unit
		}
		text = text[len(m[0]):]
		ok = true
	}
	return sum, clamped, ok
}

// parseTime reads the time of a directive, and refuses one that is too long.
func parseTime(text string) (time.Duration, error) {
	if d, clamped, ok := parseTimeSpan(text); ok && !clamped {
		return d, nil
	}
	return 0, errInvalidArguments
}
