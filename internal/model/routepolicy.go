package model

import (
	"cmp"
	"context"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"
)

// RoutePolicy says how the HTTP proxy handles the requests of a route, apart from choosing a backend. The zero value
// forwards them unchanged. Unused features are nil or empty, and add no cost to a request.
type RoutePolicy struct {
	// The fields of one byte are together, which keeps the struct in a smaller size class of the allocator.
	HTTPSRedirect     HTTPSRedirect
	SkipAccessLog     bool // keeps the requests out of the access log
	PassBackendErrors bool // error responses of backends reach the client unchanged

	AppRoot        string          // requests for "/" are redirected to this path
	StaticResponse *StaticResponse // if set, the proxy responds instead of a backend
	Redirect       *Redirect       // if set, the proxy redirects instead of forwarding
	CORS           *CORS
	Limits         *RateLimits
	Access         *AccessControl // nil admits all requests
	MaxBody        int64          // largest request body in bytes; 0 means no limit
	// ProtectionConfigMap is the ConfigMap that the ExtensionRef filter of a route's rule names. Limits, MaxBody and
	// Access, except for Access.External, come from it. It is in the route's namespace, and empty without such a filter.
	ProtectionConfigMap string
	// ResponseRate limits a response to this many bytes per second, after its first ResponseRateAfter bytes. 0 means no
	// limit.
	ResponseRate, ResponseRateAfter int
	ProxyOptions                    ProxyOptions

	Rewrite          Template      // path sent to the backend; may use the route's capture groups; empty keeps the path
	RewriteQuery     Template      // query sent to the backend, with a leading "?"; empty keeps the query
	PathModifier     *PathModifier // if set, it is used instead of Rewrite
	Host             Template      // Host header sent to the backend; empty keeps the client's
	RequestHeaders   []Header
	ResponseHeaders  []Header
	HeadersConfigMap ObjectName // a ConfigMap with more ResponseHeaders; may be zero
	Mirrors          []Mirror
	Snippet          *Snippet // the nginx directives that the other fields cannot express; may be nil

	// DefaultBackend serves the error pages for the statuses in CustomErrors, and all requests while no backend is ready.
	DefaultBackend IngressBackend
	CustomErrors   []int
	// ErrorRedirects maps an HTTP status to the response that replaces the proxy's own error page.
	ErrorRedirects map[int]*StaticResponse

	Affinity    *CookieAffinity
	HashBy      Template     // requests for which this expands to the same value go to the same backend
	MaxAttempts int          // maximum number of backends to try; 0 uses the default
	Retry       *RetryPolicy // if set, it is used instead of MaxAttempts
	// Timeout limits a request including all retries, and AttemptTimeout limits each attempt. 0 means no limit.
	Timeout, AttemptTimeout time.Duration
	Upstream                Upstream

	TLS *TLSPolicy // nil uses the default settings
}

// DefaultRoutePolicy is shared by all routes without settings. It must not be modified.
var DefaultRoutePolicy = new(RoutePolicy)

// StaticResponse is a response that the proxy sends itself, without contacting a backend.
type StaticResponse struct {
	Status   int
	Location Template // the target of a redirect
	Body     Template
	// TrimSlash drops a trailing slash from the expanded Location.
	TrimSlash          bool
	AfterAccessControl bool // send the response only after the HTTPS redirect and access control
}

// CORS configures cross-origin resource sharing: which other origins may read the responses in a browser.
type CORS struct {
	Origins       []string // in "https://*.example.com", "*" matches one label; "*" alone matches every origin
	Methods       string
	Headers       string
	ExposeHeaders string
	MaxAge        int // seconds
	Credentials   bool
	// GatewaySemantics selects the rules of the Gateway API instead of those of ingress-nginx. "*" in an origin then
	// matches any number of labels, and "*" as Methods or Headers allows whatever the browser requests.
	GatewaySemantics bool
}

// RateLimits limits the requests and connections of each client IP. Zero means no limit.
type RateLimits struct {
	PerSecond, PerMinute int
	Burst                int // burst size, as a multiple of the rate
	Connections          int
	Except               []netip.Prefix
}

