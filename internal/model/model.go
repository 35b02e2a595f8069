// Package model holds minato's view of the cluster: the Services as one node sees them, in one immutable Snapshot.
//
// Everything downstream (dataplane, DNS, announcements, Ingress, explain) is computed from a Snapshot alone, so a
// revision number means the same state to all of them. Published values never change, and an unchanged Service is the
// same pointer in the next snapshot. Select is the only place that implements traffic policies, topology hints,
// readiness and termination.
//
// The package imports only the standard library. It does no I/O, reads no clock, and knows no Kubernetes types. Package
// source builds snapshots from API objects, and package status records which revision was applied.
package model

import (
	"cmp"
	"fmt"
	"iter"
	"net/netip"
	"slices"
	"strings"
	"time"
)

// ObjectName is the namespace and name of an API object. Namespace is empty for cluster-scoped objects such as nodes.
type ObjectName struct {
	Namespace string `json:"Namespace"`
	Name      string `json:"Name"`
}

// ServiceName and IngressName are aliases of ObjectName that say which kind of object is named.
type (
	ServiceName = ObjectName
	IngressName = ObjectName
)

// APIService and DNSService are the cluster's built-in Services. The API servers maintain the EndpointSlice of
// APIService, which has the same name as the Service.
var (
	APIService = ServiceName{Namespace: "default", Name: "kubernetes"}
	DNSService = ServiceName{Namespace: "kube-system", Name: "kube-dns"}
)

const (
	// HostDNSName is the name under which the cluster DNS of `minato up` resolves the user's machine.
	HostDNSName = "host.minato.internal"

	// HostAddressesAnnotation is set on DNSService, and lists the addresses of HostDNSName in JSON. It lets tools learn
	// these addresses from the Kubernetes API, without querying DNS.
	HostAddressesAnnotation = "minato.io/host-addresses"
)

// The label by which DNSService selects the DNS pods, whether they run CoreDNS or minato.
const (
	DNSLabel      = "k8s-app"
	DNSLabelValue = "kube-dns"
	DNSSelector   = DNSLabel + "=" + DNSLabelValue
)

func (n ObjectName) String() string { return n.Namespace + "/" + n.Name }

// ParseObjectName parses text of the form NAMESPACE/NAME. The empty string yields the zero ObjectName.
func ParseObjectName(text string) (ObjectName, error) {
	namespace, name, _ := strings.Cut(text, "/")
	malformed := namespace == "" || name == "" || strings.ContainsAny(name, "/,")
	if text != "" && malformed {
		return ObjectName{}, fmt.Errorf("%q is not NAMESPACE/NAME", text)
	}
	return ObjectName{Namespace: namespace, Name: name}, nil
}

// Compare orders names by namespace, then name.
func (n ObjectName) Compare(other ObjectName) int {
	return cmp.Or(strings.Compare(n.Namespace, other.Namespace), strings.Compare(n.Name, other.Name))
}

// CompareBool orders false before true.
func CompareBool(a, b bool) int {
	switch {
	case a == b:
		return 0
	case b:
		return -1
	}
	return 1
}

// Strings calls String on each value and returns the results. It returns nil if there are no values.
func Strings[T fmt.Stringer](values []T) (texts []string) {
	for _, v := range values {
		texts = append(texts, v.String())
	}
	return texts
}

// Protocol is a transport protocol, identified by its IANA number.
type Protocol uint8

// The protocols a Service port can have.
const (
	TCP  Protocol = 6
	UDP  Protocol = 17
	SCTP Protocol = 132
)

func (p Protocol) String() string {
	switch p {
	case TCP:
		return "tcp"
	case UDP:
		return "udp"
	case SCTP:
		return "sctp"
	}
	return "unknown"
}

// TrafficPolicy says which backends a frontend may use.
type TrafficPolicy uint8

// The traffic policies of a Service. The zero value, Cluster, is the default.
const (
	Cluster TrafficPolicy = iota // any backend
	Local                        // only backends on the node that received the traffic
)

func (p TrafficPolicy) String() string {
	if p == Local {
		return "Local"
	}
	return "Cluster"
}

// FrontendKind says where a frontend's address comes from.
type FrontendKind uint8

// The kinds of frontend. All but ClusterIP are external: they follow the external traffic policy.
const (
	ClusterIP FrontendKind = iota
	NodePort
	ExternalIP
	LoadBalancer
)

func (k FrontendKind) String() string {
	return [...]string{"ClusterIP", "NodePort", "ExternalIP", "LoadBalancer"}[k]
}

// IsExternal reports whether the frontend is meant for clients outside the cluster.
func (k FrontendKind) IsExternal() bool { return k != ClusterIP }

// ServiceType is the spec.type of a Service.
type ServiceType uint8

