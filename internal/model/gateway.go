package model

import (
	"cmp"
	"fmt"
	"hash/crc32"
	"net/netip"
	"slices"
	"strings"
	"time"
)

// The names by which minato appears in the Gateway API.
const (
	GatewayController   = "minato.io/gateway" // spec.controllerName of its classes
	DefaultGatewayClass = "minato"
	GatewayManager      = "minato-gateway" // the label managed-by of the objects that it makes for Gateways
	ManagedByLabel      = "app.kubernetes.io/managed-by"
)

// The group and the kinds of the Gateway API.
const (
	GatewayGroup = "gateway.networking.k8s.io"

	KindGatewayClass     = "GatewayClass"
	KindGateway          = "Gateway"
	KindListenerSet      = "ListenerSet"
	KindHTTPRoute        = "HTTPRoute"
	KindGRPCRoute        = "GRPCRoute"
	KindTLSRoute         = "TLSRoute"
	KindTCPRoute         = "TCPRoute"
	KindUDPRoute         = "UDPRoute"
	KindReferenceGrant   = "ReferenceGrant"
	KindBackendTLSPolicy = "BackendTLSPolicy"
)

// ObjectRef names an API object with its kind.
type ObjectRef struct {
	Kind string
	ObjectName
}

// String returns a text such as "HTTPRoute default/shop".
func (r ObjectRef) String() string {
	if r.Namespace == "" {
		return r.Kind + " " + r.Name
	}
	return r.Kind + " " + r.ObjectName.String()
}

// Compare orders objects by namespace, name and kind.
func (r ObjectRef) Compare(other ObjectRef) int {
	return cmp.Or(r.ObjectName.Compare(other.ObjectName), strings.Compare(r.Kind, other.Kind))
}

// ObjectMeta has what all objects of the Gateway API share.
type ObjectMeta struct {
	Ref                ObjectRef
	UID                string
	Created            time.Time
	Generation         int64
	IgnoredAnnotations *IgnoredAnnotations // nil: none
}

// IgnoredAnnotations has the mistakes in minato's own annotations of an Object.
type IgnoredAnnotations struct {
	Metadata       Findings
	Infrastructure Findings // in a Gateway's spec.infrastructure.annotations, which are for its Service
}

// CompareAge orders objects as the Gateway API settles conflicts: the oldest first, then by "namespace/name".
func (o *ObjectMeta) CompareAge(other *ObjectMeta) int {
	if c := o.Created.Compare(other.Created); c != 0 || o.Ref == other.Ref {
		return c
	}
	a, b := o.Ref, other.Ref
	if a.Namespace != b.Namespace {
		return strings.Compare(a.Namespace+"/", b.Namespace+"/")
	}
	return a.Compare(b)
}

// GatewayAPI has the objects of the Gateway API, of all controllers. Its values are immutable, and an unchanged one is
// the same pointer in the next snapshot. Use Ordered.Diff to follow changes.
type GatewayAPI struct {
	// Synced says that all kinds and what they refer to have been read at least once, or that the API lacks them.
	Synced             bool
	Classes            OrderedMap[string, *GatewayClass]
	Gateways           OrderedMap[ObjectName, *Gateway]
	Routes             OrderedMap[ObjectRef, *Route]
	BackendTLSPolicies OrderedMap[ObjectName, *BackendTLSPolicy]
	// AttachedRoutes counts the accepted routes of each listener. It is apart, so that a new route changes no Gateway.
	AttachedRoutes OrderedMap[ListenerRef, int]
	ConfigMaps     OrderedMap[ObjectName, bool] // with CAs or parameters that served objects name; watched one by one
	// Reported has the status that each object has in the API. It is apart, so that writing it changes no plan.
	Reported OrderedMap[ObjectRef, *ReportedStatus]
}

func newGatewayAPI() GatewayAPI {
	return GatewayAPI{
		Classes:            NewOrderedMap[string, *GatewayClass](strings.Compare),
		Gateways:           NewOrderedMap[ObjectName, *Gateway](ObjectName.Compare),
		Routes:             NewOrderedMap[ObjectRef, *Route](ObjectRef.Compare),
		BackendTLSPolicies: NewOrderedMap[ObjectName, *BackendTLSPolicy](ObjectName.Compare),
		AttachedRoutes:     NewOrderedMap[ListenerRef, int](ListenerRef.Compare),
		ConfigMaps:         NewOrderedMap[ObjectName, bool](ObjectName.Compare),
		Reported:           NewOrderedMap[ObjectRef, *ReportedStatus](ObjectRef.Compare),
	}
}

