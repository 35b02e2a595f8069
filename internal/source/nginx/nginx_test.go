package nginx

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"minato/internal/model"
)

func policy(get func(*model.RoutePolicy) any) func(Settings) any {
	return func(s Settings) any { return get(&s.Policy) }
}

// access, cors, limits, affinity and canary read a part that may be absent.
func access(get func(*model.AccessControl) any) func(Settings) any {
	return func(s Settings) any {
		if s.Policy.Access == nil {
			return nil
		}
		return get(s.Policy.Access)
	}
}

func external(get func(*model.ExternalAuth) any) func(Settings) any {
	return access(func(a *model.AccessControl) any { return get(a.External) })
}

func cors(get func(*model.CORS) any) func(Settings) any {
	return policy(func(p *model.RoutePolicy) any {
		if p.CORS == nil {
			return nil
		}
		return get(p.CORS)
	})
}

func limits(get func(*model.RateLimits) any) func(Settings) any {
	return policy(func(p *model.RoutePolicy) any {
		if p.Limits == nil {
			return nil
		}
		return get(p.Limits)
	})
}

func affinity(get func(*model.CookieAffinity) any) func(Settings) any {
	return policy(func(p *model.RoutePolicy) any {
		if p.Affinity == nil {
			return nil
		}
		return get(p.Affinity)
	})
}

func canary(get func(*model.Canary) any) func(Settings) any {
	return func(s Settings) any {
		if s.Canary == nil {
			return nil
		}
		return get(s.Canary)
	}
}

func mirror(get func(model.Mirror) any) func(Settings) any {
	return func(s Settings) any {
		if len(s.Policy.Mirrors) == 0 {
			return nil
		}
		return get(s.Policy.Mirrors[0])
	}
}

func answer(s Settings) any {
	if a := s.Policy.StaticResponse; a != nil {
		return fmt.Sprintf("%d %s%s", a.Status, a.Location, a.Body)
	}
	return nil
}

