package model

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"
)

// RoutePolicy is what the HTTP proxy does with the requests of a route, beside the choice of a backend. The zero
// value forwards them as they are. Parts that a route does not use are nil or empty, and cost its requests nothing.
type RoutePolicy struct {
	HTTPSRedirect  HTTPSRedirect
	AppRoot        string          // requests for "/" are redirected to this path
	StaticResponse *StaticResponse // nil: a backend answers
	Redirect       *Redirect       // the same
	CORS           *CORS
	Limits         *RateLimits
	Access         *AccessControl // nil: everybody may send requests
	MaxBody        int64          // largest request body in bytes; 0 means no limit
	// ResponseRate is how many bytes of a response are sent in a second, after the first ResponseRateAfter ones; 0 means
	// no limit.
	ResponseRate, ResponseRateAfter int
	// SkipAccessLog keeps the requests out of the access log.
	SkipAccessLog bool
	ProxyOptions  ProxyOptions

	Rewrite          Template      // the path for the backend, with groups of the route's expression; empty: as requested
	RewriteQuery     Template      // its query, with "?" before it; empty: as requested
	PathModifier     *PathModifier // takes the place of Rewrite; nil: none
	Host             Template      // the Host header for the backend; empty: as requested
	RequestHeaders   []Header
	ResponseHeaders  []Header
	HeadersConfigMap ObjectName // a ConfigMap whose headers package source adds to ResponseHeaders; zero: none
	Mirrors          []Mirror
	Snippet          *Snippet // the directives of snippets that have no field here; nil: none

	// DefaultBackend answers errors with one of the statuses in Errors, and all requests while no backend is ready.
	DefaultBackend IngressBackend
	CustomErrors   []int
	// ErrorRedirects take the place of the proxy's own errors, by their statuses.
	ErrorRedirects    map[int]*StaticResponse
	PassBackendErrors bool // errors of backends reach the client as they are

	Affinity    *CookieAffinity
	HashBy      Template     // requests with the same text go to the same backend
	MaxAttempts int          // how many backends are tried at most; 0: the default
	Retry       *RetryPolicy // takes the place of Tries; nil: none
	// Timeout bounds a request with all its attempts, and AttemptTimeout each of them; 0 means no limit.
	Timeout, AttemptTimeout time.Duration
	Upstream                Upstream

	TLS *TLSPolicy // nil: the usual settings
}

// DefaultRoutePolicy is shared by all routes without settings. Nobody may change it.
var DefaultRoutePolicy = new(RoutePolicy)

// StaticResponse is given by the proxy itself, so that the request reaches no backend.
type StaticResponse struct {
	Status   int
	Location Template // of a redirect
	Body     Template
	// TrimSlash drops a slash at the end of the address that Location gives.
	TrimSlash          bool
	AfterAccessControl bool // it is error 404, and comes after the redirect to HTTPS and access control
}

// CORS says which pages of other origins may read the answers.
type CORS struct {
	Origins       []string // such as "https://*.example.com", where "*" is one label; "*": every origin
	Methods       string
	Headers       string
	ExposeHeaders string
	MaxAge        int // seconds
	Credentials   bool
	// GatewaySemantics follows the Gateway API in place of ingress-nginx: "*" in an origin is any number of labels, and
	// "*" as Methods or Headers allows those that a browser asks for.
	GatewaySemantics bool
}

// RateLimits bounds what one client address may do. Zero means no limit.
type RateLimits struct {
	PerSecond, PerMinute int
	Burst                int // how many times the rate may come at once
	Connections          int
	Except               []netip.Prefix
}

// AccessControl says which requests are let in.
type AccessControl struct {
	Allow      []netip.Prefix // empty: every address
	Deny       []netip.Prefix // comes before Allow
	Basic      *BasicAuth
	External   *ExternalAuth
	SatisfyAny bool // one of these checks is enough
}

// Admits reports whether the lists let in a client's address.
func (a *AccessControl) Admits(client netip.Addr) bool {
	return !PrefixesContain(a.Deny, client) && (len(a.Allow) == 0 || PrefixesContain(a.Allow, client))
}

// Exempts reports whether there are no limits for a client's address.
func (l *RateLimits) Exempts(client netip.Addr) bool { return PrefixesContain(l.Except, client) }

// BasicAuth asks for a user name and a password.
type BasicAuth struct {
	Realm      string
	Secret     string    // in the Ingress's namespace
	KeyPerUser bool      // the Secret has a key for each user, not a file of all users
	Passwords  Passwords // of the Secret
}