// AccessControl says which requests the proxy admits.
type AccessControl struct {
	Allow      []netip.Prefix // empty allows every address
	Deny       []netip.Prefix // takes precedence over Allow
	Basic      *BasicAuth
	External   *ExternalAuth
	SatisfyAny bool // passing any one of these checks is enough, but an External with a Filter must always pass
}

// Admits reports whether the client's address passes the allowlist and the denylist.
func (a *AccessControl) Admits(client netip.Addr) bool {
	return !PrefixesContain(a.Deny, client) && (len(a.Allow) == 0 || PrefixesContain(a.Allow, client))
}

// Exempts reports whether the client's address is exempt from the limits.
func (l *RateLimits) Exempts(client netip.Addr) bool { return PrefixesContain(l.Except, client) }

// Equal reports whether l and other set the same limits. Neither may be nil.
func (l *RateLimits) Equal(other *RateLimits) bool {
	if l == other {
		return true
	}
	return l.PerSecond == other.PerSecond && l.PerMinute == other.PerMinute && l.Burst == other.Burst &&
		l.Connections == other.Connections && slices.Equal(l.Except, other.Except)
}

// BasicAuth configures HTTP basic authentication.
type BasicAuth struct {
	Realm      string
	Secret     string    // in the namespace of the Ingress or route
	KeyPerUser bool      // the Secret has one key per user instead of one htpasswd file
	Passwords  Passwords // read from the Secret
}

// Passwords verifies user names and passwords. It keeps them in a closure, so that fmt and test diffs cannot print
// them. The zero value rejects every user.
type Passwords struct {
	// match is a pointer, so that copies are deeply equal. reflect.DeepEqual never finds two functions equal.
	match *func(context.Context, Login) bool
}

// Login is a client's attempt to authenticate with a password.
type Login struct {
	Client         netip.Addr // clients take turns when passwords wait to be checked
	User, Password string
}

// HidePasswords wraps a function that checks a login.
func HidePasswords(match func(context.Context, Login) bool) Passwords {
	return Passwords{match: &match}
}

// Match reports whether the login's password is correct for its user. It may wait for other logins, and returns false
// if ctx ends meanwhile.
func (p Passwords) Match(ctx context.Context, login Login) bool {
	return p.match != nil && (*p.match)(ctx, login)
}

// ExternalAuth configures an authentication server that decides whether a request is admitted.
type ExternalAuth struct {
	HTTPS           bool
	Host            string   // includes the port; empty means the host of the route
	Path            Template // includes the query
	Method          string
	SignInURL       Template // unauthenticated clients are redirected here; if empty, they get status 401
	ResponseHeaders []string // headers copied from the auth server's response to the backend request
	RequestRedirect Template // value of X-Auth-Request-Redirect; empty means the requested URL
	RequestHeaders  []Header // headers set on the request to the auth server
	AlwaysSetCookie bool     // pass the auth server's cookies to the client even in error responses

	Cache            *AuthCache // if nil, the auth server is called for every request
	HeadersConfigMap ObjectName // a ConfigMap with more RequestHeaders; may be zero

	// Filter is set for the Gateway API's ExternalAuth filter, and nil for the auth-url annotation. If it is set, the only
	// other field in use is ResponseHeaders, where an empty list then means all headers.
	Filter *AuthFilter
}

// Header sets an HTTP header. By default, it replaces existing headers of the same name.
type Header struct {
	Name   string
	Value  Template       // an empty value removes the header
	Add    bool           // like nginx's add_header: append, and only to successful responses
	Always bool           // with Add: also add the header to error responses
	Match  *ResponseMatch // nil matches all responses
}

// Mirror is a server that receives copies of requests. Its responses are discarded.
type Mirror struct {
	Server              string   // a URL such as "https://example.com" or "http://NAME.NAMESPACE.svc"
	Path                Template // includes the query; empty means the path that the backend gets
	Host                string   // the Host header; empty means the one that the backend gets
	WithoutBody         bool
	Weight, WeightTotal int // the fraction Weight/WeightTotal is mirrored; everything if WeightTotal is 0
}

// CookieAffinity uses a cookie to send all requests of a client to the same backend.
type CookieAffinity struct {
	Cookie, Path, Domain, SameSite string
	MaxAge                         int  // seconds; 0 sets a session cookie
	Secure                         bool // set the Secure attribute even over plain HTTP
	ChangeOnFailure                bool // set a new cookie if the backend is unreachable
	NoCookieForCanary              bool // requests that go to a canary backend get no affinity cookie
}

