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

// readExternalAuth reads auth-url and its related annotations. It returns nil if auth-url is not set.
func (r *reader) readExternalAuth() *model.ExternalAuth {
	// Connections to the auth server are always kept alive.
	r.markHandled("auth-keepalive", "auth-keepalive-requests", "auth-keepalive-timeout", "auth-keepalive-share-vars")
	auth := &model.ExternalAuth{
		SignInURL:       r.readSignInURL(),
		RequestRedirect: r.getTemplate("auth-request-redirect"),
		Method:          r.getString("auth-method"),
		ResponseHeaders: r.getList("auth-response-headers"),
		RequestHeaders:  r.readAuthSnippet(),
		AlwaysSetCookie: r.getBool("auth-always-set-cookie"),
	}

	// Trim only spaces. An auth-url that is just a newline must fail closed, because ingress-nginx serves no requests with
	// that value.
	if strings.Trim(r.getRaw("auth-url"), " ") == "" {
		r.markHandled("auth-cache-key", "auth-cache-duration")
		// Without auth-url, ingress-nginx ignores auth-proxy-set-headers, so a class taken over from ingress-nginx does too.
		// Other classes leave the annotation unhandled, because it suggests that auth-url was forgotten.
		if r.takenOverClass != nil {
			r.markHandled("auth-proxy-set-headers")
		}
		return nil
	}

	auth.Cache = r.readAuthCache()
	auth.HeadersConfigMap = r.readAuthHeadersConfigMap()

	match := authURLPattern.FindStringSubmatch(r.getString("auth-url"))
	if match == nil {
		r.failClosed("auth-url", "it is not an address that begins with http:// or https://")
		return auth
	}
	scheme, host, path := match[1], match[2], match[3]
	r.setAuthServer(auth, scheme, host, path)

	if auth.Method != "" && !authMethodPattern.MatchString(auth.Method) {
		r.failClosed("auth-method", "it is not a method")
	}
	for _, header := range auth.ResponseHeaders {
		if !headerNamePattern.MatchString(header) {
			r.failClosed("auth-response-headers", "%q is not the name of a header", header)
		}
	}
	return auth
}

func (r *reader) setAuthServer(auth *model.ExternalAuth, scheme, host, path string) {
	auth.HTTPS = scheme == "https"
	auth.Host = host
	switch {
	case host == "$host", host == "$http_host", host == "$best_http_host":
		auth.Host = "" // use the host of the request
	case !authorityPattern.MatchString(host):
		r.failClosed("auth-url", "its host can only be a name, an address or $host")
	// The appended colon makes the test match both NAME.svc and NAME.svc:PORT.
	case r.takenOverClass != nil && strings.Contains(host+":", ".svc:"):
		r.reportProblem("auth-url", "unlike minato, ingress-nginx cannot resolve this name without the cluster's domain")
	}

	if !strings.HasPrefix(path, "/") {
		path = "/" + path
	}
	template, err := r.parseTemplate(path)
	if err != nil {
		r.failClosed("auth-url", "%v", err)
	}
	auth.Path = template
}

// readSignInURL returns the URL of the login page from auth-signin. Unless the URL already has the redirect parameter,
// it adds one that leads back to the original request.
func (r *reader) readSignInURL() model.Template {
	param := cmp.Or(r.getString("auth-signin-redirect-param"), "rd")
	signIn := r.getTemplate("auth-signin")
	_, query, hasQuery := strings.Cut(r.getString("auth-signin"), "?")
	// The leading "&" makes the test match the first query parameter too.
	if len(signIn) == 0 || strings.Contains("&"+query, "&"+param+"=") {
		return signIn
	}

	separator := "?"
	if hasQuery {
		separator = "&"
	}
	returnTo, err := r.parseTemplate(separator + param + "=$pass_access_scheme://$http_host$escaped_request_uri")
	if err != nil {
		r.reportProblem("auth-signin-redirect-param", "%v", err)
	}
	return append(signIn, returnTo...)
}
