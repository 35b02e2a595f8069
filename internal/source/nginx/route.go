package nginx

import (
	"cmp"
	"fmt"
	"net/http"
	"net/url"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"minato/internal/model"
	"minato/internal/text/redact"
)

const (
	maxAnnotationSeconds = 10 * 366 * 24 * 3600 // upper limit for annotations that are given in seconds
	maxUpstreamTries     = 100                  // upper limit for proxy-next-upstream-tries
)

var (
	headerValuePattern = regexp.MustCompile(`^[ -~]+$`)
	headerNamePattern  = regexp.MustCompile(`^[A-Za-z0-9_-]+$`)
	hostnamePattern    = regexp.MustCompile(`^(\*\.)?[a-z0-9]([a-z0-9._-]*[a-z0-9])?$`)
	// mirrorTargetPattern captures the server URL, its host, and a path that may begin with a variable.
	mirrorTargetPattern = regexp.MustCompile(`^(https?://([A-Za-z0-9._-]+|\[[0-9a-fA-F:.]+\])(?::\d+)?)([/$]\S*)?$`)
	serviceNamePattern  = regexp.MustCompile(`^[a-z0-9]([a-z0-9-]*[a-z0-9])?$`)
	absoluteURLPattern  = regexp.MustCompile(`^(https?|\$scheme|\$\{scheme\})://[^/\s]`)
)

// readRewrite reads use-regex and rewrite-target. As in nginx, a target that is an absolute URL becomes a redirect.
func (r *reader) readRewrite() {
	r.UseRegex = r.getBool("use-regex")

	target := r.getString("rewrite-target")
	template := r.getTemplate("rewrite-target")
	// Regex groups are named "1" to "9". A longer name belongs to an nginx variable such as $host.
	isNamedVariable := func(part model.TemplatePart) bool { return len(part.Variable) > 1 }
	switch {
	// An empty template means that getTemplate could not parse the target.
	case absoluteURLPattern.MatchString(target) && len(template) == 0:
		r.failClosed("rewrite-target", "minato cannot read its address")
	case absoluteURLPattern.MatchString(target):
		r.UseRegex = true
		r.Policy.StaticResponse = &model.StaticResponse{
			Status:   http.StatusFound,
			Location: appendRequestQuery(template, target),
		}
	case strings.ContainsAny(target, "# \t\r\n"):
		r.reportProblem("rewrite-target", "write a path without spaces")
	case slices.ContainsFunc(template, isNamedVariable):
		r.reportProblem("rewrite-target", "it can only have groups of the path, such as $1")
	case len(template) > 0:
		// getTemplate has parsed the whole target, so parsing its path and query cannot fail.
		path, query, hasQuery := strings.Cut(target, "?")
		r.Policy.Rewrite, _ = r.parseTemplate(path)
		if hasQuery {
			queryTemplate, _ := r.parseTemplate("?" + query)
			r.Policy.RewriteQuery = appendRequestQuery(queryTemplate, target)
		}
	}
}

// appendRequestQuery appends the request's query string to a rewrite target, after any query that the target has. raw
// is the target before parsing. As in nginx, nothing is appended if raw ends in "?".
func appendRequestQuery(target model.Template, raw string) model.Template {
	last := &target[len(target)-1]
	switch {
	case strings.HasSuffix(raw, "?"):
		last.Literal = strings.TrimSuffix(last.Literal, "?")
		return target
	case strings.Contains(raw, "?"):
		return append(target, model.TemplatePart{Variable: "and_args"})
	}
	return append(target, model.TemplatePart{Variable: "is_args"}, model.TemplatePart{Variable: "args"})
}