// Upstream says how the proxy connects to backends. It is comparable, and routes with equal values share connections.
type Upstream struct {
	Protocol                 UpstreamProtocol
	UseClusterIP             bool          // connect to the Service's ClusterIP instead of its endpoints
	ServerName               string        // the TLS server name (SNI); if empty, none is sent
	ConnectTimeout           time.Duration // 0 selects the proxy's default
	ReadTimeout, SendTimeout time.Duration // maximum pause in reading or writing; 0 selects the default

	Trust             *BackendTrust // TLS only; if nil, backend certificates are not verified
	ClientCertificate *Certificate  // TLS only: presented to the backends; may be nil
	TLS               BackendTLSRef // TLS only: from the annotations of the Ingresses for this host
}

// UpstreamProtocol is the protocol that the proxy uses to talk to backends.
type UpstreamProtocol uint8

// The protocols. GRPC is HTTP/2 without TLS, and GRPCS is HTTP/2 with TLS.
const (
	HTTP UpstreamProtocol = iota
	HTTPS
	GRPC
	GRPCS
)

func (p UpstreamProtocol) String() string { return [...]string{"HTTP", "HTTPS", "GRPC", "GRPCS"}[p] }

// UsesTLS reports whether the backends speak TLS.
func (p UpstreamProtocol) UsesTLS() bool { return p == HTTPS || p == GRPCS }

// UsesHTTP2 reports whether the backends speak HTTP/2.
func (p UpstreamProtocol) UsesHTTP2() bool { return p == GRPC || p == GRPCS }

func (u Upstream) String() string {
	var parts []string
	if u.Protocol != HTTP {
		parts = append(parts, "protocol="+u.Protocol.String())
	}
	if u.ServerName != "" {
		parts = append(parts, "serverName="+u.ServerName)
	}
	parts = append(parts, u.TLS.attributes()...)

	if u.ConnectTimeout != 0 {
		parts = append(parts, "connectTimeout="+u.ConnectTimeout.String())
	}
	if u.ReadTimeout != 0 {
		parts = append(parts, "readTimeout="+u.ReadTimeout.String())
	}
	if u.SendTimeout != 0 {
		parts = append(parts, "sendTimeout="+u.SendTimeout.String())
	}
	return strings.Join(parts, " ")
}

// Canary says which requests for the paths of a main Ingress go to the backends of a canary Ingress instead. The header
// is checked first, then the cookie, then the weight.
type Canary struct {
	Header              string // selects the canary if its value is "always", or matches HeaderValue or HeaderPattern
	HeaderValue         string
	HeaderPattern       string // a regular expression
	Cookie              string // cookie name; its value must be "always" or "never"
	Weight, WeightTotal int

	// IgnoreAffinity is true if the canary's responses never set the affinity cookie of the main Ingress.
	IgnoreAffinity bool
	// Forbidden is true if the administrator's blocklist rejects one of the canary's annotations. The canary then gets no
	// requests.
	Forbidden bool
	// IgnoredAnnotations lists the canary's annotations that have no effect, because the main Ingress's settings apply
	// instead.
	IgnoredAnnotations []string
}

// IsInactive reports whether the canary has no weight, header or cookie, and thus gets no requests.
func (c Canary) IsInactive() bool { return c.Weight == 0 && c.Header == "" && c.Cookie == "" }

func (c Canary) String() string {
	var parts []string
	if c.Header != "" {
		match := cmp.Or(PrefixIfNotEmpty("=", c.HeaderValue), PrefixIfNotEmpty("~", c.HeaderPattern))
		parts = append(parts, "header "+c.Header+match)
	}
	if c.Cookie != "" {
		parts = append(parts, "cookie "+c.Cookie)
	}
	if c.Weight > 0 {
		parts = append(parts, fmt.Sprintf("%d of %d", c.Weight, c.WeightTotal))
	}
	return cmp.Or(strings.Join(parts, ", "), "none")
}

// PrefixIfNotEmpty returns prefix + s, or "" if s is empty.
func PrefixIfNotEmpty(prefix, s string) string {
	if s == "" {
		return ""
	}
	return prefix + s
}