// TestAnnotations has a row for each annotation: a valid value gives a setting, an absent one the default. An invalid
// value gives the default too, and is told to the owner of the Ingress. If it was meant to keep requests out, the
// Ingress is closed.
func TestAnnotations(t *testing.T) {
	const basic, auth = "auth-type=basic auth-secret=users", "auth-url=http://auth.example.com/check"
	for _, c := range []struct {
		name, valid, invalid string
		with                 string // the annotations without which it has no effect
		get                  func(Settings) any
		want, absent         any
		closed               bool // an invalid value closes the Ingress
	}{
		{name: "use-regex", valid: "true", invalid: "yes", get: func(s Settings) any { return s.UseRegex }, want: true,
			absent: false},
		{name: "rewrite-target", valid: "/new/$2", invalid: "/new#$1",
			get: policy(func(p *model.RoutePolicy) any { return p.Rewrite.String() }), want: "/new/${2}", absent: ""},
		{name: "ssl-redirect", valid: "false", invalid: "never",
			get: policy(func(p *model.RoutePolicy) any { return p.HTTPSRedirect }), want: model.RedirectNever,
			absent: model.RedirectTLSHosts},
		{name: "force-ssl-redirect", valid: "true", invalid: "always",
			get: policy(func(p *model.RoutePolicy) any { return p.HTTPSRedirect }), want: model.RedirectAlways,
			absent: model.RedirectTLSHosts},
		{name: "app-root", valid: "/app", invalid: "https://example.com/app",
			get: policy(func(p *model.RoutePolicy) any { return p.AppRoot }), want: "/app", absent: ""},
		{name: "permanent-redirect", valid: "https://example.com$request_uri", invalid: "ftp://example.com", get: answer,
			want: "301 https://example.com${request_uri}", closed: true},
		{name: "permanent-redirect-code", valid: "308", invalid: "x", with: "permanent-redirect=https://example.com",
			get: answer, want: "308 https://example.com", absent: "301 https://example.com"},
		{name: "temporal-redirect", valid: "https://example.com", invalid: "$pid", get: answer,
			want: "302 https://example.com", closed: true},
		{name: "temporal-redirect-code", valid: "307", invalid: "x", with: "temporal-redirect=https://example.com",
			get: answer, want: "307 https://example.com", absent: "302 https://example.com"},
		{name: "from-to-www-redirect", valid: "true", invalid: "x", get: func(s Settings) any {
			return s.WWWRedirect
		}, want: true,
			absent: false},
		{name: "server-alias", valid: "B.example.com, *.example.org", invalid: `~^www\d+\.example\.com$`,
			get: func(s Settings) any { return strings.Join(s.Aliases, " ") }, want: "b.example.com *.example.org", absent: ""},
		{name: "enable-access-log", valid: "false", invalid: "never",
			get: policy(func(p *model.RoutePolicy) any { return p.SkipAccessLog }), want: true, absent: false},
		{name: "backend-protocol", valid: "grpcs", invalid: "SPDY",
			get: policy(func(p *model.RoutePolicy) any { return p.Upstream.Protocol }), want: model.GRPCS, absent: model.HTTP},
		{name: "proxy-ssl-name", valid: "db.example.com", with: "proxy-ssl-server-name=on",
			get: policy(func(p *model.RoutePolicy) any { return p.Upstream.ServerName }), want: "db.example.com", absent: ""},
		{name: "proxy-ssl-server-name", valid: "on", invalid: "yes", with: "proxy-ssl-name=db.example.com",
			get: policy(func(p *model.RoutePolicy) any { return p.Upstream.ServerName }), want: "db.example.com", absent: ""},
		{name: "proxy-connect-timeout", valid: "30", invalid: "30s",
			get:  policy(func(p *model.RoutePolicy) any { return p.Upstream.ConnectTimeout }),
			want: 30 * time.Second, absent: time.Duration(0)},
		{name: "proxy-read-timeout", valid: "3600", invalid: "-1",
			get:  policy(func(p *model.RoutePolicy) any { return p.Upstream.ReadTimeout }),
			want: time.Hour, absent: time.Duration(0)},
		{name: "proxy-send-timeout", valid: "3600", invalid: "99999999999999999999",
			get:  policy(func(p *model.RoutePolicy) any { return p.Upstream.SendTimeout }),
			want: time.Hour, absent: time.Duration(0)},
		{name: "proxy-next-upstream-tries", valid: "5", invalid: "many",
			get: policy(func(p *model.RoutePolicy) any { return p.MaxAttempts }), want: 5, absent: 0},
		{name: "proxy-next-upstream", valid: "off", invalid: "http_418",
			get: policy(func(p *model.RoutePolicy) any { return p.MaxAttempts }), want: 1, absent: 0},
		{name: "upstream-hash-by", valid: "$request_uri", invalid: "$pid",
			get: policy(func(p *model.RoutePolicy) any { return p.HashBy.String() }), want: "${request_uri}", absent: ""},
		{name: "proxy-body-size", valid: "8m", invalid: "8x",
			get: policy(func(p *model.RoutePolicy) any { return p.MaxBody }), want: int64(8 << 20), absent: int64(0)},
		{name: "upstream-vhost", valid: "inner.example.com", invalid: "$pid",
			get: policy(func(p *model.RoutePolicy) any { return p.Host.String() }), want: "inner.example.com", absent: ""},
		{name: "x-forwarded-prefix", valid: "/app", invalid: "$pid",
			get: policy(func(p *model.RoutePolicy) any { return len(p.RequestHeaders) }), want: 1, absent: 0},
		{name: "custom-headers", valid: "shared/security", invalid: "default/security/x",
			get: func(s Settings) any { return s.Policy.HeadersConfigMap.String() }, want: "shared/security",
			absent: model.ObjectName{}.String()},
		{name: "mirror-target", valid: "https://test.example.com:8443/a", invalid: "$host",
			get:  mirror(func(m model.Mirror) any { return m.Server + m.Path.String() + " " + m.Host }),
			want: "https://test.example.com:8443/a${is_args}${args} test.example.com"},
		{name: "mirror-host", valid: "test", with: "mirror-target=http://10.0.0.1$request_uri",
			get: mirror(func(m model.Mirror) any { return m.Host }), want: "test", absent: "10.0.0.1"},
		{name: "mirror-request-body", valid: "off", invalid: "false", with: "mirror-target=http://test.example.com",
			get: mirror(func(m model.Mirror) any { return m.WithoutBody }), want: true, absent: false},
		{name: "default-backend", valid: "errors", invalid: "other/errors",
			get: policy(func(p *model.RoutePolicy) any { return p.DefaultBackend.Service }), want: "errors", absent: ""},
		{name: "custom-http-errors", valid: "404, 503", invalid: "404,200", with: "default-backend=errors",
			get: policy(func(p *model.RoutePolicy) any { return p.CustomErrorList() }), want: "404,503", absent: ""},
		{name: "enable-cors", valid: "true", invalid: "on", get: cors(func(c *model.CORS) any { return c.Origins[0] }),
			want: "*"},
		{name: "cors-allow-origin", valid: "https://*.Example.com", invalid: "example.com", with: "enable-cors=true",
			get: cors(func(c *model.CORS) any { return strings.Join(c.Origins, " ") }), want: "https://*.example.com",
			absent: "*"},
		{name: "cors-allow-methods", valid: "GET, PUT", invalid: "GET;", with: "enable-cors=true",
			get: cors(func(c *model.CORS) any { return c.Methods }), want: "GET, PUT", absent: defaultCORSMethods},
		{name: "cors-allow-headers", valid: "X-A,X-B", invalid: "X-A;", with: "enable-cors=true",
			get: cors(func(c *model.CORS) any { return c.Headers }), want: "X-A,X-B", absent: defaultCORSHeaders},
		{name: "cors-expose-headers", valid: "*", invalid: "a:b", with: "enable-cors=true",
			get: cors(func(c *model.CORS) any { return c.ExposeHeaders }), want: "*", absent: ""},
		{name: "cors-allow-credentials", valid: "false", invalid: "no", with: "enable-cors=true",
			get: cors(func(c *model.CORS) any { return c.Credentials }), want: false, absent: true},
		{name: "cors-max-age", valid: "600", invalid: "10m", with: "enable-cors=true",
			get: cors(func(c *model.CORS) any { return c.MaxAge }), want: 600, absent: defaultCORSMaxAge},
		{name: "limit-rps", valid: "5", invalid: "5/s", get: limits(func(l *model.RateLimits) any { return l.PerSecond }),
			want: 5, closed: true},
		{name: "limit-rpm", valid: "60", invalid: "x", get: limits(func(l *model.RateLimits) any { return l.PerMinute }),
			want: 60, closed: true},
		{name: "limit-connections", valid: "2", invalid: "x",
			get: limits(func(l *model.RateLimits) any { return l.Connections }), want: 2, closed: true},
		{name: "limit-burst-multiplier", valid: "2", invalid: "x", with: "limit-rps=5",
			get: limits(func(l *model.RateLimits) any { return l.Burst }), want: 2, absent: defaultBurstMultiplier},
		{name: "limit-whitelist", valid: "10.0.0.0/8", invalid: "10.0.0.0/99", with: "limit-rps=5",
			get: limits(func(l *model.RateLimits) any { return len(l.Except) }), want: 1, absent: 0},
		{name: "limit-rate", valid: "100", invalid: "100k",
			get:  policy(func(p *model.RoutePolicy) any { return p.ResponseRate }),
			want: 100 << 10, absent: 0},
		{name: "limit-rate-after", valid: "5", invalid: "-1",
			get: policy(func(p *model.RoutePolicy) any { return p.ResponseRateAfter }), want: 5 << 10, absent: 0},
		{name: "limit-allowlist", valid: "10.0.0.0/8", invalid: "x", with: "limit-rps=5",
			get: limits(func(l *model.RateLimits) any { return len(l.Except) }), want: 1, absent: 0},
		{name: "whitelist-source-range", valid: "10.1.2.3/8, 2001:db8::1", invalid: "10.0.0.0/8,office",
			get:  access(func(a *model.AccessControl) any { return fmt.Sprint(a.Allow) }),
			want: "[10.0.0.0/8 2001:db8::1/128]", closed: true},
		{name: "allowlist-source-range", valid: "10.0.0.0/8", invalid: "x",
			get: access(func(a *model.AccessControl) any { return fmt.Sprint(a.Allow) }), want: "[10.0.0.0/8]", closed: true},
		{name: "denylist-source-range", valid: "10.0.0.0/8", invalid: "x",
			get: access(func(a *model.AccessControl) any { return fmt.Sprint(a.Deny) }), want: "[10.0.0.0/8]", closed: true},
		{name: "satisfy", valid: "any", invalid: "some", with: "denylist-source-range=10.0.0.0/8",
			get: access(func(a *model.AccessControl) any { return a.SatisfyAny }), want: true, absent: false},
		{name: "auth-secret", valid: "default/users", invalid: "other/users", with: "auth-type=basic",
			get: access(func(a *model.AccessControl) any { return a.Basic.Secret }), want: "users", absent: "", closed: true},
		{name: "auth-type", valid: "basic", invalid: "digest", with: "auth-secret=users",
			get: func(s Settings) any { return len(s.FailClosedReasons) }, want: 0, absent: 1, closed: true},
		{name: "auth-secret-type", valid: "auth-map", invalid: "file", with: basic,
			get: access(func(a *model.AccessControl) any { return a.Basic.KeyPerUser }), want: true,
			absent: false, closed: true},
		{name: "auth-realm", valid: `Staff "only"`, with: basic,
			get: access(func(a *model.AccessControl) any { return a.Basic.Realm }), want: "Staff only", absent: ""},
		{name: "auth-url", valid: "https://$host/oauth2/auth?x=$request_uri", invalid: "https://$arg_x/",
			get:  external(func(e *model.ExternalAuth) any { return fmt.Sprint(e.HTTPS, e.Host, e.Path) }),
			want: "true/oauth2/auth?x=${request_uri}", closed: true},
		{name: "auth-method", valid: "POST", invalid: "post it", with: auth,
			get: external(func(e *model.ExternalAuth) any { return e.Method }), want: "POST", absent: "", closed: true},
		{name: "auth-signin", valid: "https://example.com/start", invalid: "$pid", with: auth,
			get:    external(func(e *model.ExternalAuth) any { return e.SignInURL.String() }),
			want:   "https://example.com/start?rd=${pass_access_scheme}://${http_host}${escaped_request_uri}",
			absent: ""},
		{name: "auth-signin-redirect-param", valid: "back", with: auth + " auth-signin=https://example.com",
			get:  external(func(e *model.ExternalAuth) any { return e.SignInURL[0].Literal + e.SignInURL[1].Literal }),
			want: "https://example.com?back=", absent: "https://example.com?rd="},
		{name: "auth-request-redirect", valid: "/start$uri", invalid: "$pid", with: auth,
			get:  external(func(e *model.ExternalAuth) any { return e.RequestRedirect.String() }),
			want: "/start${uri}", absent: ""},
		{name: "auth-response-headers", valid: "X-User, X-Mail", invalid: "X User:", with: auth,
			get: external(func(e *model.ExternalAuth) any { return len(e.ResponseHeaders) }), want: 2, absent: 0, closed: true},
		{name: "auth-always-set-cookie", valid: "true", invalid: "x", with: auth,
			get: external(func(e *model.ExternalAuth) any { return e.AlwaysSetCookie }), want: true, absent: false},
		{name: "auth-snippet", valid: "proxy_set_header X-Forwarded-Host $http_host;", with: auth,
			invalid: "proxy_set_header Host $http_host;", closed: true,
			get: external(func(e *model.ExternalAuth) any { return len(e.RequestHeaders) }), want: 1, absent: 0},
		{name: "affinity", valid: "cookie", invalid: "ip",
			get:  affinity(func(a *model.CookieAffinity) any { return a.Cookie }),
			want: "INGRESSCOOKIE"},
		{name: "session-cookie-name", valid: "route", invalid: "a b", with: "affinity=cookie",
			get: affinity(func(a *model.CookieAffinity) any { return a.Cookie }), want: "route", absent: "INGRESSCOOKIE"},
		{name: "session-cookie-max-age", valid: "3600", invalid: "1h", with: "affinity=cookie",
			get: affinity(func(a *model.CookieAffinity) any { return a.MaxAge }), want: 3600, absent: 0},
		{name: "session-cookie-samesite", valid: "lax", invalid: "x", with: "affinity=cookie",
			get: affinity(func(a *model.CookieAffinity) any { return a.SameSite }), want: "Lax", absent: ""},
		{name: "session-cookie-expires", valid: "3600", invalid: "1h", with: "affinity=cookie",
			get: affinity(func(a *model.CookieAffinity) any { return a.MaxAge }), want: 3600, absent: 0},
		{name: "session-cookie-path", valid: "/app", invalid: "/; Domain=example.com", with: "affinity=cookie",
			get: affinity(func(a *model.CookieAffinity) any { return a.Path }), want: "/app", absent: ""},
		{name: "session-cookie-domain", valid: "example.com", invalid: "a b", with: "affinity=cookie",
			get: affinity(func(a *model.CookieAffinity) any { return a.Domain }), want: "example.com", absent: ""},
		{name: "session-cookie-secure", valid: "true", invalid: "x", with: "affinity=cookie",
			get: affinity(func(a *model.CookieAffinity) any { return a.Secure }), want: true, absent: false},
		{name: "session-cookie-change-on-failure", valid: "true", invalid: "x", with: "affinity=cookie",
			get: affinity(func(a *model.CookieAffinity) any { return a.ChangeOnFailure }), want: true, absent: false},
		{name: "affinity-canary-behavior", valid: "legacy", invalid: "x", with: "canary=true",
			get: canary(func(c *model.Canary) any { return c.IgnoreAffinity }), want: true, absent: false},
		{name: "canary", valid: "true", invalid: "yes", get: canary(func(*model.Canary) any { return true }), want: true},
		{name: "canary-weight", valid: "20", invalid: "20%", with: "canary=true",
			get: canary(func(c *model.Canary) any { return c.Weight }), want: 20, absent: 0},
		{name: "canary-weight-total", valid: "1000", invalid: "x", with: "canary=true",
			get: canary(func(c *model.Canary) any { return c.WeightTotal }), want: 1000, absent: 100},
		{name: "canary-by-cookie", valid: "new", with: "canary=true",
			get: canary(func(c *model.Canary) any { return c.Cookie }), want: "new", absent: ""},
		{name: "canary-by-header", valid: "X-New", with: "canary=true",
			get: canary(func(c *model.Canary) any { return c.Header }), want: "X-New", absent: ""},
		{name: "canary-by-header-value", valid: "v2", with: "canary=true canary-by-header=X",
			get: canary(func(c *model.Canary) any { return c.HeaderValue }), want: "v2", absent: ""},
		{name: "canary-by-header-pattern", valid: "^v2", invalid: "(", with: "canary=true canary-by-header=X",
			get: canary(func(c *model.Canary) any { return c.HeaderPattern }), want: "^v2", absent: ""},
	} {
		set := map[string]string{}
		for pair := range strings.FieldsSeq(c.with) {
			name, value, _ := strings.Cut(pair, "=")
			set[AnnotationPrefix+name] = value
		}
		if got := c.get(ParseAnnotations(nil, "default", set)); got != c.absent {
			t.Errorf("without %s: %v, want %v", c.name, got, c.absent)
		}
		set[AnnotationPrefix+c.name] = c.valid
		if s := ParseAnnotations(nil, "default", set); c.get(s) != c.want || len(s.Findings)+len(s.FailClosedReasons) > 0 ||
			!s.HandledAnnotations[AnnotationPrefix+c.name] {
			t.Errorf("%s %q: %v, want %v; problems %q %q", c.name, c.valid, c.get(s), c.want, s.Findings, s.FailClosedReasons)
		}
		if set[AnnotationPrefix+c.name] = c.invalid; c.invalid == "" {
			continue
		}
		s := ParseAnnotations(nil, "default", set)
		if c.closed != (len(s.FailClosedReasons) > 0) || !c.closed && (len(s.Findings) == 0 || c.get(s) != c.absent) &&
			!strings.HasPrefix(c.name, "session-cookie-") && c.name != "cors-allow-origin" {
			t.Errorf("%s %q: %v, problems %q, closed %q", c.name, c.invalid, c.get(s), s.Findings, s.FailClosedReasons)
		}
		if len(s.Findings)+len(s.FailClosedReasons) == 0 {
			t.Errorf("%s %q: nobody is told", c.name, c.invalid)
		}
	}
}

