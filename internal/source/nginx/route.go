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
	maxSeconds = 10 * 366 * 24 * 3600
	maxTries   = 100
)

var (
	headerValuePattern = regexp.MustCompile(`^[ -~]+$`)
	headerNamePattern  = regexp.MustCompile(`^[A-Za-z0-9_-]+$`)
	hostnamePattern    = regexp.MustCompile(`^(\*\.)?[a-z0-9]([a-z0-9._-]*[a-z0-9])?$`)
	// mirrorTargetPattern matches a server, its host, and a path that may begin with a variable.
	mirrorTargetPattern = regexp.MustCompile(`^(https?://([A-Za-z0-9._-]+|\[[0-9a-fA-F:.]+\])(?::\d+)?)([/$]\S*)?$`)
	serviceNamePattern  = regexp.MustCompile(`^[a-z0-9]([a-z0-9-]*[a-z0-9])?$`)
	absoluteURLPattern  = regexp.MustCompile(`^(https?|\$scheme|\$\{scheme\})://[^/\s]`)
)

// readRewrite reads how paths are matched and rewritten.
func (r *reader) readRewrite() {
	r.Regex = r.getBool("use-regex")
	target := r.getString("rewrite-target")
	t := r.getTemplate("rewrite-target")
	switch {
	case absoluteURLPattern.MatchString(target) && len(t) == 0:
		r.failClosed("rewrite-target", "minato cannot read its address")
	case absoluteURLPattern.MatchString(target):
		r.Regex, r.Policy.StaticResponse = true, &model.StaticResponse{
			Status:   http.StatusFound,
			Location: appendRequestQuery(t, target),
		}
	case strings.ContainsAny(target, "# \t\r\n"):
		r.reportProblem("rewrite-target", "write a path without spaces")
	case slices.ContainsFunc(t, func(p model.TemplatePart) bool { return len(p.Variable) > 1 }):
		r.reportProblem("rewrite-target", "it can only have groups of the path, such as $1")
	case len(t) > 0:
		path, query, has := strings.Cut(target, "?")
		r.Policy.Rewrite, _ = r.parseTemplate(path) // parts of what is read already
		if has {
			own, _ := r.parseTemplate("?" + query)
			r.Policy.RewriteQuery = appendRequestQuery(own, target)
		}
	}
}

// appendRequestQuery adds the query of the request to the address of a redirect, as nginx's rewrite does: after the address's
// own one, and not if the address ends with "?".
func appendRequestQuery(address model.Template, written string) model.Template {
	switch last := &address[len(address)-1]; {
	case strings.HasSuffix(written, "?"):
		last.Literal = strings.TrimSuffix(last.Literal, "?")
		return address
	case strings.Contains(written, "?"):
		return append(address, model.TemplatePart{Variable: "and_args"})
	}
	return append(address, model.TemplatePart{Variable: "is_args"}, model.TemplatePart{Variable: "args"})
}

func (r *reader) readRedirects() {
	if !r.getBoolOr("ssl-redirect", true) {
		r.Policy.HTTPSRedirect = model.RedirectNever
	}
	if r.getBool("force-ssl-redirect") {
		r.Policy.HTTPSRedirect = model.RedirectAlways
	}

	if root := r.getString("app-root"); root != "" {
		if u, err := url.ParseRequestURI(root); err != nil || u.IsAbs() || strings.ContainsAny(root, "$ \r\n") {
			r.reportProblem("app-root", `write a path like "/app"`)
		} else {
			r.Policy.AppRoot = root
		}
	}

	r.readFixedRedirect("permanent-redirect", r.getInt("permanent-redirect-code", 999, 0), http.StatusMovedPermanently,
		http.StatusPermanentRedirect)
	r.readFixedRedirect("temporal-redirect", r.getInt("temporal-redirect-code", 999, 0), http.StatusFound,
		http.StatusTemporaryRedirect)
	r.WWWRedirect = r.getBool("from-to-www-redirect")
	for _, name := range r.getList("server-alias") {
		name = strings.ToLower(name)
		if hostnamePattern.MatchString(name) {
			r.Aliases = append(r.Aliases, name)
		} else {
			r.reportProblem("server-alias", "%s is not a host name; regular expressions are not supported here",
				redact.URL(name))
		}
	}
}

// readFixedRedirect answers requests with a redirect. If it cannot be read, requests must not reach the backend either.
func (r *reader) readFixedRedirect(name string, code, usual, highest int) {
	to := r.getString(name)
	if to == "" {
		return
	}

	t, err := r.parseTemplate(to)
	if !absoluteURLPattern.MatchString(to) && !strings.HasPrefix(to, "/") {
		r.failClosed(name, "it is not an address that begins with http:// or https://")
		return
	}
	if err != nil {
		r.failClosed(name, "%v", err)
		return
	}
	if code < http.StatusMultipleChoices || code > highest {
		code = usual
	}
	r.Policy.StaticResponse = &model.StaticResponse{Status: code, Location: t}
}