// RestrictsAccess reports whether the policy has access control, and thus may reject requests.
func (p *RoutePolicy) RestrictsAccess() bool { return p.Access != nil }

// RewritesPath reports whether a rewrite-target applies to path. As in ingress-nginx, a target that is equal to the
// path does not.
func (p *RoutePolicy) RewritesPath(path string) bool {
	equalsPath := len(p.Rewrite) == 1 && p.Rewrite[0].Variable == "" && p.Rewrite[0].Literal == path
	return len(p.Rewrite) > 0 && !equalsPath
}

// Attributes returns a human-readable string for each setting that is in use. It never includes passwords.
func (p *RoutePolicy) Attributes() []string {
	var attrs []string
	add := func(format string, args ...any) {
		attrs = append(attrs, fmt.Sprintf(format, args...))
	}
	addIf := func(condition bool, format string, args ...any) {
		if condition {
			add(format, args...)
		}
	}

	addIf(p.AppRoot != "", "appRoot=%s", p.AppRoot)
	if response := p.StaticResponse; response != nil {
		add("answer=%d", response.Status)
		addIf(len(response.Location) > 0, "location=%s", response.Location)
	}

	if access := p.Access; access != nil {
		addIf(len(access.Allow) > 0, "allow=%s", formatPrefixes(access.Allow))
		addIf(len(access.Deny) > 0, "deny=%s", formatPrefixes(access.Deny))
		addIf(access.Basic != nil, "auth=basic")
		addIf(access.External != nil, "auth=external")
		addIf(access.SatisfyAny, "satisfy=any")
	}
	if limits := p.Limits; limits != nil {
		addIf(limits.PerSecond > 0, "limit=%d/s", limits.PerSecond)
		addIf(limits.PerMinute > 0, "limit=%d/min", limits.PerMinute)
		addIf(limits.Connections > 0, "connections=%d", limits.Connections)
	}
	if p.CORS != nil {
		add("cors=%s", strings.Join(p.CORS.Origins, ","))
	}

	addIf(p.MaxBody > 0, "maxBody=%d", p.MaxBody)
	addIf(p.ResponseRate > 0, "rate=%d/s", p.ResponseRate)
	addIf(p.SkipAccessLog, "unlogged")
	attrs = append(attrs, p.ProxyOptions.describeReplacements()...)
	addIf(len(p.Rewrite) > 0, "rewrite=%s%s", p.Rewrite, p.RewriteQuery)
	addIf(len(p.Host) > 0, "host=%s", p.Host)

	if p.Affinity != nil {
		add("affinity=%s", p.Affinity.Cookie)
	}
	addIf(len(p.HashBy) > 0, "hashBy=%s", p.HashBy)
	addIf(p.MaxAttempts > 0, "tries=%d", p.MaxAttempts)
	addIf(p.DefaultBackend.Service != "", "defaultBackend=%s", p.DefaultBackend)
	addIf(len(p.CustomErrors) > 0, "errors=%s", p.CustomErrorList())
	for _, mirror := range p.Mirrors {
		add("mirror=%s%s", mirror.Server, mirror.Path)
	}

	headers := slices.Concat(p.RequestHeaders, p.ResponseHeaders)
	addIf(len(headers) > 0, "headers=%s", joinHeaderNames(headers))
	return attrs
}

// CustomErrorList formats CustomErrors as a comma-separated list, such as "404,503".
func (p *RoutePolicy) CustomErrorList() string {
	spaceSeparated := strings.Trim(fmt.Sprint(p.CustomErrors), "[]")
	return strings.ReplaceAll(spaceSeparated, " ", ",")
}

// formatPrefixes joins the first few prefixes with commas, and says how many more there are.
func formatPrefixes(prefixes []netip.Prefix) string {
	const maxShown = 3
	texts := Strings(prefixes[:min(len(prefixes), maxShown)])
	if omitted := len(prefixes) - maxShown; omitted > 0 {
		texts = append(texts, fmt.Sprintf("and %d more", omitted))
	}
	return strings.Join(texts, ",")
}

func joinHeaderNames(headers []Header) string {
	names := make([]string, 0, len(headers))
	for _, h := range headers {
		names = append(names, h.Name)
	}
	return strings.Join(names, ",")
}