func TestOnlyValidOriginsAreAllowed(t *testing.T) {
	for _, c := range []struct {
		value, want string
		findings    int // in minato's own class; a taken-over class has one more if ingress-nginx allows all origins
		nginxAll    bool
	}{
		{"", "*", 0, false},
		{"https://a.example, b.example", "https://a.example", 1, false},
		{"https://a.example/", "https://a.example", 0, true},
		{"https://a.example:8443/, https://*.b.example/", "https://a.example:8443 https://*.b.example", 0, true},
		{"https://a.example/app", "", 1, true},
		{"$http_origin", "", 1, true},
		{"*/", "", 1, true},
		{"'https://a.example', https://b.example", "https://b.example", 1, true},
	} {
		set := map[string]string{AnnotationPrefix + "enable-cors": "true", AnnotationPrefix + "cors-allow-origin": c.value}
		s := ParseAnnotations(nil, "default", set)
		if got := strings.Join(s.Policy.CORS.Origins, " "); got != c.want || len(s.Findings) != c.findings {
			t.Errorf("%q: %q, want %q; problems %q", c.value, got, c.want, s.Findings)
		}

		s = ParseAnnotations(ParseInstallation(Installation{}), "default", set)
		told := strings.Contains(strings.Join(s.Findings.Texts(), "\n"), "allows all origins")
		if got := strings.Join(s.Policy.CORS.Origins, " "); got != c.want || told != c.nginxAll {
			t.Errorf("%q in a taken-over class: %q, want %q; problems %q", c.value, got, c.want, s.Findings)
		}
	}
}