// readBackendOptions reads how the proxy talks to the backends, and how it chooses one.
func (r *reader) readBackendOptions() {
	u := &r.Policy.Upstream
	switch p := r.getEnum("backend-protocol", "HTTP", "HTTPS", "GRPC", "GRPCS", "AUTO_HTTP", "FCGI"); p {
	case "AUTO_HTTP", "FCGI":
		r.reportProblem("backend-protocol", "minato uses HTTP, because it does not support this protocol")
	case "HTTPS":
		u.Protocol = model.HTTPS
	case "GRPC":
		u.Protocol = model.GRPC
	case "GRPCS":
		u.Protocol = model.GRPCS
	}

	r.Passthrough = r.getBool("ssl-passthrough")
	for name, d := range map[string]*time.Duration{
		"proxy-connect-timeout": &u.ConnectTimeout,
		"proxy-read-timeout":    &u.ReadTimeout,
		"proxy-send-timeout":    &u.SendTimeout,
	} {
		*d = time.Duration(r.getInt(name, maxSeconds, 0)) * time.Second
	}

	r.Policy.MaxAttempts = r.getInt("proxy-next-upstream-tries", maxTries, 0)
	if r.getString("proxy-next-upstream-tries") == "0" {
		r.Policy.MaxAttempts = maxTries
	}

	r.readRetryPolicy()
	r.Policy.HashBy = r.readHashKey()
	if r.getBool("upstream-hash-by-subset") {
		r.reportProblem("upstream-hash-by-subset", "minato chooses a single backend for each text")
	}

	r.markHandled("upstream-hash-by-subset-size")
	r.getEnum("load-balance", "round_robin", "ewma") // minato prefers backends with fewer requests, which suits both
	u.UseClusterIP = r.getBool("service-upstream") && r.class != nil
}

// moduleVariablePattern matches the names that the modules of ingress-nginx may define.
var moduleVariablePattern = regexp.MustCompile(`^(binary|body|bytes|connection|content|document|geoip2?|gzip|hostname|https?|` +
	`invalid|limit|msec|nginx|opentelemetry|pass|pid|pipe|proxy|realip|remote|request|sent|server|ssl|status|tcpinfo|time|` +
	`upstream)(_|$)`)

// readHashKey reads the text that chooses a backend. ingress-nginx takes a variable that nobody defines as empty.
func (r *reader) readHashKey() model.Template {
	const name = "upstream-hash-by"
	text := r.getString(name)
	_, err := r.parseTemplate(text)
	if err != nil && isCanary(r.annotations) {
		return nil // a snippet of the main Ingress may define the variable, so that Ingress's key is used
	}
	if err == nil || r.class == nil {
		return r.getTemplate(name)
	}

	snippets := fmt.Sprint(r.class.data["http-snippet"], r.class.data["server-snippet"], r.class.data["location-snippet"],
		r.annotations[AnnotationPrefix+"server-snippet"], r.annotations[AnnotationPrefix+"configuration-snippet"])
	by, err := r.parseTemplate(variablePattern.ReplaceAllStringFunc(text, func(v string) string {
		word := strings.Trim(v, "${}")
		if _, err := r.parseTemplate(v); err == nil || moduleVariablePattern.MatchString(word) || strings.Contains(snippets, word) {
			return v
		}
		r.reportHint(name, "there is no variable %s, so it is the same for all requests", v)
		return "-"
	}))
	if err != nil {
		r.reportProblem(name, "%v", err)
	}
	return by
}

func (r *reader) readHeaderOptions() {
	if host := r.getTemplate("upstream-vhost"); len(host) > 0 {
		r.Policy.Host = host
	}

	if prefix := r.getTemplate("x-forwarded-prefix"); len(prefix) > 0 && r.class != nil && r.getString("rewrite-target") == "" {
		r.reportHint("x-forwarded-prefix", "it has no effect without rewrite-target")
	} else if len(prefix) > 0 {
		r.Policy.RequestHeaders = append(r.Policy.RequestHeaders, model.Header{Name: "X-Forwarded-Prefix", Value: prefix})
	}

	if m := r.getString("custom-headers"); m != "" {
		namespace, name, ok := strings.Cut(m, "/")
		if !ok {
			namespace = r.namespace
			name = m
		}
		if strings.Contains(name, "/") {
			r.reportProblem("custom-headers", "write the namespace and the name of a ConfigMap, as in default/headers")
			return
		}
		r.Policy.HeadersConfigMap = model.ObjectName{Namespace: namespace, Name: name}
	}
}

