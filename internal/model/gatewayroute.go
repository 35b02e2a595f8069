package model

import (
	"fmt"
	"regexp"
	"slices"
	"time"
)

// Route is an HTTPRoute, GRPCRoute, TLSRoute, TCPRoute or UDPRoute. Its references are looked up only if one of its
// parents is served.
type Route struct {
	ObjectMeta
	Hostnames []string
	Parents   []RouteParent // one for each parentRef; routes with equal ones may share them
	Rules     []RouteRule
}

// IsServed reports whether this process serves one of the route's parents.
func (r *Route) IsServed() bool {
	return slices.ContainsFunc(r.Parents, func(p RouteParent) bool { return p.Served })
}

// Listeners returns the listeners that have accepted the route, each once. r may be nil.
func (r *Route) Listeners() (all []ListenerRef) {
	if r == nil {
		return nil
	}
	for _, p := range r.Parents {
		for _, a := range p.Attachments {
			if p.Conditions.IsTrue(Accepted) {
				all = append(all, a.Listener)
			}
		}
	}
	slices.SortFunc(all, ListenerRef.Compare)
	return slices.Compact(all)
}

// ParentRef is an entry of spec.parentRefs, with the defaults of the API.
type ParentRef struct {
	Group string
	ObjectRef
	Section string // empty: all listeners
	Port    uint16 // 0: all listeners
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
	Gateway ObjectName // the parent, or that of the ListenerSet; zero if there is none
	Served  bool       // by this process, which then writes Conditions into the status
	// UnservedReason says why the parent is not Served, worded for the user.
	UnservedReason string
	Conditions     Conditions
	// NamespaceRefused says that a listener would take the route, if it allowed the route's namespace.
	NamespaceRefused bool
	// Attachments may exist although the route is not accepted: if none of its rules can be applied, their requests get
	// errors, and do not go to other routes.
	Attachments []Attachment
}

// Attachment is a listener that has taken a route.
type Attachment struct {
	Listener ListenerRef
	Hostname string // of the listener
}

// Hostnames returns those of a route's hostnames that intersect with the listener's. The caller must not change them.
func (a Attachment) Hostnames(routeHostnames []string) []string {
	isDisjoint := func(name string) bool { return !HostnamesIntersect(name, a.Hostname) }
	if !slices.ContainsFunc(routeHostnames, isDisjoint) {
		return routeHostnames
	}
	return slices.DeleteFunc(slices.Clone(routeHostnames), isDisjoint)
}

// RouteRule is an entry of spec.rules.
type RouteRule struct {
	Name    string
	Matches []RouteMatch // any of them; rules of TLSRoutes, TCPRoutes and UDPRoutes have none
	Policy  *RoutePolicy // never nil; its mirrors are in Mirrors
	// Problem says why the rule cannot be applied. Its requests then get error 500.
	Problem  string
	Backends []RouteBackend
	Mirrors  []RouteMirror
	Auth     *RouteBackend // the server of the filter ExternalAuth; nil: there is none
}

// AuthFilter is the filter ExternalAuth.
type AuthFilter struct {
	Prefix            string   // of the path for the server
	Headers           []string // that the server gets
	MaxBody           int64    // the server gets the body, and a larger one is refused; 0: it gets none
	AfterHeaderFilter bool     // it comes after the filter that changes the headers of the request
}

// RouteMatch selects requests. A GRPCRoute's method is a path here.
type RouteMatch struct {
	Type           PathType // PathPrefix, PathExact or PathRegex
	Path           string   // as written
	Regexp         *regexp.Regexp
	Method         string
	Headers, Query []ValueMatch
	// ServiceLength and MethodLength are the characters of a GRPCRoute's service and method, which decide its precedence.
	ServiceLength, MethodLength int
}

// ValueMatch demands a header or an argument of the query.
type ValueMatch struct {
	Name, Value string
	Regexp      *regexp.Regexp // matches the whole value; nil: it has to be Value
}

// RouteBackend is an entry of backendRefs.
type RouteBackend struct {
	Kind    string // "Service", or else the kind with its group, which minato cannot use
	Service ServiceName
	Port    uint16
	Weight  int
	// Problem says why it cannot be used. Its share of requests then gets error 500, and that of connections is refused.
	Problem  *Finding
	Upstream Upstream     // from the port's appProtocol and BackendTLSPolicy, and the rule's timeouts
	Policy   *RoutePolicy // its own filters, after those of the rule; nil: it has none
}

// RouteMirror is a backend that gets copies of Weight of Total requests.
type RouteMirror struct {
	Backend       RouteBackend
	Weight, Total int
}

// Redirect answers with another address. Parts that it does not have stay those of the request.
type Redirect struct {
	Status       int
	Scheme, Host string
	Port         uint16 // 0: the usual one of Scheme, or without Scheme that of the listener
	Path         *PathModifier
}

// PathModifier replaces a path, or only the prefix that its rule has matched.
type PathModifier struct {
	Prefix bool
	Value  string // as written
}

// RetryPolicy says when a request is sent again, beside when no connection came about.
type RetryPolicy struct {
	Attempts int   // after the first one
	Codes    []int // of responses
	Backoff  time.Duration

	// NginxSemantics follows proxy-next-upstream, which the remaining fields describe, in place of the Gateway API.
	NginxSemantics       bool
	AnyMethod            bool          // POST, PATCH and LOCK are also sent a second time
	NoErrors, NoTimeouts bool          // these failures end the request
	Timeout              time.Duration // after which no attempt begins; 0: no limit
}

// BackendTLSPolicy is a BackendTLSPolicy.
type BackendTLSPolicy struct {
	ObjectMeta
	Targets    []PolicyTarget
	Ancestors  []ObjectName // the Gateways served here whose routes use a Service that it names, sorted
	Conditions Conditions   // the same for all of them
}

// PolicyTarget is a Service, or one of its ports.
type PolicyTarget struct {
	Service ServiceName
	Section string // the name of the port; empty for all ports
}

// BackendTrust says which certificates of backends are valid.
type BackendTrust struct {
	Policy ObjectName // the BackendTLSPolicy
	CAs    [][]byte   // DER; none: those of the system
	// Hostnames and URIs take the place of Upstream.ServerName in the check. One of them must be in the certificate.
	Hostnames, URIs []string
	Pinned          bool // a backend must show one of CAs itself; its names and dates do not count
}

// PinCertificateOption is the option of a BackendTLSPolicy for BackendTrust.Pinned. It is for devices with a
// self-signed certificate, which often has no valid name.
const PinCertificateOption = "minato.io/pin-certificate"