// The values of a Service's spec.type.
const (
	TypeClusterIP ServiceType = iota
	TypeNodePort
	TypeLoadBalancer
	TypeExternalName
)

func (t ServiceType) String() string {
	return [...]string{"ClusterIP", "NodePort", "LoadBalancer", "ExternalName"}[t]
}

// Port is one entry in the spec.ports of a Service.
type Port struct {
	Name        string // may be empty if the Service has only one port
	Protocol    Protocol
	Port        uint16
	TargetPort  string // as written: a number or the name of a container port
	NodePort    uint16 // 0 if there is none
	AppProtocol string
}

// Frontend is an address and port at which a Service accepts traffic. A NodePort frontend has the address 0.0.0.0 or
// ::, which stands for all of the node's NodePort addresses in that IP family.
type Frontend struct {
	Addr     netip.AddrPort
	Protocol Protocol
	Kind     FrontendKind
	PortName string // name of the Service port; links the frontend to its backends
	// SharedWithHost is true if this load balancer IP is also the address of a node, of the machine that hosts the nodes,
	// or of the API server. Traffic to its other ports must then still reach that machine.
	SharedWithHost bool
	// FromOtherLoadBalancer is true if another load balancer assigned this IP. That load balancer may use the IP's other
	// ports.
	FromOtherLoadBalancer bool
}

// Backend is one address and port of one endpoint. An endpoint with two ports is two backends.
type Backend struct {
	Addr                        netip.AddrPort // the port is 0 for a headless Service without ports
	Protocol                    Protocol
	Ready, Serving, Terminating bool
	PortName                    string
	Hostname                    string // DNS label below the Service's name; may be empty
	Pod                         string // "namespace/name" of the backing pod; may be empty
	NodeName, Zone              string
	// Hints is nil if the endpoint has no topology hints, which is the usual case. Using a pointer makes Backend a third
	// smaller.
	Hints *Hints
}

// Hints are the topology hints that the EndpointSlice controller sets on an endpoint (KEP-2433, KEP-4444).
type Hints struct{ Zones, Nodes []string }

// ForZones returns the zones in the backend's topology hints.
func (b *Backend) ForZones() []string {
	if b.Hints == nil {
		return nil
	}
	return b.Hints.Zones
}

// ForNodes returns the nodes in the backend's topology hints.
func (b *Backend) ForNodes() []string {
	if b.Hints == nil {
		return nil
	}
	return b.Hints.Nodes
}

// BackendSlice holds the backends of one EndpointSlice. Snapshots share unchanged slices, so a change to one endpoint
// of a large Service copies only that endpoint's slice.
type BackendSlice struct {
	Name      string
	ManagedBy string // label endpointslice.kubernetes.io/managed-by; empty if written by hand
	IPv6      bool
	Backends  []Backend
	// TriggeredAt is the time of the event that caused the newest change (annotation
	// endpoints.kubernetes.io/last-change-trigger-time); zero if unknown.
	TriggeredAt time.Time
	// Shares is the unparsed annotation minato.io/shares, from which Service.Shares is built. It is usually empty.
	Shares string
}

// The values of BackendSlice.ManagedBy that the controllers of Kubernetes set.
const (
	SelectorController  = "endpointslice-controller.k8s.io"          // tracks the pods that match a selector
	MirroringController = "endpointslicemirroring-controller.k8s.io" // mirrors the Endpoints of a selectorless Service
)

// ManagedByEndpointsReader marks a BackendSlice that minato built from an Endpoints object instead of an EndpointSlice.
// The value never appears in the API.
const ManagedByEndpointsReader = "minato.io/read-from-endpoints"

