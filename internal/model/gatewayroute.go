package model

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"
)

// Route is an HTTPRoute, GRPCRoute, TLSRoute, TCPRoute or UDPRoute. Its backends are resolved only if minato serves one
// of its parent Gateways.
type Route struct {
	ObjectMeta
	Hostnames []string
	Parents   []RouteParent // one for each parentRef; routes with equal parentRefs may share the slice
	Rules     []RouteRule
}

// IsServed reports whether this process serves one of the route's parents.
func (r *Route) IsServed() bool {
	return slices.ContainsFunc(r.Parents, func(p RouteParent) bool { return p.Served })
}

// Listeners returns the listeners that have accepted the route, sorted and without duplicates. r may be nil.
func (r *Route) Listeners() []ListenerRef {
	if r == nil {
		return nil
	}

	var listeners []ListenerRef
	for _, parent := range r.Parents {
		for _, attachment := range parent.Attachments {
			if parent.Conditions.IsTrue(Accepted) {
				listeners = append(listeners, attachment.Listener)
			}
		}
	}

	slices.SortFunc(listeners, ListenerRef.Compare)
	return slices.Compact(listeners)
}

// ParentRef is an entry in a route's spec.parentRefs, with the API defaults applied.
type ParentRef struct {
	Group string
	ObjectRef
	Section string // listener name; empty selects all listeners
	Port    uint16 // 0 selects the listeners on all ports
}

func (p ParentRef) String() string {
	text := p.ObjectRef.String()
	if p.Section != "" {
		text += ", listener " + p.Section
	}
	if p.Port != 0 {
		text += fmt.Sprintf(", port %d", p.Port)
	}
	return text
}

// RouteParent says how a route is attached to one of its parents.
type RouteParent struct {
	Ref     ParentRef
	Gateway ObjectName // the parent Gateway, or the Gateway of the parent ListenerSet; zero if there is none
	Served  bool       // this process serves the parent, and writes Conditions to the route's status
	// UnservedReason tells the user why the parent is not served.
	UnservedReason string
	Conditions     Conditions
	// NamespaceRefused is true if a listener rejects the route only because of the route's namespace.
	NamespaceRefused bool
	// Attachments lists the listeners that the route is attached to. A route that is rejected for having no usable rule
	// stays attached, so that its requests fail instead of going to another route.
	Attachments []Attachment
}

// Attachment is a listener to which a route is attached.
type Attachment struct {
	Listener ListenerRef
	Hostname string // the listener's hostname
}

// Hostnames returns the route hostnames that intersect with the listener's hostname. The caller must not modify the
// result.
func (a Attachment) Hostnames(routeHostnames []string) []string {
	isDisjoint := func(name string) bool { return !HostnamesIntersect(name, a.Hostname) }
	if !slices.ContainsFunc(routeHostnames, isDisjoint) {
		return routeHostnames
	}
	return slices.DeleteFunc(slices.Clone(routeHostnames), isDisjoint)
}

// RouteRule is an entry in a route's spec.rules.
type RouteRule struct {
	Name    string
	Matches []RouteMatch // a request must match one of these; empty for TLSRoutes, TCPRoutes and UDPRoutes
	Policy  *RoutePolicy // never nil; its Mirrors field is unused
	// Problem says why the rule cannot be applied. Matching requests then get status 500.
	Problem  string
	Backends []RouteBackend
	Mirrors  []RouteMirror
	Auth     *RouteBackend // the server of the ExternalAuth filter; nil without that filter
}

// HasProtectionFilter reports whether an ExtensionRef filter of the rule names a ConfigMap, which only minato supports.
func (r *RouteRule) HasProtectionFilter() bool {
	return r.Policy != nil && r.Policy.ProtectionConfigMap != ""
}

// IsProtected reports whether the rule has access control or limits, or is closed.
func (r RouteRule) IsProtected() bool {
	return r.Problem != "" || r.Policy.RestrictsAccess() || r.HasProtectionFilter()
}

// QuarantinedRules returns rules that match the same requests as the given ones, and fail all of them. They replace the
// rules of a route that minato cannot process, so that no request falls through to a route without protection.
func QuarantinedRules(rules []RouteRule) []RouteRule {
	closed := make([]RouteRule, len(rules))
	for i, rule := range rules {
		closed[i] = RouteRule{
			Name:    rule.Name,
			Matches: rule.Matches,
			Policy:  DefaultRoutePolicy,
			Problem: "the route is set aside",
		}
	}
	return closed
}

// ReasonInvalidProtection is the reason of a route's ResolvedRefs condition if the ConfigMap that protects one of its
// rules, or the Secret with the passwords, is missing or invalid.
const ReasonInvalidProtection = "InvalidProtection"

// AuthFilter holds the settings of the Gateway API's ExternalAuth filter.
type AuthFilter struct {
	PathPrefix        string   // prepended to the path that is sent to the auth server
	Headers           []string // request headers that are sent to the auth server
	MaxBody           int64    // larger request bodies are rejected; 0 sends no body to the auth server
	AfterHeaderFilter bool     // the filter runs after RequestHeaderModifier
	IsOAuth2Proxy     bool     // the server seems to be oauth2-proxy, which has public pages of its own
}