// Passwords checks user names and passwords. Printing and comparison by reflection cannot reach them. The zero value
// accepts nobody.
type Passwords struct {
	match func(user, password string) bool
}

// HidePasswords wraps a function that checks a user name and a password.
func HidePasswords(match func(user, password string) bool) Passwords { return Passwords{match} }

// Match reports whether a user has this password.
func (p Passwords) Match(user, password string) bool {
	return p.match != nil && p.match(user, password)
}

// ExternalAuth asks another server whether a request is let in.
type ExternalAuth struct {
	HTTPS           bool
	Host            string   // with the port; empty: the host of the route
	Path            Template // with the query
	Method          string
	SignInURL       Template // clients that must sign in are redirected there; empty: they get error 401
	ResponseHeaders []string // of the server's answer, for the backend
	RequestRedirect Template // the header X-Auth-Request-Redirect; empty: the address that was requested
	RequestHeaders  []Header // of the question to the server
	AlwaysSetCookie bool     // the cookies that the server sets also go to the client with errors

	Cache            *AuthCache // nil: the server is asked about every request
	HeadersConfigMap ObjectName // a ConfigMap whose headers package source adds to Set; zero: none

	Filter *AuthFilter // nil: it is auth-url. Otherwise only Headers counts of the fields above, and none means all
}

// Header is a header that is set in place of one of the same name.
type Header struct {
	Name   string
	Value  Template       // empty: the header is removed
	Add    bool           // it leaves others of its name, and is added only to successful answers
	Always bool           // it is added to all answers
	Match  *ResponseMatch // nil: for all responses
}

// Mirror is a server that gets copies of requests. Its answers are thrown away.
type Mirror struct {
	Server        string   // such as "https://test.example.com"; the host NAME.NAMESPACE.svc is a Service
	Path          Template // with the query; empty: that for the backend
	Host          string   // header; empty: that for the backend
	WithoutBody   bool
	Weight, Total int // so many of Total requests are copied; all if Total is 0
}

// CookieAffinity sends all requests of a client to the same backend, by a cookie.
type CookieAffinity struct {
	Cookie, Path, Domain, SameSite string
	MaxAge                         int  // seconds; 0: until the browser ends
	Secure                         bool // also over plain HTTP
	ChangeOnFailure                bool // the cookie changes if the backend cannot be reached
	IgnoreInCanary                 bool // only the main backend has sessions; the plan sets it for Canary.IgnoreAffinity
}

// Upstream says how the proxy talks to the backends. It is comparable: connections are shared where it is the same.
type Upstream struct {
	Protocol                 UpstreamProtocol
	UseClusterIP             bool          // it connects to the address of the Service, and not to its endpoints
	ServerName               string        // for TLS; empty: none is sent
	ConnectTimeout           time.Duration // zero, as the following ones: the proxy's default
	ReadTimeout, SendTimeout time.Duration // how long a backend may send or take nothing

	Trust             *BackendTrust // only with TLS; nil: certificates of backends are not verified
	ClientCertificate *Certificate  // only with TLS: the proxy shows it to backends; nil: none
	TLS               BackendTLSRef // only with TLS: what the Ingresses of the host ask for
}

// UpstreamProtocol is the protocol of the backends.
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
	for i, d := range []time.Duration{u.ConnectTimeout, u.ReadTimeout, u.SendTimeout} {
		if d != 0 {
			parts = append(parts, fmt.Sprintf("%s=%s", [...]string{"connectTimeout", "readTimeout", "sendTimeout"}[i], d))
		}
	}
	return strings.Join(parts, " ")
}

// Canary says which requests for the paths of another Ingress go to the backends of this one. The header is asked
// first, then the cookie, then the weight.
type Canary struct {
	Header        string // with the value "always" or "never", unless one of the following fields is set
	HeaderValue   string
	HeaderPattern string // a regular expression
	Cookie        string // with the value "always" or "never"
	Weight, Total int

	// IgnoreAffinity says that its responses start no session, although the main Ingress has an Affinity.
	IgnoreAffinity bool
	// Forbidden says that the administrator's blocklist rejects one of its annotations, so it gets no requests.
	Forbidden bool
	// IgnoredAnnotations has the keys of its annotations that have no effect, because it inherits the settings of the main
	// Ingress.
	IgnoredAnnotations []string
}