func (g *GatewayAPI) sameContent(o *GatewayAPI) bool {
	return g.Synced == o.Synced && g.Classes.root == o.Classes.root && g.Gateways.root == o.Gateways.root &&
		g.Routes.root == o.Routes.root && g.BackendTLSPolicies.root == o.BackendTLSPolicies.root &&
		g.AttachedRoutes.root == o.AttachedRoutes.root &&
		g.ConfigMaps.root == o.ConfigMaps.root && g.Reported.root == o.Reported.root
}

// Gateway finds a Gateway by name; nil if there is none.
func (g *GatewayAPI) Gateway(n ObjectName) *Gateway {
	gateway, _ := g.Gateways.Get(n)
	return gateway
}

// Route finds a route; nil if there is none.
func (g *GatewayAPI) Route(r ObjectRef) *Route {
	route, _ := g.Routes.Get(r)
	return route
}

// GatewayAPI returns the objects of the Gateway API, to change them.
func (e *Editor) GatewayAPI() *GatewayAPI { return &e.snapshot.GatewayAPI }

// GatewayClass is a class of any controller.
type GatewayClass struct {
	ObjectMeta
	Controller string
	Served     bool       // by this process
	InUse      bool       // some Gateway names it, so it needs its finalizer
	Conditions Conditions // only if Served
}

// Gateway is a Gateway of any class. Unless it is Served, it has only the fields up to that one.
type Gateway struct {
	ObjectMeta
	Class      string
	Controller string // of the class; empty if there is no such class
	Served     bool   // by this process

	// Conditions have Programmed only if it is false whatever the addresses and the proxies do. The same holds for the
	// conditions of listeners and ListenerSets.
	Conditions   Conditions
	Listeners    []*Listener    // its own, in their order
	ListenerSets []*ListenerSet // all that name it, also those that are not accepted; the oldest first
	Ports        []GatewayPort  // of the listeners that are Valid or Uncertified, sorted
	Addresses    []netip.Addr   // that it asks for
	SourceRanges []netip.Prefix // of its clients, for the Service in front; none: that Service decides
	// Labels and Annotations are spec.infrastructure, for the objects that are made for it.
	Labels, Annotations map[string]string
	ClientCertificate   *Certificate // that backends with TLS get to see; nil: none
	Parameters          *ProxyConfig // its own over those of its class; nil if neither has any
}

// IsDelegated reports whether other pods of minato serve the Gateway, and write the status that concerns it. g may be
// nil.
func (g *Gateway) IsDelegated() bool {
	return g != nil && !g.Served && g.Controller == GatewayController
}

// AllListeners returns the listeners of the Gateway, then those of its ListenerSets.
func (g *Gateway) AllListeners() []*Listener {
	listeners := slices.Clip(g.Listeners)
	for _, set := range g.ListenerSets {
		listeners = append(listeners, set.Listeners...)
	}
	return listeners
}

// ForwardingRoute returns the route that gets the connections of a TCP or UDP listener; zero if there is none.
func (g *Gateway) ForwardingRoute(l *Listener) ObjectRef {
	for _, p := range g.Ports {
		if l.Valid && p.Number == l.Port && p.Protocol == l.Protocol.Transport() {
			return p.Route
		}
	}
	return ObjectRef{}
}

// GatewayService returns the name of the Service in front of a Gateway. The hash keeps long names and names with dots
// apart.
func GatewayService(gateway ObjectName) ServiceName {
	name := strings.ReplaceAll(gateway.Name[:min(len(gateway.Name), 40)], ".", "-")
	sum := crc32.ChecksumIEEE([]byte(gateway.Name))
	return ServiceName{gateway.Namespace, fmt.Sprintf("gateway-%s-%08x", name, sum)}
}

// The ports at which proxies listen for Gateways. Each port of a Gateway has one of its own, so the socket of a
// connection says whose it is, whichever program has translated the address.
const (
	FirstGatewayTargetPort = 28000
	LastGatewayTargetPort  = 29999
)

// IsGatewayTargetPort reports whether a port is one of those that are reserved for Gateways.
func IsGatewayTargetPort(port int) bool {
	return FirstGatewayTargetPort <= port && port <= LastGatewayTargetPort
}

// GatewayPort is a port at the address of a Gateway, and of the Service in front of it.
type GatewayPort struct {
	Number   uint16
	Protocol Protocol
	Proxied  bool // it has HTTP, HTTPS or TLS listeners; otherwise the kernel forwards it
	// TargetPort is where the proxies listen for a Proxied port. Its only record is the targetPort of the Service in
	// front. It is 0 while that Service has none in the reserved range, or has lost it to another port.
	TargetPort uint16
	HTTP3      bool      // the same Number and Target are also served over UDP
	Route      ObjectRef // that gets the connections, unless the port is Proxied: the oldest one
	Shares     []Share   // of Route
}