// TestSatisfiedAnnotations: minato does always what these ask for, so they are no problem.
func TestSatisfiedAnnotations(t *testing.T) {
	for name, value := range map[string]string{
		"proxy-buffering": "on", "proxy-request-buffering": "off", "proxy-buffer-size": "16k", "proxy-buffers-number": "8",
		"client-body-buffer-size": "1M", "proxy-http-version": "1.1", "service-upstream": "true", "load-balance": "ewma",
		"proxy-max-temp-file-size": "0", "proxy-busy-buffers-size": "16k", "affinity-mode": "persistent",
		"preserve-trailing-slash": "true", "auth-cache-key": "$remote_user", "proxy-ssl-verify": "off",
		"disable-proxy-intercept-errors": "true",
	} {
		s := ParseAnnotations(nil, "default", map[string]string{AnnotationPrefix + name: value})
		if !s.HandledAnnotations[AnnotationPrefix+name] || len(s.Findings) > 0 {
			t.Errorf("%s %q: read %t, problems %q", name, value, s.HandledAnnotations[AnnotationPrefix+name], s.Findings)
		}
	}
}

func TestSnippets(t *testing.T) {
	for _, c := range []struct {
		snippet, want string // headers and the answer
		closed        bool
	}{
		{snippet: ""},
		{snippet: "add_header X-A b;\n# deny all;\nmore_set_headers 'X-B: c; d' \"Server:\";", want: "X-A=b X-B=c; d Server="},
		{snippet: `add_header X-A "say \"hi\"" always;`, want: `X-A=say "hi"`},
		{snippet: "add_header X-Uri $request_uri;", want: "X-Uri=${request_uri}"},
		{snippet: "return 403;", want: "403 "},
		{snippet: "return 301 https://example.com$request_uri;", want: "301 https://example.com${request_uri}"},
		{snippet: "return https://example.com;", want: "302 https://example.com"},
		{snippet: "return 200 'ok';", want: "200 ok"},
		{snippet: "proxy_read_timeout 5s;"}, {snippet: `proxy_force_ranges "on";`},
		{snippet: "auth_jwt on;", closed: true},
		{snippet: "if (-f /etc/passwd) {\n  return 403;\n}", closed: true},
		{snippet: "add_header X '#'; auth_jwt on;", want: "X=#", closed: true},
		{snippet: "add_header X a", closed: true}, // the end is missing
		{snippet: "add_header X 'a' b'; auth_jwt on;", closed: true},
		{snippet: "RETURN 403;", closed: true},
		{snippet: "return 403 a b;", closed: true},
		{snippet: "proxy_set_header X-User '';", want: "to the backend: X-User="},
		{snippet: "proxy_set_header x-port $pass_server_port;", want: "to the backend: X-Port=${pass_server_port}"},
		{snippet: "proxy_set_header Upgrade $http_upgrade; proxy_set_header Connection $connection_upgrade;"},
		{snippet: "proxy_set_header X-User $geoip_country_code;", closed: true},
		{snippet: "proxy_set_header To $service_name.$namespace:$service_port;",
			want: "to the backend: To=${service_name}.${namespace}:${service_port}"},
		{snippet: "auth_request_set $token $upstream_http_authorization;\nproxy_set_header Authorization $token;",
			want: "to the backend: Authorization=${upstream_http_authorization}"},
		{snippet: "auth_request_set $token $upstream_addr;", closed: true},
		{snippet: "if ($request_uri ~* \\.(css|js)$) {\n  expires 30d;\n}\nadd_header X-A b;", want: "X-A=b"},
		{snippet: "proxy_set_header X-User;", closed: true},
		{snippet: "proxy_set_header Transfer-Encoding chunked;", closed: true},
		{snippet: "proxy_set_header X-Minato-Passes '';", closed: true},
		{snippet: `add_header X a\nb;`, want: "X=a b"}, {snippet: `proxy_set_header X a\nb;`, closed: true},
	} {
		s := ParseAnnotations(nil, "default", map[string]string{AnnotationPrefix + "configuration-snippet": c.snippet})
		var got []string
		for _, h := range s.Policy.ResponseHeaders {
			got = append(got, h.Name+"="+h.Value.String())
		}
		for _, h := range s.Policy.RequestHeaders {
			got = append(got, "to the backend: "+h.Name+"="+h.Value.String())
		}
		if a := answer(s); a != nil {
			got = append(got, a.(string))
		}
		if strings.Join(got, " ") != c.want || c.closed != (len(s.FailClosedReasons) > 0) {
			t.Errorf("%q: %q, closed %q", c.snippet, got, s.FailClosedReasons)
		}
	}
}