// IsInactive reports whether the canary asks for no requests at all.
func (c Canary) IsInactive() bool { return c.Weight == 0 && c.Header == "" && c.Cookie == "" }

func (c Canary) String() string {
	var all []string
	if c.Header != "" {
		all = append(all, "header "+c.Header+cmp.Or(PrefixIfNotEmpty("=", c.HeaderValue),
			PrefixIfNotEmpty("~", c.HeaderPattern)))
	}
	if c.Cookie != "" {
		all = append(all, "cookie "+c.Cookie)
	}
	if c.Weight > 0 {
		all = append(all, fmt.Sprintf("%d of %d", c.Weight, c.Total))
	}
	return cmp.Or(strings.Join(all, ", "), "none")
}

// PrefixIfNotEmpty returns a text with a prefix, or nothing if the text is empty.
func PrefixIfNotEmpty(prefix, s string) string {
	if s == "" {
		return ""
	}
	return prefix + s
}

// RestrictsAccess reports whether requests may be kept out.
func (p *RoutePolicy) RestrictsAccess() bool { return p.Access != nil }

// Attributes lists the parts that are set, for people. The passwords are not among them.
func (p *RoutePolicy) Attributes() []string {
	var attrs []string
	add := func(set bool, format string, v ...any) {
		if set {
			attrs = append(attrs, fmt.Sprintf(format, v...))
		}
	}

	add(p.AppRoot != "", "appRoot=%s", p.AppRoot)
	if a := p.StaticResponse; a != nil {
		add(true, "answer=%d", a.Status)
		add(len(a.Location) > 0, "location=%s", a.Location)
	}

	if a := p.Access; a != nil {
		add(len(a.Allow) > 0, "allow=%s", formatPrefixes(a.Allow))
		add(len(a.Deny) > 0, "deny=%s", formatPrefixes(a.Deny))
		add(a.Basic != nil, "auth=basic")
		add(a.External != nil, "auth=external")
		add(a.SatisfyAny, "satisfy=any")
	}

	if l := p.Limits; l != nil {
		add(l.PerSecond > 0, "limit=%d/s", l.PerSecond)
		add(l.PerMinute > 0, "limit=%d/min", l.PerMinute)
		add(l.Connections > 0, "connections=%d", l.Connections)
	}

	if p.CORS != nil {
		add(true, "cors=%s", strings.Join(p.CORS.Origins, ","))
	}

	add(p.MaxBody > 0, "maxBody=%d", p.MaxBody)
	add(p.ResponseRate > 0, "rate=%d/s", p.ResponseRate)
	add(p.SkipAccessLog, "unlogged")
	attrs = append(attrs, p.ProxyOptions.describeReplacements()...)
	add(len(p.Rewrite) > 0, "rewrite=%s%s", p.Rewrite, p.RewriteQuery)
	add(len(p.Host) > 0, "host=%s", p.Host)
	if p.Affinity != nil {
		add(true, "affinity=%s", p.Affinity.Cookie)
	}

	add(len(p.HashBy) > 0, "hashBy=%s", p.HashBy)
	add(p.MaxAttempts > 0, "tries=%d", p.MaxAttempts)
	add(p.DefaultBackend.Service != "", "defaultBackend=%s", p.DefaultBackend)
	add(len(p.CustomErrors) > 0, "errors=%s", p.CustomErrorList())
	for _, m := range p.Mirrors {
		add(true, "mirror=%s%s", m.Server, m.Path)
	}

	headers := slices.Concat(p.RequestHeaders, p.ResponseHeaders)
	add(len(headers) > 0, "headers=%s", joinHeaderNames(headers))
	return attrs
}

// CustomErrorList returns the statuses that the default backend answers, such as "404,503".
func (p *RoutePolicy) CustomErrorList() string {
	return strings.ReplaceAll(strings.Trim(fmt.Sprint(p.CustomErrors), "[]"), " ", ",")
}

func formatPrefixes(all []netip.Prefix) string {
	const shown = 3
	text := Strings(all[:min(len(all), shown)])
	if more := len(all) - shown; more > 0 {
		text = append(text, fmt.Sprintf("and %d more", more))
	}
	return strings.Join(text, ",")
}

func joinHeaderNames(headers []Header) string {
	names := make([]string, 0, len(headers))
	for _, h := range headers {
		names = append(names, h.Name)
	}
	return strings.Join(names, ",")
}