// IsOAuth2ProxyHeader reports whether a header is one of X-Auth-Request-*, in which oauth2-proxy names the user.
func IsOAuth2ProxyHeader(name string) bool {
	const prefix = "X-Auth-Request-"
	return len(name) > len(prefix) && strings.EqualFold(name[:len(prefix)], prefix)
}

// IsConnectionHeader reports whether a header is hop-by-hop or frames a message. Only the proxy itself may write it.
func IsConnectionHeader(name string) bool {
	switch strings.ToLower(name) {
	case "connection", "content-length", "keep-alive", "proxy-connection", "te", "trailer",
		"transfer-encoding", "upgrade":
		return true
	}
	return false
}

// IsControlHeader reports whether the Gateway API forbids an ExternalAuth server to set a header on the request to a
// backend. It forbids more than IsConnectionHeader, which applies to header filters.
func IsControlHeader(name string) bool {
	switch strings.ToLower(name) {
	case "authority", "expect", "host", "http2-settings", "proxy-authenticate", "proxy-authorization":
		return true
	}
	return IsConnectionHeader(name)
}

// RouteMatch selects the requests of a rule. The service and method of a GRPCRoute are expressed as a path.
type RouteMatch struct {
	Type           PathType // PathPrefix, PathExact or PathRegex
	Path           string   // as written
	Regexp         *regexp.Regexp
	Method         string
	Headers, Query []ValueMatch
	// ServiceLength and MethodLength are the lengths of a GRPCRoute's service and method names. If several rules match,
	// longer names win.
	ServiceLength, MethodLength int
}

// ValueMatch matches a request header or a query parameter.
type ValueMatch struct {
	Name, Value string
	Regexp      *regexp.Regexp // must match the whole value; if nil, the value must equal Value
}

// RouteBackend is an entry in a rule's backendRefs.
type RouteBackend struct {
	Kind    string // "Service", or the kind and group of an unsupported backend
	Service ServiceName
	Port    uint16
	Weight  int
	// Problem says why the backend cannot be used. Requests that would go to it get status 500, and connections are
	// refused.
	Problem  *Finding
	Upstream Upstream     // how to connect: protocol, TLS and timeouts
	Policy   *RoutePolicy // the backend's own filters, applied after the rule's; may be nil
}

// RouteMirror is a backend that receives a copy of Weight out of every WeightTotal requests.
type RouteMirror struct {
	Backend             RouteBackend
	Weight, WeightTotal int
}

// Redirect describes an HTTP redirect. URL parts that are not set are taken from the request.
type Redirect struct {
	Status       int
	Scheme, Host string
	Port         uint16 // 0 means the default port of Scheme, or the listener's port if Scheme is empty
	Path         *PathModifier
}

// PathModifier replaces the whole request path, or only the prefix that the rule matched.
type PathModifier struct {
	ReplacePrefixOnly bool
	Value             string // as written
}

// RetryPolicy says when a request is retried. Failures to connect are retried too, and count against Attempts.
type RetryPolicy struct {
	Attempts int   // number of retries after the first attempt
	Codes    []int // response statuses that cause a retry
	Backoff  time.Duration

	// NginxSemantics selects the behavior of nginx's proxy-next-upstream instead of the Gateway API's. The remaining
	// fields configure that behavior.
	NginxSemantics                   bool
	AnyMethod                        bool          // also retry POST, PATCH and LOCK
	NoRetryOnError, NoRetryOnTimeout bool          // do not retry after errors, or after timeouts
	Timeout                          time.Duration // no attempt starts after this time; 0 means no limit
}

// BackendTLSPolicy is a Gateway API BackendTLSPolicy, which configures TLS between the proxy and a Service.
type BackendTLSPolicy struct {
	ObjectMeta
	Targets    []PolicyTarget
	Ancestors  []ObjectName // the served Gateways whose routes use one of the targets, sorted
	Conditions Conditions   // the same for all ancestors
}

// PolicyTarget is the Service, or the port of a Service, to which a policy applies.
type PolicyTarget struct {
	Service ServiceName
	Section string // the name of the port; empty for all ports
}

// BackendTrust says how the certificates of backends are verified.
type BackendTrust struct {
	Policy ObjectName // the BackendTLSPolicy that configures the verification
	CAs    [][]byte   // in DER; if empty, the system's CAs are used
	// If Hostnames or URIs is set, the certificate must contain one of these names instead of Upstream.ServerName.
	Hostnames, URIs []string
	Pinned          bool // the backend's own certificate must be in CAs; names and dates are ignored
}

// PinCertificateOption is the BackendTLSPolicy option that sets BackendTrust.Pinned. It is meant for devices with a
// self-signed certificate, which often has no valid name.
const PinCertificateOption = "minato.io/pin-certificate"