// Name returns the name that the port has in the Service, such as "tcp-80".
func (p GatewayPort) Name() string { return fmt.Sprintf("%s-%d", p.Protocol, p.Number) }

// WithHTTP3Port returns the port, and then its twin for UDP if it has HTTP/3.
func (p GatewayPort) WithHTTP3Port() []GatewayPort {
	if !p.HTTP3 {
		return []GatewayPort{p}
	}
	return []GatewayPort{p, {Number: p.Number, Protocol: UDP, Proxied: true, TargetPort: p.TargetPort}}
}

// ListenerSet adds listeners to a Gateway.
type ListenerSet struct {
	ObjectMeta
	Conditions Conditions
	Listeners  []*Listener // none if the Gateway does not allow the set
}

// ListenerRef names a listener of a Gateway or of a ListenerSet.
type ListenerRef struct {
	Owner ObjectRef
	Name  string
}

// Compare orders listeners by their owners and names.
func (r ListenerRef) Compare(other ListenerRef) int {
	return cmp.Or(r.Owner.Compare(other.Owner), strings.Compare(r.Name, other.Name))
}

func (r ListenerRef) String() string { return fmt.Sprintf("listener %s of %s", r.Name, r.Owner) }

// ListenerProtocol is spec.protocol of a listener. It may have other values than the constants.
type ListenerProtocol string

// The protocols that minato serves.
const (
	ListenHTTP  ListenerProtocol = "HTTP"
	ListenHTTPS ListenerProtocol = "HTTPS"
	ListenTLS   ListenerProtocol = "TLS"
	ListenTCP   ListenerProtocol = "TCP"
	ListenUDP   ListenerProtocol = "UDP"
)

// Transport returns the protocol below p.
func (p ListenerProtocol) Transport() Protocol {
	if p == ListenUDP {
		return UDP
	}
	return TCP
}

// IsProxied reports whether the HTTP proxy takes the connections, and not the kernel.
func (p ListenerProtocol) IsProxied() bool {
	return p == ListenHTTP || p == ListenHTTPS || p == ListenTLS
}

// RouteKinds returns the kinds of routes that the protocol can take.
func (p ListenerProtocol) RouteKinds() []string {
	switch p {
	case ListenHTTP, ListenHTTPS:
		return []string{KindHTTPRoute, KindGRPCRoute}
	case ListenTLS, ListenTCP, ListenUDP:
		return []string{string(p) + "Route"}
	}
	return nil
}

// Listener is a listener of a Gateway or of a ListenerSet.
type Listener struct {
	Ref              ListenerRef
	Port             uint16
	Protocol         ListenerProtocol
	Hostname         string // a name, a wildcard for one or more labels, or empty for every name
	Passthrough      bool   // only with ListenTLS: backends terminate TLS
	Certificates     []*Certificate
	ClientValidation *ClientValidation // only with ListenHTTPS; nil: clients need no certificate
	TLSOptions       TLSOptions        // from the parameters of its Gateway
	RouteKinds       []string          // of the routes that it takes
	Valid            bool              // it serves its routes
	// MissingCertificate says that it only lacks a certificate. It keeps a port that it had, so that open connections go
	// on.
	MissingCertificate bool
	Conditions         Conditions
}

// ClientValidation says which certificates clients must show.
type ClientValidation struct {
	CAs      [][]byte // DER
	Optional bool     // clients without a valid certificate are let in too (AllowInsecureFallback)
}

// HostnamesIntersect reports whether some name matches two hostnames of the Gateway API.
func HostnamesIntersect(a, b string) bool { return HostnameCovers(a, b) || HostnameCovers(b, a) }

// HostnameCovers reports whether a hostname of the Gateway API matches all names that another one does.
func HostnameCovers(outer, inner string) bool {
	suffix, wildcard := strings.CutPrefix(outer, "*")
	return outer == "" || outer == inner || (wildcard && len(inner) > len(suffix) && strings.HasSuffix(inner, suffix))
}

// SplitHost divides the value of a Host header. An IPv6 address keeps its brackets.
func SplitHost(host string) (name, port string) {
	if colon := strings.LastIndexByte(host, ':'); colon >= 0 && !strings.HasSuffix(host, "]") {
		return host[:colon], host[colon+1:]
	}
	return host, ""
}
