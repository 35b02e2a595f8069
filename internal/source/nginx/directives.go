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
	// tuningDirectives matches directives that clients and backends hardly notice, or that nginx ignores outside of a
	// location.
	tuningDirectives = regexp.MustCompile(
		`^(client_\w+|large_client_header_buffers|chunked_transfer_encoding|server_tokens|` +
			`(proxy|grpc|fastcgi)_\w*(timeout|buffer\w*|size)|proxy_http_version|(proxy|grpc)_socket_keepalive|` +
			`keepalive_\w+|send_timeout|lingering_\w+|reset_timedout_connection|sendfile\w*|aio|output_buffers|` +
			`tcp_no(delay|push)|http2_\w+|\w+_hash_(max|bucket)_size|resolver(_timeout)?|etag|error_log|log_not_found|` +
			`rewrite_log|uninitialized_variable_warn|ssl_(session_\w+|buffer_size)|proxy_ssl_session_reuse|` +
			`(port|server_name)_in_redirect|log_format|lua_shared_dict)$`)
	// ignorableDirectives matches directives that change requests or responses, but do not restrict access.
	ignorableDirectives = regexp.MustCompile(`^(charset\w*|gzip\w*|gunzip|brotli\w*|sub_filter\w*|access_log|expires|` +
		`limit_(req|conn|rate)\w*|proxy_(cache\w*|no_cache|force_ranges|ignore_\w+|cookie_\w+|redirect|pass_header|` +
		`next_upstream\w*|intercept_errors|ssl_(server_)?name)|error_page|absolute_redirect|underscores_in_headers|` +
		`ignore_invalid_headers|ssl_stapling\w*|(opentelemetry|opentracing)\w*|split_clients|upstream)$`)
	// ignorableIfOffDirectives matches directives that can restrict access, but are safe to skip if their value is "off".
	ignorableIfOffDirectives = regexp.MustCompile(
		`^(auth_basic|auth_request|modsecurity|ssl_verify_client|proxy_pass_request_body)$`)

	// connectionHeaders matches the hop-by-hop and framing headers, and minato's header for loop detection. Only the
	// proxy itself may set them.
	connectionHeaders = regexp.MustCompile(
		`(?i)^(Content-Length|Transfer-Encoding|Te|Trailer|Expect|Keep-Alive|Proxy-Connection|X-Minato-.*)$`)
	// proxyOwnedHeaders matches the request headers that the proxy sets for the backend anyway.
	proxyOwnedHeaders  = regexp.MustCompile(`(?i)^(Host|Upgrade|Connection|X-Real-IP|X-Scheme|X-Forwarded-\w+)$`)
	controlCharPattern = regexp.MustCompile(`\s*[\x00-\x08\x0a-\x1f\x7f]\s*`)

	// oauth2ProxyCookieLua matches the Lua code from the oauth2-proxy manual that forwards the second part of a large
	// cookie.
	oauth2ProxyCookieLua = regexp.MustCompile(
		`^(if ngx\.var\.\w+ ~= "" then ngx\.header\["Set-Cookie"\] = "[\w-]+=" \.\. ` +
			`ngx\.var\.\w+ \.\. ngx\.var\.auth_cookie:match\("\(; \.\*\)"\) end ?)+$`)
)

func isDirectiveOff(d nginxconf.Directive) bool {
	return slices.Equal(d.Args, []string{"off"})
}

// isUnneededDirective reports whether skipping a directive makes no noticeable difference in minato.
func isUnneededDirective(d nginxconf.Directive) bool {
	if tuningDirectives.MatchString(d.Name) {
		return true
	}
	return isDirectiveOff(d) && (d.Name == "proxy_ssl_verify" || d.Name == "proxy_pass_request_body")
}

// isIgnorableDirective reports whether it is safe to serve requests without a directive, although users may notice.
func isIgnorableDirective(d nginxconf.Directive) bool {
	return ignorableDirectives.MatchString(d.Name) || (isDirectiveOff(d) && ignorableIfOffDirectives.MatchString(d.Name))
}

// isOAuth2ProxyCookieScript reports whether a directive is the Lua script that forwards oauth2-proxy's split cookies.
// minato does not need it, because it forwards all cookies from the auth server.
func isOAuth2ProxyCookieScript(d nginxconf.Directive) bool {
	if d.Name != "access_by_lua_block" {
		return false
	}
	code := strings.Join(strings.Fields(d.Lua), " ")
	return oauth2ProxyCookieLua.MatchString(code)
}