// ParseResponseHeader returns the header that a key and a value of a ConfigMap stand for. As in ingress-nginx, the
// value has no variables.
func ParseResponseHeader(name, value string) (h model.Header, ok bool) {
	value = strings.TrimSpace(value)
	return model.Header{Name: http.CanonicalHeaderKey(name), Value: model.Template{{Literal: value}}},
		headerNamePattern.MatchString(name) && headerValuePattern.MatchString(value)
}

// readMirror reads where copies of requests are sent. A path without variables gets the query of the request, as in nginx.
func (r *reader) readMirror() {
	host := r.getString("mirror-host")
	withoutBody := r.getEnum("mirror-request-body", "on", "off") == "off"
	target := r.getString("mirror-target")
	if target == "" {
		return
	}

	m := mirrorTargetPattern.FindStringSubmatch(target)
	if m == nil {
		r.reportProblem("mirror-target", "write an address like https://example.com$request_uri")
		return
	}
	if strings.ContainsAny(host, " \t\r\n") {
		r.reportHint("mirror-host", "write a host name")
		host = ""
	}

	server, path := m[1], m[3]
	if path != "" && !strings.Contains(path, "$") {
		path += "$is_args$args"
	}

	text, err := r.parseTemplate(path)
	if err != nil {
		r.reportProblem("mirror-target", "%v", err)
		return
	}
	r.Policy.Mirrors = []model.Mirror{{Server: server, Path: text, Host: cmp.Or(host, m[2]), WithoutBody: withoutBody}}
}

// readCustomErrors reads which errors the default backend answers instead of the proxy or a backend.
func (r *reader) readCustomErrors() {
	var statuses []int
	for _, s := range r.getList("custom-http-errors") {
		status, err := strconv.Atoi(s)
		if err != nil || status < http.StatusMultipleChoices || status > 599 {
			r.reportProblem("custom-http-errors", "write statuses from 300 to 599, such as 404,503")
			statuses = nil
			break
		}
		statuses = append(statuses, status)
	}

	const disable = "disable-proxy-intercept-errors"
	if off := r.getBool(disable); off && r.class == nil {
		statuses = nil
	} else if off { // an Ingress cannot undo what the ConfigMap has turned on
		offForAll, _ := strconv.ParseBool(r.classDefault(disable))
		r.Policy.PassBackendErrors = offForAll || r.classDefault("custom-http-errors") == ""
	}

	service := r.getString("default-backend")
	switch {
	case service != "" && !serviceNamePattern.MatchString(service):
		r.reportProblem("default-backend", "write the name of a Service")
	case service != "":
		r.Policy.DefaultBackend.Service = service
		r.Policy.CustomErrors = statuses
	case r.class != nil:
		r.Policy.CustomErrors = statuses
		if len(statuses) > 0 && r.class.Flags.DefaultBackend.Name == "" {
			r.reportHint("custom-http-errors", "these errors become error 404, because there is no default backend; name a "+
				"Service in default-backend, or with --take-over-flag=--default-backend-service=NAMESPACE/NAME")
		}
	case len(statuses) > 0:
		r.reportProblem("custom-http-errors", "it has no effect, because there is no default backend for all Ingresses; "+
			"name a Service for errors in default-backend")
	}
}

func (r *reader) readAffinity() {
	kind := r.getEnum("affinity", "", "cookie")
	r.getEnum("affinity-mode", "balanced", "persistent") // both keep a client at its backend as long as that is there
	a := &model.CookieAffinity{
		Cookie:          r.getString("session-cookie-name"),
		Path:            r.getString("session-cookie-path"),
		Domain:          r.getString("session-cookie-domain"),
		SameSite:        r.getEnum("session-cookie-samesite", "", "None", "Lax", "Strict"),
		Secure:          r.getBool("session-cookie-secure"),
		MaxAge:          r.getInt("session-cookie-max-age", maxSeconds, r.getInt("session-cookie-expires", maxSeconds, 0)),
		ChangeOnFailure: r.getBool("session-cookie-change-on-failure"),
	}

	r.markHandled("session-cookie-conditional-samesite-none")
	if kind == "" {
		return
	}
	if a.Cookie != "" && !headerNamePattern.MatchString(strings.ReplaceAll(a.Cookie, ".", "-")) {
		r.reportProblem("session-cookie-name", "write letters, digits, dots, - and _")
		a.Cookie = ""
	}
	if strings.ContainsAny(a.Path, "; \r\n") {
		r.reportProblem("session-cookie-path", "write a path without spaces and semicolons")
		a.Path = ""
	}

	if (&http.Cookie{Name: "a", Domain: a.Domain}).Valid() != nil {
		r.reportProblem("session-cookie-domain", "write a domain such as example.com")
		a.Domain = ""
	}

	a.Cookie = cmp.Or(a.Cookie, "INGRESSCOOKIE")
	r.Policy.Affinity = a
}