func (r *reader) readRedirects() {
	if !r.getBoolOr("ssl-redirect", true) {
		r.Policy.HTTPSRedirect = model.RedirectNever
	}
	if r.getBool("force-ssl-redirect") {
		r.Policy.HTTPSRedirect = model.RedirectAlways
	}

	if root := r.getString("app-root"); root != "" {
		parsed, err := url.ParseRequestURI(root)
		if err != nil || parsed.IsAbs() || strings.ContainsAny(root, "$ \r\n") {
			r.reportProblem("app-root", `write a path like "/app"`)
		} else {
			r.Policy.AppRoot = root
		}
	}

	permanentCode := r.getInt("permanent-redirect-code", 999, 0)
	r.readFixedRedirect("permanent-redirect", permanentCode, http.StatusMovedPermanently, http.StatusPermanentRedirect)
	temporalCode := r.getInt("temporal-redirect-code", 999, 0)
	r.readFixedRedirect("temporal-redirect", temporalCode, http.StatusFound, http.StatusTemporaryRedirect)

	r.WWWRedirect = r.getBool("from-to-www-redirect")
	for _, alias := range r.getList("server-alias") {
		alias = strings.ToLower(alias)
		if hostnamePattern.MatchString(alias) {
			r.Aliases = append(r.Aliases, alias)
		} else {
			r.reportProblem("server-alias", "%s is not a host name; regular expressions are not supported here",
				redact.URL(alias))
		}
	}
}

// readFixedRedirect reads permanent-redirect or temporal-redirect, which redirect all requests. If the URL is invalid,
// the Ingress fails closed, because the requests were not meant to reach the backend. defaultCode replaces a status
// code that is not between 300 and maxCode.
func (r *reader) readFixedRedirect(name string, code, defaultCode, maxCode int) {
	target := r.getString(name)
	if target == "" {
		return
	}
	if !absoluteURLPattern.MatchString(target) && !strings.HasPrefix(target, "/") {
		r.failClosed(name, "it is not an address that begins with http:// or https://")
		return
	}

	location, err := r.parseTemplate(target)
	if err != nil {
		r.failClosed(name, "%v", err)
		return
	}

	if code < http.StatusMultipleChoices || code > maxCode {
		code = defaultCode
	}
	r.Policy.StaticResponse = &model.StaticResponse{Status: code, Location: location}
}

func (r *reader) readBackendOptions() {
	upstream := &r.Policy.Upstream

	protocol := r.getEnum("backend-protocol", "HTTP", "HTTPS", "GRPC", "GRPCS", "AUTO_HTTP", "FCGI")
	switch protocol {
	case "AUTO_HTTP", "FCGI":
		r.reportProblem("backend-protocol", "minato uses HTTP, because it does not support this protocol")
	case "HTTPS":
		upstream.Protocol = model.HTTPS
	case "GRPC":
		upstream.Protocol = model.GRPC
	case "GRPCS":
		upstream.Protocol = model.GRPCS
	}
	r.Passthrough = r.getBool("ssl-passthrough")

	upstream.ConnectTimeout = r.getSeconds("proxy-connect-timeout")
	upstream.ReadTimeout = r.getSeconds("proxy-read-timeout")
	upstream.SendTimeout = r.getSeconds("proxy-send-timeout")

	r.Policy.MaxAttempts = r.getInt("proxy-next-upstream-tries", maxUpstreamTries, 0)
	if r.getString("proxy-next-upstream-tries") == "0" { // in nginx, 0 means unlimited
		r.Policy.MaxAttempts = maxUpstreamTries
	}
	r.readRetryPolicy()

	r.Policy.HashBy = r.readUpstreamHashBy()
	if r.getBool("upstream-hash-by-subset") {
		r.reportProblem("upstream-hash-by-subset", "minato chooses a single backend for each text")
	}
	r.markHandled("upstream-hash-by-subset-size")

	// load-balance is only validated. minato prefers backends with fewer active requests, which suits both algorithms.
	r.getEnum("load-balance", "round_robin", "ewma")
	upstream.UseClusterIP = r.getBool("service-upstream") && r.takenOverClass != nil
}

// getSeconds returns a duration that is given in whole seconds, or 0 if the annotation is not set.
func (r *reader) getSeconds(name string) time.Duration {
	return time.Duration(r.getInt(name, maxAnnotationSeconds, 0)) * time.Second
}

// moduleVariablePattern matches the variable names that the nginx modules in ingress-nginx may define.
var moduleVariablePattern = regexp.MustCompile(
	`^(binary|body|bytes|connection|content|document|geoip2?|gzip|hostname|https?|` +
		`invalid|limit|msec|nginx|opentelemetry|pass|pid|pipe|proxy|realip|remote|request|sent|server|ssl|status|` +
		`tcpinfo|time|upstream)(_|$)`)