// toSingleLine replaces newlines and other control characters with a space, so that text is a valid header value. Long
// values, such as a Content-Security-Policy, are often written on several lines.
func toSingleLine(text string) string {
	return controlCharPattern.ReplaceAllString(text, " ")
}

// compileSetting compiles a directive that is neither a rewrite step nor a block.
func (c *compiler) compileSetting(block *model.Snippet, d nginxconf.Directive, ctx blockContext) error {
	name := d.Name
	var arg string // stays empty unless there is exactly one argument
	if len(d.Args) == 1 {
		arg = d.Args[0]
	}

	switch {
	case name == "proxy_set_header", name == "grpc_set_header":
		return c.compileBackendHeader(block, d, ctx)
	// An auth-snippet, and an "if" in a server block, support none of the directives below.
	case ctx.isAuth(), ctx == contextServerIf:
		return errUnsupported
	case name == "add_header", name == "more_set_headers", name == "more_clear_headers":
		headers, err := c.compileHeaders(d)
		block.Headers = append(block.Headers, headers...)
		if err != nil { // a response header does not restrict access, so it is safe to skip
			c.unsupportedDirectives = append(c.unsupportedDirectives, name+" ("+err.Error()+")")
		}
	case name == "more_set_input_headers", name == "more_clear_input_headers":
		headers, err := c.compileHeaders(d)
		block.InputHeaders = append(block.InputHeaders, headers...)
		return err
	case name == "proxy_hide_header" && headerNamePattern.MatchString(arg):
		block.HiddenHeaders = append(block.HiddenHeaders, arg)
	case strings.HasPrefix(name, "sub_filter") && ctx != contextLocationIf:
		return c.compileSubFilter(block, d)
	case name == "expires":
		expires, err := parseExpires(arg)
		block.Expires = expires
		return err
	case name == "default_type" && headerValuePattern.MatchString(arg):
		block.DefaultType = arg
	case name == "access_log" && arg == "off":
		block.SkipAccessLog = true
	case (name == "allow" || name == "deny") && ctx != contextLocationIf:
		return c.compileAddressRule(block, name, arg)
	case ctx == contextIngressPath && name == "error_page":
		return c.compileErrorPage(d.Args)
	case ctx == contextIngressPath:
		return c.compileAnnotationEquivalent(name, arg)
	default:
		return errUnsupported
	}
	return nil
}

// compileAddressRule compiles an "allow" or "deny" directive, whose argument is one IP range or "all".
func (c *compiler) compileAddressRule(block *model.Snippet, directive, arg string) error {
	rule := model.AddressRule{Allow: directive == "allow"}
	if arg != "all" {
		// Fail if the list of trusted proxies is invalid, because the client's IP is then unknown.
		if class := c.reader.takenOverClass; class != nil && len(class.FailClosed.Lists) > 0 {
			return errors.New("the addresses of clients are not known, because of the key " + class.FailClosed.Lists[0])
		}

		ranges, err := ParseRanges(arg)
		if err != nil || len(ranges) > 1 {
			return errInvalidArguments
		}
		rule.Range = ranges[0]
		c.hasAddressRules = true
	}

	block.AddressRules = append(block.AddressRules, rule)
	return nil
}

