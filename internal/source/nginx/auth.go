package nginx

import (
	"cmp"
	"regexp"
	"strings"

	"minato/internal/model"
)

var (
	authMethod  = regexp.MustCompile(`^(GET|HEAD|POST|PUT|PATCH|DELETE|OPTIONS)$`)
	authAddress = regexp.MustCompile(`^(https?)://([^/?#\s]+)([/?]\S*)?$`)
	authority   = regexp.MustCompile(`^([A-Za-z0-9._-]+|\[[0-9a-fA-F:.]+\])(:\d+)?$`)
)

func (r *reader) external() *model.ExternalAuth {
	// The connections to the server are always kept.
	r.satisfied("auth-keepalive", "auth-keepalive-requests", "auth-keepalive-timeout", "auth-keepalive-share-vars")
	e := &model.ExternalAuth{
		SignInURL:       r.signIn(),
		RequestRedirect: r.variables("auth-request-redirect"),
		Method:          r.text("auth-method"),
		ResponseHeaders: r.list("auth-response-headers"),
		RequestHeaders:  r.authSnippet(),
		AlwaysSetCookie: r.flag("auth-always-set-cookie"),
	}

	address := r.text("auth-url")
	if strings.Trim(r.written("auth-url"), " ") == "" { // with a line break alone, ingress-nginx serves nothing
		r.satisfied("auth-cache-key", "auth-cache-duration")
		if r.class != nil { // ingress-nginx ignores it; elsewhere, it is a sign of protection that is missing
			r.satisfied("auth-proxy-set-headers")
		}
		return nil
	}

	e.Cache, e.HeadersConfigMap = r.authCache(), r.authHeaderMap()
	m := authAddress.FindStringSubmatch(address)
	if m == nil {
		r.close("auth-url", "it is not an address that begins with http:// or https://")
		return e
	}

	e.HTTPS = m[1] == "https"
	e.Host = m[2]
	switch {
	case e.Host == "$host", e.Host == "$http_host", e.Host == "$best_http_host":
		e.Host = ""
	case !authority.MatchString(e.Host):
		r.close("auth-url", "its host can only be a name, an address or $host")
	case r.class != nil && strings.Contains(e.Host+":", ".svc:"):
		r.problem("auth-url", "unlike minato, ingress-nginx cannot resolve this name without the cluster's domain")
	}

	path := m[3]
	if !strings.HasPrefix(path, "/") {
		path = "/" + path
	}

	var err error
	if e.Path, err = r.parse(path); err != nil {
		r.close("auth-url", "%v", err)
	}
	if e.Method != "" && !authMethod.MatchString(e.Method) {
		r.close("auth-method", "it is not a method")
	}

	for _, h := range e.ResponseHeaders {
		if !headerName.MatchString(h) {
			r.close("auth-response-headers", "%q is not the name of a header", h)
		}
	}
	return e
}

// signIn returns the address at which clients sign in. If its query does not say where they return to, that is added.
func (r *reader) signIn() model.Template {
	parameter := cmp.Or(r.text("auth-signin-redirect-param"), "rd")
	to := r.variables("auth-signin")
	_, query, has := strings.Cut(r.text("auth-signin"), "?")
	if len(to) == 0 || strings.Contains("&"+query, "&"+parameter+"=") {
		return to
	}

	separator := "?"
	if has {
		separator = "&"
	}

	back, err := r.parse(separator + parameter + "=$pass_access_scheme://$http_host$escaped_request_uri")
	if err != nil {
		r.problem("auth-signin-redirect-param", "%v", err)
	}
	return append(to, back...)
}
