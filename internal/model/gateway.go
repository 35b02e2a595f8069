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

// The names that identify minato in the Gateway API.
const (
	GatewayController   = "minato.io/gateway" // spec.controllerName of minato's GatewayClasses
	DefaultGatewayClass = "minato"
	GatewayManager      = "minato-gateway" // value of ManagedByLabel on the objects created for Gateways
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

// ObjectRef identifies an API object by kind, namespace and name.
type ObjectRef struct {
	Kind string
	ObjectName
}

// String formats the reference, for example "HTTPRoute default/shop".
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

// ObjectMeta holds the metadata that all Gateway API objects have.
type ObjectMeta struct {
	Ref        ObjectRef
	UID        string
	Created    time.Time
	Generation int64
	Ignored    *IgnoredSettings // nil if there are none
}

// IgnoredSettings holds the findings about the settings for an object that have no effect.
type IgnoredSettings struct {
	Metadata       Findings // about invalid minato.io annotations
	Infrastructure Findings // about the annotations in a Gateway's spec.infrastructure
	Limits         Findings // about the policies of other implementations that limit rates or sizes
}

// IgnoredLimits returns the findings about the policies that would limit the object's rates or sizes.
func (o *ObjectMeta) IgnoredLimits() Findings {
	if o.Ignored == nil {
		return nil
	}
	return o.Ignored.Limits
}

// CompareAge orders objects by the Gateway API's rule for conflicts: oldest first, then by "namespace/name".
func (o *ObjectMeta) CompareAge(other *ObjectMeta) int {
	byAge := o.Created.Compare(other.Created)
	if byAge != 0 || o.Ref == other.Ref {
		return byAge
	}

	// Compare the namespaces with their slash, as in "namespace/name", so that "a-b/" sorts before "a/".
	if o.Ref.Namespace != other.Ref.Namespace {
		return strings.Compare(o.Ref.Namespace+"/", other.Ref.Namespace+"/")
	}
	return o.Ref.Compare(other.Ref)
}

// GatewayAPI holds the Gateway API objects of all controllers. The objects are immutable, and an unchanged object is
// the same pointer in the next snapshot. Use OrderedMap.Diff to find changes.
type GatewayAPI struct {
	// Synced is true once the initial sync of the Gateway API objects, and of the objects that they refer to, has
	// finished. Kinds that are not installed count as synced.
	Synced             bool
	Classes            OrderedMap[string, *GatewayClass]
	Gateways           OrderedMap[ObjectName, *Gateway]
	Routes             OrderedMap[ObjectRef, *Route]
	BackendTLSPolicies OrderedMap[ObjectName, *BackendTLSPolicy]
	// AttachedRoutes counts the accepted routes of each listener. It is stored separately, so that adding a route does
	// not change the Gateway.
	AttachedRoutes OrderedMap[ListenerRef, int]
	// ConfigMaps is the set of ConfigMaps that minato must watch, because they hold CAs, parameters or protection for its
	// Gateway API objects.
	ConfigMaps OrderedMap[ObjectName, bool]
	// PasswordSecrets is the set of Secrets that minato must watch, because routes use them for basic authentication.
	PasswordSecrets OrderedMap[ObjectName, bool]
	// ReportedStatuses holds the status that each object currently has in the API. It is stored separately, so that a
	// status update does not make the object look changed.
	ReportedStatuses OrderedMap[ObjectRef, *ReportedStatus]
}

func newGatewayAPI() GatewayAPI {
	return GatewayAPI{
		Classes:            NewOrderedMap[string, *GatewayClass](strings.Compare),
		Gateways:           NewOrderedMap[ObjectName, *Gateway](ObjectName.Compare),
		Routes:             NewOrderedMap[ObjectRef, *Route](ObjectRef.Compare),
		BackendTLSPolicies: NewOrderedMap[ObjectName, *BackendTLSPolicy](ObjectName.Compare),
		AttachedRoutes:     NewOrderedMap[ListenerRef, int](ListenerRef.Compare),
		ConfigMaps:         NewOrderedMap[ObjectName, bool](ObjectName.Compare),
		PasswordSecrets:    NewOrderedMap[ObjectName, bool](ObjectName.Compare),
		ReportedStatuses:   NewOrderedMap[ObjectRef, *ReportedStatus](ObjectRef.Compare),
	}
}

// sameContent reports whether g and other hold the same objects. It compares pointers only.
func (g *GatewayAPI) sameContent(other *GatewayAPI) bool {
	return g.Synced == other.Synced &&
		g.Classes.root == other.Classes.root &&
		g.Gateways.root == other.Gateways.root &&
		g.Routes.root == other.Routes.root &&
		g.BackendTLSPolicies.root == other.BackendTLSPolicies.root &&
		g.AttachedRoutes.root == other.AttachedRoutes.root &&
		g.ConfigMaps.root == other.ConfigMaps.root &&
		g.PasswordSecrets.root == other.PasswordSecrets.root &&
		g.ReportedStatuses.root == other.ReportedStatuses.root
}

// Gateway returns the named Gateway, or nil if it does not exist.
func (g *GatewayAPI) Gateway(n ObjectName) *Gateway {
	gateway, _ := g.Gateways.Get(n)
	return gateway
}

// Route returns the referenced route, or nil if it does not exist.
func (g *GatewayAPI) Route(r ObjectRef) *Route {
	route, _ := g.Routes.Get(r)
	return route
}

// GatewayAPI returns the snapshot's Gateway API objects for modification.
func (e *Editor) GatewayAPI() *GatewayAPI { return &e.snapshot.GatewayAPI }

// GatewayClass is a GatewayClass of any controller.
type GatewayClass struct {
	ObjectMeta
	Controller string
	Served     bool       // this process serves the class
	InUse      bool       // a Gateway refers to the class, so it needs its finalizer
	Conditions Conditions // set only if Served
}

// Gateway is a Gateway of any class. The fields after Served are set only if Served is true.
type Gateway struct {
	ObjectMeta
	Class      string
	Controller string // controller of the class; empty if the class does not exist
	Served     bool   // this process serves the Gateway

	// Conditions holds the conditions that follow from the configuration alone. Programmed also depends on addresses and
	// proxies, so it is included only if it is certainly false. The same holds for listeners and ListenerSets.
	Conditions   Conditions
	Listeners    []*Listener    // the Gateway's own listeners, in spec order
	ListenerSets []*ListenerSet // all sets that refer to the Gateway, accepted or not; oldest first
	Ports        []GatewayPort  // sorted; omits invalid listeners, unless they only lack a certificate
	Addresses    []netip.Addr   // the requested addresses
	SourceRanges []netip.Prefix // allowed clients; if empty, the Service's own ranges apply
	// Labels and Annotations come from spec.infrastructure. They are set on the objects created for the Gateway.
	Labels, Annotations map[string]string
	ClientCertificate   *Certificate // presented to TLS backends; may be nil
	Parameters          *ProxyConfig // the Gateway's parameters, with defaults from its class; may be nil
}

// IsDelegated reports whether the Gateway belongs to minato, but is served by other minato pods than this one. g may be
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

// ForwardingRoute returns the route that receives the connections of a TCP or UDP listener, or the zero ObjectRef if
// there is none.
func (g *Gateway) ForwardingRoute(l *Listener) ObjectRef {
	for _, p := range g.Ports {
		if l.Valid && p.Number == l.Port && p.Protocol == l.Protocol.Transport() {
			return p.Route
		}
	}
	return ObjectRef{}
}

// GatewayService returns the name of the Service that exposes a Gateway. The name ends in a hash, because truncating it
// and replacing its dots could otherwise cause collisions.
func GatewayService(gateway ObjectName) ServiceName {
	name := strings.ReplaceAll(gateway.Name[:min(len(gateway.Name), 40)], ".", "-")
	sum := crc32.ChecksumIEEE([]byte(gateway.Name))
	return ServiceName{Namespace: gateway.Namespace, Name: fmt.Sprintf("gateway-%s-%08x", name, sum)}
}

// The range of ports on which proxies listen for Gateways. Each Gateway port gets its own target port. The listening
// socket thus identifies the Gateway of a connection, even after DNAT by another Service proxy.
const (
	FirstGatewayTargetPort = 28000
	LastGatewayTargetPort  = 29999
)

// IsGatewayTargetPort reports whether port is in the range reserved for Gateways.
func IsGatewayTargetPort(port int) bool {
	return FirstGatewayTargetPort <= port && port <= LastGatewayTargetPort
}

// GatewayPort is a port of a Gateway, and of the Service that exposes the Gateway.
type GatewayPort struct {
	Number   uint16
	Protocol Protocol
	Proxied  bool // the port has HTTP, HTTPS or TLS listeners; otherwise the kernel forwards it
	// TargetPort is the port on which the proxies listen if Proxied is set. It is read from the Gateway's Service, and is
	// 0 if the value there is outside the reserved range or not unique.
	TargetPort uint16
	HTTP3      bool      // Number and TargetPort are also served over UDP
	Route      ObjectRef // if not Proxied: the oldest attached route, which gets all connections
	Shares     []Share   // the weighted backends of Route
}

// Name returns the name that the port has in the Service, such as "tcp-80".
func (p GatewayPort) Name() string { return fmt.Sprintf("%s-%d", p.Protocol, p.Number) }

// WithHTTP3Port returns the port itself, followed by the matching UDP port if HTTP/3 is enabled.
func (p GatewayPort) WithHTTP3Port() []GatewayPort {
	if !p.HTTP3 {
		return []GatewayPort{p}
	}
	udpPort := GatewayPort{Number: p.Number, Protocol: UDP, Proxied: true, TargetPort: p.TargetPort}
	return []GatewayPort{p, udpPort}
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

// ListenerProtocol is the spec.protocol of a listener. It can also hold protocols that minato does not serve.
type ListenerProtocol string

// The protocols that minato serves.
const (
	ListenHTTP  ListenerProtocol = "HTTP"
	ListenHTTPS ListenerProtocol = "HTTPS"
	ListenTLS   ListenerProtocol = "TLS"
	ListenTCP   ListenerProtocol = "TCP"
	ListenUDP   ListenerProtocol = "UDP"
)

// Transport returns the transport protocol that p runs on.
func (p ListenerProtocol) Transport() Protocol {
	if p == ListenUDP {
		return UDP
	}
	return TCP
}

// IsProxied reports whether the HTTP proxy handles the listener's connections. Otherwise the kernel forwards them.
func (p ListenerProtocol) IsProxied() bool {
	return p == ListenHTTP || p == ListenHTTPS || p == ListenTLS
}

// RouteKinds returns the kinds of routes that can attach to a listener with this protocol.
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
	Hostname         string // a hostname, a wildcard for one or more labels, or empty to match every host
	Passthrough      bool   // ListenTLS only: the backends terminate TLS
	Certificates     []*Certificate
	ClientValidation *ClientValidation // ListenHTTPS only; nil if clients need no certificate
	TLSOptions       TLSOptions        // from the Gateway's parameters
	Auth             []ListenerAuth    // the ExternalAuth filters, all of which must allow a request
	RouteKinds       []string          // the kinds of routes that may attach
	Valid            bool              // the listener serves its routes
	// MissingCertificate is true if the listener is invalid only because it lacks a certificate. Its port then stays in
	// the Gateway's Service, so that open connections survive.
	MissingCertificate bool
	Conditions         Conditions
}

// ListenerAuth is an ExternalAuth filter of a listener. It runs before a route is chosen.
type ListenerAuth struct {
	Server   RouteBackend // if it has a Problem, all requests get status 500
	Settings *ExternalAuth
	// IdentityHeader must be in the server's response, in addition to status 200. It is empty if the listener is invalid,
	// or belongs to another controller.
	IdentityHeader string
}

// ClientValidation configures the verification of client certificates on a listener.
type ClientValidation struct {
	CAs      [][]byte // DER
	Optional bool     // also admit clients without a valid certificate (AllowInsecureFallback)
}

// HostnamesIntersect reports whether at least one host matches both Gateway API hostnames.
func HostnamesIntersect(a, b string) bool { return HostnameCovers(a, b) || HostnameCovers(b, a) }

// HostnameCovers reports whether the Gateway API hostname outer matches every host that inner matches.
func HostnameCovers(outer, inner string) bool {
	if outer == "" || outer == inner {
		return true
	}
	suffix, isWildcard := strings.CutPrefix(outer, "*")
	return isWildcard && len(inner) > len(suffix) && strings.HasSuffix(inner, suffix)
}

// SplitHost splits the value of a Host header into name and port. An IPv6 address keeps its brackets.
func SplitHost(host string) (name, port string) {
	colon := strings.LastIndexByte(host, ':')
	if colon < 0 || strings.HasSuffix(host, "]") {
		return host, ""
	}
	return host[:colon], host[colon+1:]
}