func (r *reader) readUpstreamHashBy() model.Template {
	const name = "upstream-hash-by"
	text := r.getString(name)
	_, err := r.parseTemplate(text)
	if err != nil && isCanary(r.annotations) {
		return nil // use the main Ingress's key instead, because its snippets may define the unknown variable
	}
	// In minato's own classes, an unknown variable is an error, which getTemplate reports.
	if err == nil || r.takenOverClass == nil {
		return r.getTemplate(name)
	}

	// In ingress-nginx, an undefined variable is the same for all requests, so replace it with the constant "-". Keep a
	// variable that an nginx module or a snippet might define; parsing the key then fails below.
	classData := r.takenOverClass.data
	snippets := fmt.Sprint(classData["http-snippet"], classData["server-snippet"], classData["location-snippet"],
		r.annotations[AnnotationPrefix+"server-snippet"], r.annotations[AnnotationPrefix+"configuration-snippet"])
	text = variablePattern.ReplaceAllStringFunc(text, func(variable string) string {
		bareName := strings.Trim(variable, "${}")
		_, err := r.parseTemplate(variable)
		if err == nil || moduleVariablePattern.MatchString(bareName) || strings.Contains(snippets, bareName) {
			return variable
		}
		r.reportHint(name, "there is no variable %s, so it is the same for all requests", variable)
		return "-"
	})

	key, err := r.parseTemplate(text)
	if err != nil {
		r.reportProblem(name, "%v", err)
	}
	return key
}

// readHeaderOptions reads upstream-vhost, x-forwarded-prefix and custom-headers.
func (r *reader) readHeaderOptions() {
	if host := r.getTemplate("upstream-vhost"); len(host) > 0 {
		r.Policy.Host = host
	}

	if prefix := r.getTemplate("x-forwarded-prefix"); len(prefix) > 0 {
		if r.takenOverClass != nil && r.getString("rewrite-target") == "" {
			r.reportHint("x-forwarded-prefix", "it has no effect without rewrite-target")
		} else {
			r.Policy.RequestHeaders = append(r.Policy.RequestHeaders, model.Header{Name: "X-Forwarded-Prefix", Value: prefix})
		}
	}

	if ref := r.getString("custom-headers"); ref != "" {
		namespace, name, hasNamespace := strings.Cut(ref, "/")
		if !hasNamespace {
			namespace = r.namespace
			name = ref
		}
		if strings.Contains(name, "/") {
			r.reportProblem("custom-headers", "write the namespace and the name of a ConfigMap, as in default/headers")
			return
		}
		r.Policy.HeadersConfigMap = model.ObjectName{Namespace: namespace, Name: name}
	}
}

// ParseResponseHeader converts an entry of a custom-headers ConfigMap to a header, and reports whether it is valid. As
// in ingress-nginx, variables in the value are not expanded.
func ParseResponseHeader(name, value string) (header model.Header, ok bool) {
	value = strings.TrimSpace(value)
	header = model.Header{Name: http.CanonicalHeaderKey(name), Value: model.Template{{Literal: value}}}
	return header, headerNamePattern.MatchString(name) && headerValuePattern.MatchString(value)
}

// readMirror reads the mirror-* annotations, which send a copy of each request to another server.
func (r *reader) readMirror() {
	host := r.getString("mirror-host")
	withoutBody := r.getEnum("mirror-request-body", "on", "off") == "off"
	target := r.getString("mirror-target")
	if target == "" {
		return
	}

	match := mirrorTargetPattern.FindStringSubmatch(target)
	if match == nil {
		r.reportProblem("mirror-target", "write an address like https://example.com$request_uri")
		return
	}
	server, serverHost, path := match[1], match[2], match[3]

	if strings.ContainsAny(host, " \t\r\n") {
		r.reportHint("mirror-host", "write a host name")
		host = ""
	}

	// As in nginx, a path without variables gets the query of the request.
	if path != "" && !strings.Contains(path, "$") {
		path += "$is_args$args"
	}
	pathTemplate, err := r.parseTemplate(path)
	if err != nil {
		r.reportProblem("mirror-target", "%v", err)
		return
	}

	r.Policy.Mirrors = []model.Mirror{{
		Server:      server,
		Path:        pathTemplate,
		Host:        cmp.Or(host, serverHost),
		WithoutBody: withoutBody,
	}}
}