// TestARewriteKeepsTheQuery as that of nginx does.
func TestARewriteKeepsTheQuery(t *testing.T) {
	for target, want := range map[string]string{
		"https://new/$1": "https://new/${1}${is_args}${args}", "https://new/$1?": "https://new/${1}",
		"https://new/?a=$1": "https://new/?a=${1}${and_args}", "$scheme://new/": "${scheme}://new/${is_args}${args}",
	} {
		s := ParseAnnotations(nil, "default", map[string]string{AnnotationPrefix + "rewrite-target": target})
		if a := s.Policy.StaticResponse; a == nil || a.Status != 302 || a.Location.String() != want {
			t.Errorf("%s: %+v", target, a)
		}
	}
	for target, want := range map[string]string{
		"/$1": "/${1}", "/$1?": "/${1}", "/x.php?a=$1": "/x.php?a=${1}${and_args}", "/x.php?a=$1?": "/x.php?a=${1}",
	} {
		p := ParseAnnotations(nil, "default", map[string]string{AnnotationPrefix + "rewrite-target": target}).Policy
		if got := p.Rewrite.String() + p.RewriteQuery.String(); got != want {
			t.Errorf("%s is read as %s", target, got)
		}
	}
	if s := ParseAnnotations(nil, "default",
		map[string]string{AnnotationPrefix + "rewrite-target": "https://$pid"}); len(s.FailClosedReasons) == 0 {
		t.Error("an address that cannot be read does not close the Ingress")
	}
}