// Service is one Service with its backends. It is immutable once it is in a Snapshot.
type Service struct {
	Name     ServiceName
	Type     ServiceType
	Headless bool // clusterIP None
	// Proxied is true if the dataplane handles the Service. It is false for headless and ExternalName Services, and for
	// those with the service-proxy-name label. DNS serves a Service either way.
	Proxied               bool
	InternalTrafficPolicy TrafficPolicy
	ExternalTrafficPolicy TrafficPolicy
	// DSR is true if DSRAnnotation is set and the Service's other settings allow direct server return.
	DSR                 bool
	ExternalName        string       // CNAME target; only for TypeExternalName
	ClusterIPs          []netip.Addr // primary family first
	Ports               []Port
	Frontends           []Frontend
	Slices              []*BackendSlice // sorted by name
	Selector            string          // "app=web,tier=front", sorted; empty for a selectorless Service
	SessionAffinity     time.Duration   // the ClientIP timeout; 0 means no affinity
	HealthCheckNodePort uint16
	HasKongPlugins      bool // KongPluginsAnnotation is set
	PublishNotReady     bool
	PreferSameNode      bool      // from trafficDistribution; orders the DNS answers of headless Services
	PreferSameZone      bool      // from trafficDistribution; orders the DNS answers of headless Services
	Created             time.Time // decides conflicts: the older Service wins
	LoadBalancer        AddressRequest
	LoadBalancerAddrs   []netip.Addr // the IPs in status.loadBalancer.ingress
	LoadBalancerHosts   []string     // the hostnames in status.loadBalancer.ingress
	GatewayUID          string       // UID of the Gateway that this Service exposes; usually empty
	Findings            Findings     // warnings for the user about invalid or ignored fields
	// SourceRanges lists the clients that may connect, or is empty if all may. SourceFilter says where it applies.
	SourceRanges               []netip.Prefix
	SourceRangesFromAnnotation bool // SourceRanges comes from SourceRangesAnnotation, not from the spec
	// GuardsAllFrontends is true if the Service has source ranges and minato is its load balancer. No other load balancer
	// then needs the NodePorts, or filters clients before they reach a node.
	GuardsAllFrontends bool
	// DrainTimeout is the value of DrainAnnotation, or nil if the annotation is not set.
	DrainTimeout *time.Duration
	// GatewayAnnotations holds all annotations of the Service if it exposes a Gateway, and is nil otherwise. The leader
	// compares them with the annotations that the Gateway requests.
	GatewayAnnotations map[string]string
	// DeadNodes lists the nodes that miss heartbeats and host a ready endpoint of this Service, or of a Service in Shares.
	// It is sorted, and set by Snapshot.WithDeadNodes.
	DeadNodes []string
	// Shares lists, by port name, the weighted Services to which a TCPRoute or UDPRoute forwards that port. It is usually
	// nil.
	Shares map[string][]ServiceShare
	// ShadowingFrontends lists other frontends that use a node's address with one of this Service's NodePort numbers, and
	// get that traffic instead. It is usually nil.
	ShadowingFrontends []Frontend
}

// SelectorLabels yields the key and the value of each label in the selector, in the order of the keys.
func (s *Service) SelectorLabels() iter.Seq2[string, string] {
	return func(yield func(key, value string) bool) {
		for label := range strings.SplitSeq(s.Selector, ",") {
			key, value, ok := strings.Cut(label, "=")
			if ok && !yield(key, value) {
				return
			}
		}
	}
}

// IsNodePortShadowed reports whether another frontend takes precedence over the Service's NodePort at addr.
func (s *Service) IsNodePortShadowed(addr netip.AddrPort, p Protocol) bool {
	return slices.ContainsFunc(s.ShadowingFrontends, func(f Frontend) bool { return f.Addr == addr && f.Protocol == p })
}

// CompareAge orders Services by their precedence in conflicts: oldest first, then by name.
func (s *Service) CompareAge(other *Service) int {
	return cmp.Or(s.Created.Compare(other.Created), s.Name.Compare(other.Name))
}

// Backends iterates over the backends with the given port name and protocol, in EndpointSlice order.
func (s *Service) Backends(portName string, p Protocol) func(yield func(*Backend) bool) {
	return func(yield func(*Backend) bool) {
		for _, slice := range s.Slices {
			for i := range slice.Backends {
				backend := &slice.Backends[i]
				if backend.PortName != portName || backend.Protocol != p {
					continue
				}
				if !yield(backend) {
					return
				}
			}
		}
	}
}

// AllBackends iterates over the backends of all ports, in EndpointSlice order.
func (s *Service) AllBackends() func(yield func(*Backend) bool) {
	return func(yield func(*Backend) bool) {
		for _, slice := range s.Slices {
			for i := range slice.Backends {
				if !yield(&slice.Backends[i]) {
					return
				}
			}
		}
	}
}

// ClusterIPsOrNil returns the Service's ClusterIPs, or nil if s is nil.
func (s *Service) ClusterIPsOrNil() []netip.Addr {
	if s == nil {
		return nil
	}
	return s.ClusterIPs
}

// HasReadyBackend reports whether any backend of the Service is ready.
func (s *Service) HasReadyBackend() bool {
	for b := range s.AllBackends() {
		if b.Ready {
			return true
		}
	}
	return false
}

// Conflict records that a Service cannot use an address and port, because another Service or the cluster itself uses
// them.
type Conflict struct {
	Addr                    netip.AddrPort
	Protocol                Protocol
	Winner                  ServiceName
	IsWinnersClusterIP      bool   // Winner wins, regardless of age, because Addr is its ClusterIP
	IsWinnersLoadBalancerIP bool   // Winner wins, regardless of age, because Addr is its allocated load balancer IP
	SystemComponent         string // the cluster component that uses the address; Winner is then empty
	Loser                   ServiceName
}
