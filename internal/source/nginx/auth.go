package nginx

import (
	"cmp"
	"regexp"
	"strings"

	"minato/internal/model"
)

var (
	authMethodPattern = regexp.MustCompile(`^(GET|HEAD|POST|PUT|PATCH|DELETE|OPTIONS)$`)
	authURLPattern    = regexp.MustCompile(`^(https?)://([^/?#\s]+)([/?]\S*)?$`)
	authorityPattern  = regexp.MustCompile(`^([A-Za-z0-9._-]+|\[[0-9a-fA-F:.]+\])(:\d+)?$`)
)

func (r *reader) readExternalAuth() *model.ExternalAuth {
	// The connections to the server are always kept.
	r.markHandled("auth-keepalive", "auth-keepalive-requests", "auth-keepalive-timeout", "auth-keepalive-share-vars")
	e := &model.ExternalAuth{
		SignInURL:       r.readSignInURL(),
		RequestRedirect: r.getTemplate("auth-request-redirect"),
		Method:          r.getString("auth-method"),
		ResponseHeaders: r.getList("auth-response-headers"),
		RequestHeaders:  r.readAuthSnippet(),
		AlwaysSetCookie: r.getBool("auth-always-set-cookie"),
	}

	address := r.getString("auth-url")
	if strings.Trim(r.getRaw("auth-url"), " ") == "" { // with a line break alone, ingress-nginx serves nothing
		r.markHandled("auth-cache-key", "auth-cache-duration")
		if r.class != nil { // ingress-nginx ignores it; elsewhere, it is a sign of protection that is missing
			r.markHandled("auth-proxy-set-headers")
		}
		return nil
	}

	e.Cache, e.HeadersConfigMap = r.readAuthCache(), r.readAuthHeadersRef()
	m := authURLPattern.FindStringSubmatch(address)
	if m == nil {
		r.failClosed("auth-url", "it is not an address that begins with http:// or https://")
		return e
	}

	e.HTTPS = m[1] == "https"
	e.Host = m[2]
	switch {
	case e.Host == "$host", e.Host == "$http_host", e.Host == "$best_http_host":
		e.Host = ""
	case !authorityPattern.MatchString(e.Host):
		r.failClosed("auth-url", "its host can only be a name, an address or $host")
	case r.class != nil && strings.Contains(e.Host+":", ".svc:"):
		r.reportProblem("auth-url", "unlike minato, ingress-nginx cannot resolve this name without the cluster's domain")
	}

	path := m[3]
	if !strings.HasPrefix(path, "/") {
		path = "/" + path
	}

	var err error
	if e.Path, err = r.parseTemplate(path); err != nil {
		r.failClosed("auth-url", "%v", err)
	}
	if e.Method != "" && !authMethodPattern.MatchString(e.Method) {
		r.failClosed("auth-method", "it is not a method")
	}

	for _, h := range e.ResponseHeaders {
		if !headerNamePattern.MatchString(h) {
			r.failClosed("auth-response-headers", "%q is not the name of a header", h)
		}
	}
	return e
}

// readSignInURL returns the address at which clients sign in. If its query does not say where they return to, that is added.
func (r *reader) readSignInURL() model.Template {
	parameter := cmp.Or(r.getString("auth-signin-redirect-param"), "rd")
	to := r.getTemplate("auth-signin")
	_, query, has := strings.Cut(r.getString("auth-signin"), "?")
	if len(to) == 0 || strings.Contains("&"+query, "&"+parameter+"=") {
		return to
	}

	separator := "?"
	if has {
		separator = "&"
	}

	back, err := r.parseTemplate(separator + parameter + "=$pass_access_scheme://$http_host$escaped_request_uri")
	if err != nil {
		r.reportProblem("auth-signin-redirect-param", "%v", err)
	}
	return append(to, back...)
}