// compileErrorPage compiles "error_page STATUS... [=[STATUS]] URL". Only redirects to an absolute URL are supported.
func (c *compiler) compileErrorPage(args []string) error {
	last := len(args) - 1
	if last < 1 || !absoluteURLPattern.MatchString(args[last]) {
		return errUnsupported
	}
	location, err := c.reader.parseTemplate(args[last])
	if err != nil {
		return err
	}

	redirect := &model.StaticResponse{Status: http.StatusFound, Location: location}
	statuses := args[:last]
	// An argument such as "=301" before the URL sets the status of the redirect. With a code that is not listed here, the
	// status stays 302.
	if code, ok := strings.CutPrefix(args[last-1], "="); ok {
		statuses = args[:last-1]
		if containsWord("301 303 307 308", code) {
			redirect.Status, _ = strconv.Atoi(code)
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
		c.errorRedirects[status] = cmp.Or(c.errorRedirects[status], redirect) // the first directive wins
	}
	return nil
}

// compileAnnotationEquivalent compiles a directive that does the same as an annotation, such as proxy_read_timeout.
func (c *compiler) compileAnnotationEquivalent(name, value string) error {
	var err error
	switch name {
	case "proxy_connect_timeout", "grpc_connect_timeout":
		c.connectTimeout, err = parseDirectiveDuration(value)
	case "proxy_read_timeout", "grpc_read_timeout":
		c.readTimeout, err = parseDirectiveDuration(value)
	case "proxy_send_timeout", "grpc_send_timeout":
		c.sendTimeout, err = parseDirectiveDuration(value)

	case "client_max_body_size":
		size, ok := parseSize(value)
		if value == "" || !ok {
			return errInvalidArguments
		}
		c.maxBodyBytes = &size
	case "proxy_request_buffering":
		c.requestBuffering = value

	case "satisfy":
		c.satisfyMode = value
		// satisfy is supported only in annotations, not in the snippets of the ConfigMap.
		if (value != "any" && value != "all") || c.reader.configMapTitle != "" {
			return errUnsupported
		}
		if value == "any" { // "any" can let more clients in, so the class must allow snippets
			return c.reader.checkSnippetsAllowed()
		}

	default:
		return errUnsupported
	}
	return err
}

// compileBackendHeader compiles proxy_set_header or grpc_set_header. The backend may trust the header, so a header that
// cannot be set makes its block fail closed.
func (c *compiler) compileBackendHeader(block *model.Snippet, d nginxconf.Directive, ctx blockContext) error {
	if len(d.Args) != 2 || !headerNamePattern.MatchString(d.Args[0]) || toSingleLine(d.Args[1]) != d.Args[1] {
		return errInvalidArguments
	}

	name := http.CanonicalHeaderKey(d.Args[0])
	switch {
	case name == "Connection", name == "Upgrade", ctx == contextAuth && name == "Content-Length" && d.Args[1] == "":
		return nil // the proxy sets these headers as needed
	case connectionHeaders.MatchString(name), ctx == contextAuth && name == "Host":
		return errors.New("the proxy decides about the header " + name)
	// In a location that a snippet declares, the header is sent only with the requests of proxy_pass.
	case ctx == contextSnippetLocation:
		c.addProxyPassHeader(block, d, name)
		return nil
	case ctx == contextLocationIf, ctx == contextServerIf, ctx == contextAuthIf:
		return errUnsupported
	// As in nginx, a header set in the http or server block reaches only proxy_pass targets, not Ingress paths. As an
	// exception, minato's own classes apply headers such as Host from a server-snippet to Ingress paths too.
	case ctx == contextHTTP,
		ctx == contextServer && (c.reader.takenOverClass != nil || !proxyOwnedHeaders.MatchString(name)):
		c.addProxyPassHeader(block, d, name)
		c.unneededDirectives = append(c.unneededDirectives, d.Name+" (the paths of Ingresses do not inherit it)")
		return nil
	}

	value, err := c.reader.parseTemplate(d.Args[1])
	if err != nil {
		return err
	}

	header := model.Header{Name: name, Value: value}
	if d.Name == "grpc_set_header" {
		c.grpcHeaders = append(c.grpcHeaders, header)
	} else {
		c.proxyHeaders = append(c.proxyHeaders, header)
	}
	return nil
}

// compileHeaders compiles add_header and the directives of the headers-more module. If some headers are invalid, it
// returns the valid ones together with the last error.
func (c *compiler) compileHeaders(d nginxconf.Directive) ([]model.Header, error) {
	isRequest := strings.Contains(d.Name, "_input_")

	var headers []model.Header
	var lastErr error
	addHeader := func(header model.Header, value string) {
		template, err := c.reader.parseTemplate(toSingleLine(value))
		if err != nil {
			lastErr = err
			return
		}
		header.Name = http.CanonicalHeaderKey(header.Name)
		header.Value = template

		// A name that ends with "*" can only remove headers.
		prefix, isWildcard := strings.CutSuffix(header.Name, "*")
		invalidName := !headerNamePattern.MatchString(prefix) || (isWildcard && (value != "" || header.Add))
		reserved := connectionHeaders.MatchString(header.Name) || header.Name == "Connection" || header.Name == "Upgrade"
		// Only the proxy may set a reserved header. For a request header, trying to is an error. A reserved response header
		// is silently skipped.
		switch {
		case invalidName, isRequest && (reserved || header.Name == "Host"):
			lastErr = errInvalidArguments
		case !reserved:
			headers = append(headers, header)
		}
	}

	if d.Name == "add_header" {
		always := len(d.Args) == 3 && d.Args[2] == "always"
		if len(d.Args) != 2 && !always {
			return nil, errInvalidArguments
		}
		addHeader(model.Header{Name: d.Args[0], Add: true, Always: always}, d.Args[1])
		return headers, lastErr
	}

	// The headers-more directives take lines of the form "NAME: VALUE". Options are supported only for responses.
	lines, match, err := parseHeaderOptions(d.Args)
	if err != nil || (isRequest && match != nil) {
		return nil, errInvalidArguments
	}

	isClear := strings.Contains(d.Name, "_clear_")
	for _, line := range lines {
		name, value, _ := strings.Cut(line, ":")
		if isClear {
			value = "" // an empty value removes the header
		}
		addHeader(model.Header{Name: strings.TrimSpace(name), Match: match}, strings.TrimSpace(value))
	}
	return headers, lastErr
}

// parseHeaderOptions separates the header lines of a headers-more directive from its options -s (status codes) and -t
// (content types). The options apply to all headers of the directive. match is nil if there are no options.
func parseHeaderOptions(args []string) (lines []string, match *model.ResponseMatch, err error) {
	var options model.ResponseMatch
	for len(args) > 0 {
		if !strings.HasPrefix(args[0], "-") {
			lines = append(lines, args[0])
			args = args[1:]
			continue
		}
		if len(args) < 2 {
			return nil, nil, errInvalidArguments
		}

		option, value := args[0], args[1]
		args = args[2:]
		switch option {
		case "-t":
			options.Types = append(options.Types, strings.Fields(strings.ToLower(value))...)
		case "-s":
			for text := range strings.FieldsSeq(value) {
				status, err := strconv.Atoi(text)
				if err != nil {
					return nil, nil, errInvalidArguments
				}
				options.Statuses = append(options.Statuses, status)
			}
		default:
			return nil, nil, errInvalidArguments
		}
		match = &options
	}

	if len(lines) == 0 {
		return nil, nil, errInvalidArguments
	}
	return lines, match, nil
}

// parseExpires parses the argument of nginx's expires directive: off, epoch, max, or a time with an optional sign.
func parseExpires(value string) (*model.Expires, error) {
	switch value {
	case "off":
		return &model.Expires{Off: true}, nil
	case "epoch":
		return &model.Expires{Seconds: -1, Date: "Thu, 01 Jan 1970 00:00:01 GMT"}, nil
	case "max":
		return &model.Expires{Seconds: 315360000, Date: "Thu, 31 Dec 2037 23:55:55 GMT"}, nil
	}

	value, negative := strings.CutPrefix(strings.TrimPrefix(value, "+"), "-")
	duration, err := parseDirectiveDuration(value)
	if err != nil {
		return nil, err
	}
	if negative {
		duration = -duration
	}
	return &model.Expires{Seconds: int(duration / time.Second)}, nil
}

const (
	day         = 24 * time.Hour
	maxDuration = 100 * 365 * 24 * time.Hour
)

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

// parseNginxDuration parses a duration in nginx syntax, such as "1h 30m". A longer duration than maxDuration becomes
// maxDuration, and sets clamped. ok is false if the text is empty or malformed.
func parseNginxDuration(text string) (total time.Duration, clamped, ok bool) {
	for text != "" {
		match := timePartPattern.FindStringSubmatch(text)
		if match == nil {
			return 0, false, false
		}

		n, _ := strconv.ParseInt(match[1], 10, 64) // cannot fail with at most ten digits
		unit := timeUnits[match[2]]
		// Compare by division, because n times unit could overflow.
		if time.Duration(n) > (maxDuration-total)/unit {
			total = maxDuration
			clamped = true
		} else {
			total += time.Duration(n) * unit
		}

		text = text[len(match[0]):]
		ok = true
	}
	return total, clamped, ok
}

// parseDirectiveDuration parses the duration argument of a directive. It rejects values above maxDuration.
func parseDirectiveDuration(text string) (time.Duration, error) {
	duration, clamped, ok := parseNginxDuration(text)
	if !ok || clamped {
		return 0, errInvalidArguments
	}
	return duration, nil
}