// TestSignInWithAnAnswer is the documented configuration of vouch-proxy.
func TestSignInWithAnAnswer(t *testing.T) {
	s := ParseAnnotations(nil, "default", map[string]string{
		AnnotationPrefix + "auth-url":     "https://vouch.example.com/validate",
		AnnotationPrefix + "auth-signin":  "https://vouch.example.com/login?url=$request_uri&error=$auth_resp_err",
		AnnotationPrefix + "auth-snippet": "auth_request_set $auth_resp_err $upstream_http_x_vouch_err;",
	})
	if a := s.Policy.Access; a == nil || len(s.FailClosedReasons)+len(s.Findings) > 0 ||
		!strings.Contains(a.External.SignInURL.String(), "&error=${upstream_http_x_vouch_err}") {
		t.Errorf("%+v, closed %q, problems %q", a, s.FailClosedReasons, s.Findings)
	}
}

// FuzzRead: whatever a value says, it is read without a panic, and a header that comes of it is one header.
func FuzzRead(f *testing.F) {
	f.Add("configuration-snippet", `add_header X-A "b" always; return 301 https://$host;`)
	f.Add("auth-url", "https://$host/x")
	f.Add("rewrite-target", "/$1${2}")
	f.Fuzz(func(t *testing.T, name, value string) {
		s := ParseAnnotations(nil, "default", map[string]string{AnnotationPrefix + name: value})
		for _, h := range s.Policy.ResponseHeaders {
			if !headerNamePattern.MatchString(h.Name) {
				t.Errorf("%q gives the header %q", value, h.Name)
			}
		}
		_ = s.Policy.Attributes()
	})
}