// readCustomErrors reads default-backend, and the error statuses for which the default backend serves the response.
func (r *reader) readCustomErrors() {
	statuses := r.readErrorStatuses()

	const disableIntercept = "disable-proxy-intercept-errors"
	if r.getBool(disableIntercept) {
		if r.takenOverClass == nil {
			statuses = nil
		} else {
			// As in ingress-nginx, the annotation has no effect if the ConfigMap sets custom-http-errors, unless the ConfigMap
			// disables interception too.
			disabledForClass, _ := strconv.ParseBool(r.classDefault(disableIntercept))
			r.Policy.PassBackendErrors = disabledForClass || r.classDefault("custom-http-errors") == ""
		}
	}

	service := r.getString("default-backend")
	switch {
	case service != "" && !serviceNamePattern.MatchString(service):
		r.reportProblem("default-backend", "write the name of a Service")
	case service != "":
		r.Policy.DefaultBackend.Service = service
		r.Policy.CustomErrors = statuses
	// Without the default-backend annotation, ingress-nginx sends the errors to its --default-backend-service.
	case r.takenOverClass != nil:
		r.Policy.CustomErrors = statuses
		if len(statuses) > 0 && r.takenOverClass.Flags.DefaultBackend.Name == "" {
			r.reportHint("custom-http-errors", "these errors become error 404, because there is no default backend; name a "+
				"Service in default-backend, or with --take-over-flag=--default-backend-service=NAMESPACE/NAME")
		}
	case len(statuses) > 0:
		r.reportProblem("custom-http-errors", "it has no effect, because there is no default backend for all Ingresses; "+
			"name a Service for errors in default-backend")
	}
}

// readErrorStatuses returns the status codes in custom-http-errors, or nil if any of them is invalid.
func (r *reader) readErrorStatuses() []int {
	var statuses []int
	for _, text := range r.getList("custom-http-errors") {
		status, err := strconv.Atoi(text)
		if err != nil || status < http.StatusMultipleChoices || status > 599 {
			r.reportProblem("custom-http-errors", "write statuses from 300 to 599, such as 404,503")
			return nil
		}
		statuses = append(statuses, status)
	}
	return statuses
}

func (r *reader) readAffinity() {
	enabled := r.getEnum("affinity", "", "cookie") != ""
	// affinity-mode is only validated. In both modes, a client stays on its backend until that backend is removed.
	r.getEnum("affinity-mode", "balanced", "persistent")

	affinity := &model.CookieAffinity{
		Cookie:   r.getString("session-cookie-name"),
		Path:     r.getString("session-cookie-path"),
		Domain:   r.getString("session-cookie-domain"),
		SameSite: r.getEnum("session-cookie-samesite", "", "None", "Lax", "Strict"),
		Secure:   r.getBool("session-cookie-secure"),
	}
	expires := r.getInt("session-cookie-expires", maxAnnotationSeconds, 0)
	affinity.MaxAge = r.getInt("session-cookie-max-age", maxAnnotationSeconds, expires)
	affinity.ChangeOnFailure = r.getBool("session-cookie-change-on-failure")
	r.markHandled("session-cookie-conditional-samesite-none")
	if !enabled {
		return
	}

	// A cookie name may have the characters of a header name, and also dots.
	if affinity.Cookie != "" && !headerNamePattern.MatchString(strings.ReplaceAll(affinity.Cookie, ".", "-")) {
		r.reportProblem("session-cookie-name", "write letters, digits, dots, - and _")
		affinity.Cookie = ""
	}
	if strings.ContainsAny(affinity.Path, "; \r\n") {
		r.reportProblem("session-cookie-path", "write a path without spaces and semicolons")
		affinity.Path = ""
	}
	// Let net/http validate the domain, by way of a dummy cookie.
	sample := &http.Cookie{Name: "a", Domain: affinity.Domain}
	if err := sample.Valid(); err != nil {
		r.reportProblem("session-cookie-domain", "write a domain such as example.com")
		affinity.Domain = ""
	}

	affinity.Cookie = cmp.Or(affinity.Cookie, "INGRESSCOOKIE")
	r.Policy.Affinity = affinity
}
