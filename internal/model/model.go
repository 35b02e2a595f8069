// Package model holds minato's view of the cluster: the Services as one node sees them, in one immutable Snapshot.
//
// Everything downstream (dataplane, DNS, announcements, Ingress, explain) is computed from a Snapshot and nothing else,
// so a revision number means the same state to all of them. Published values never change; an unchanged Service is the
// same pointer in the next snapshot. The rules of traffic policy, topology, readiness and termination are written here,
// once, in Select.
//
// The package imports the standard library only. It does no I/O, reads no clock, and knows no Kubernetes types: package
// source makes snapshots from API objects. Package status records what was applied.
package model

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"
)

// ObjectName is the namespace and name of an API object. Namespace is empty for objects without one, such as nodes.
type ObjectName struct {
	Namespace string `json:"Namespace"`
	Name      string `json:"Name"`
}

// The kinds of objects that are often referred to by name.
type (
	ServiceName = ObjectName
	IngressName = ObjectName
)

// The Services of the cluster itself. The API servers keep the EndpointSlice of APIService, which has the same name.
var (
	APIService = ServiceName{Namespace: "default", Name: "kubernetes"}
	DNSService = ServiceName{Namespace: "kube-system", Name: "kube-dns"}
)

// HostDNSName is the name of the user's machine in the DNS of `minato up`. For clients that only have the API,
// DNSService has the addresses in HostAddressesAnnotation, as a JSON list.
const (
	HostDNSName             = "host.minato.internal"
	HostAddressesAnnotation = "minato.io/host-addresses"
)

// The label by which DNSService selects its pods, whichever program they run.
const (
	DNSLabel, DNSLabelValue = "k8s-app", "kube-dns"
	DNSSelector             = DNSLabel + "=" + DNSLabelValue
)

func (n ObjectName) String() string { return n.Namespace + "/" + n.Name }

// ParseObjectName reads NAMESPACE/NAME. An empty text stands for no object.
func ParseObjectName(text string) (ObjectName, error) {
	namespace, name, _ := strings.Cut(text, "/")
	if text != "" && (namespace == "" || name == "" || strings.ContainsAny(name, "/,")) {
		return ObjectName{}, fmt.Errorf("%q is not NAMESPACE/NAME", text)
	}
	return ObjectName{namespace, name}, nil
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

// Strings returns the text of each value; nil if there are none.
func Strings[T fmt.Stringer](values []T) (texts []string) {
	for _, v := range values {
		texts = append(texts, v.String())
	}
	return texts
}

// Protocol is a transport protocol by its IANA number.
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

// The traffic policies of Service spec. The zero value is the default.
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

// ServiceType is spec.type.
type ServiceType uint8

// The types of Service. Each type includes the one before it, except ExternalName, which is separate.
const (
	TypeClusterIP ServiceType = iota
	TypeNodePort
	TypeLoadBalancer
	TypeExternalName
)

func (t ServiceType) String() string {
	return [...]string{"ClusterIP", "NodePort", "LoadBalancer", "ExternalName"}[t]
}

// Port is one entry of spec.ports.
type Port struct {
	Name        string // may be empty if the Service has only one port
	Protocol    Protocol
	Port        uint16
	TargetPort  string // as written: a number or the name of a container port
	NodePort    uint16 // 0 if there is none
	AppProtocol string
}

// Frontend is an address and port at which a Service answers. A NodePort frontend has the unspecified address of its
// family: it answers at every address of that family in Node.NodePortAddrs.
type Frontend struct {
	Addr     netip.AddrPort
	Protocol Protocol
	Kind     FrontendKind
	PortName string // joins the frontend to its backends
	// SharedWithHost says that a node, the host of the nodes or the API uses this load balancer address itself. Ports that
	// the Service does not have then belong to that machine.
	SharedWithHost bool
	// Foreign says that another program has given this load balancer address, and may use its other ports.
	Foreign bool
}

// Backend is one address and port of one endpoint. An endpoint with two ports is two backends.
type Backend struct {
	Addr                        netip.AddrPort // port 0: a headless Service without ports
	Protocol                    Protocol
	Ready, Serving, Terminating bool
	PortName                    string
	Hostname                    string // DNS name below the Service's name, may be empty
	Pod                         string // "namespace/name" of the pod behind it, may be empty
	NodeName, Zone              string
	Hints                       *Hints // nil: it has none, like most backends, which are a third smaller this way
}

// Hints are those of the EndpointSlice controller (KEP-2433, KEP-4444).
type Hints struct{ Zones, Nodes []string }

// ForZones returns the zones that should use the backend.
func (b *Backend) ForZones() []string {
	if b.Hints == nil {
		return nil
	}
	return b.Hints.Zones
}

// ForNodes returns the nodes that should use the backend.
func (b *Backend) ForNodes() []string {
	if b.Hints == nil {
		return nil
	}
	return b.Hints.Nodes
}

// BackendSlice is one EndpointSlice, the unit in which snapshots share backends. If one of a Service's 5,000 backends
// changes, only its slice of at most 1,000 backends is replaced.
type BackendSlice struct {
	Name      string
	ManagedBy string // label endpointslice.kubernetes.io/managed-by; empty if written by hand
	IPv6      bool
	Backends  []Backend
	// TriggeredAt is the time of the event that caused the newest change (annotation
	// endpoints.kubernetes.io/last-change-trigger-time); zero if unknown.
	TriggeredAt time.Time
	// Shares is the annotation minato.io/shares as written; usually empty.
	Shares string
}

// The values of BackendSlice.ManagedBy that upstream's controllers use.
const (
	SelectorController  = "endpointslice-controller.k8s.io"          // follows the pods that a selector matches
	MirroringController = "endpointslicemirroring-controller.k8s.io" // follows an Endpoints object without a selector
)

// ManagedByEndpointsReader is BackendSlice.ManagedBy of a slice that a reader has made from Endpoints. The API never
// has it.
const ManagedByEndpointsReader = "minato.io/read-from-endpoints"

// Service is one Service with its backends. It is immutable once it is in a Snapshot.
type Service struct {
	Name     ServiceName
	Type     ServiceType
	Headless bool // clusterIP None
	// Proxied is false for Services that the dataplane ignores: headless, ExternalName, or with the label
	// service-proxy-name. DNS serves all of them.
	Proxied               bool
	InternalTrafficPolicy TrafficPolicy
	ExternalTrafficPolicy TrafficPolicy
	// DSR says that DSRAnnotation is set, and that the Service's own settings allow it.
	DSR                 bool
	ExternalName        string       // target of a CNAME, TypeExternalName only
	ClusterIPs          []netip.Addr // primary family first
	Ports               []Port
	Frontends           []Frontend
	Slices              []*BackendSlice // sorted by name
	Selector            string          // "app=web,tier=front", sorted; empty for a selectorless Service
	SessionAffinity     time.Duration   // the ClientIP timeout; 0 means no affinity
	SourceRanges        []netip.Prefix
	HealthCheckNodePort uint16
	HasKongPlugins      bool // it has that annotation
	PublishNotReady     bool
	PreferSameNode      bool      // from trafficDistribution; orders the DNS answers of headless Services
	PreferSameZone      bool      // the same
	Created             time.Time // decides conflicts: the older Service wins
	LoadBalancer        AddressRequest
	LoadBalancerAddrs   []netip.Addr // status.loadBalancer.ingress
	LoadBalancerHosts   []string     // the host names in it
	GatewayUID          string       // of the Gateway that owns it, see GatewayService; usually empty
	Findings            Findings     // parts that package source could not use, worded for the user
	// DrainTimeout is the value of DrainAnnotation; nil without one.
	DrainTimeout *time.Duration
	// GatewayAnnotations are all its annotations, but only with GatewayUID: the leader keeps them as the Gateway says.
	GatewayAnnotations map[string]string
	// DeadNodes has the nodes whose heartbeats have stopped and that have endpoints of the Service or of its shares,
	// sorted. See WithDeadNodes.
	DeadNodes []string
	// Shares has the ports that forward to the endpoints of other Services, by name; usually nil.
	Shares map[string][]ServiceShare
	// ShadowingFrontends has the frontends at node addresses that come before the Service's NodePorts there; usually nil.
	ShadowingFrontends []Frontend
}

// IsNodePortShadowed reports whether the Service's NodePort does not answer at one address of a node.
func (s *Service) IsNodePortShadowed(addr netip.AddrPort, p Protocol) bool {
	return slices.ContainsFunc(s.ShadowingFrontends, func(f Frontend) bool { return f.Addr == addr && f.Protocol == p })
}

// CompareAge orders Services as conflicts between them are settled: the oldest first, then by name.
func (s *Service) CompareAge(other *Service) int {
	return cmp.Or(s.Created.Compare(other.Created), s.Name.Compare(other.Name))
}

// Backends calls yield for every backend of the port named portName and protocol p, in slice order.
func (s *Service) Backends(portName string, p Protocol) func(yield func(*Backend) bool) {
	return func(yield func(*Backend) bool) {
		for _, sl := range s.Slices {
			for i := range sl.Backends {
				if b := &sl.Backends[i]; b.PortName == portName && b.Protocol == p && !yield(b) {
					return
				}
			}
		}
	}
}

// AllBackends calls yield for every backend of every port, in slice order.
func (s *Service) AllBackends() func(yield func(*Backend) bool) {
	return func(yield func(*Backend) bool) {
		for _, sl := range s.Slices {
			for i := range sl.Backends {
				if !yield(&sl.Backends[i]) {
					return
				}
			}
		}
	}
}

// ClusterAddrs returns ClusterIPs. s may be nil.
func (s *Service) ClusterAddrs() []netip.Addr {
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

// Node is one node of the cluster.
type Node struct {
	Name string `json:"Name"`
	// mount point of its network namespace; empty: the host's. Known for this machine's nodes only
	Netns string       `json:"Netns"`
	Addrs []netip.Addr `json:"Addrs"` // node addresses, primary first
	// its ExternalIPs beside Addrs; a router may translate them, so no link need have them
	External []netip.Addr   `json:"External"`
	PodCIDRs []netip.Prefix `json:"PodCIDRs"`
	// NodePorts are the address ranges that answer NodePorts. If a family has no range, all its addresses answer
	// (k8s.io/kubernetes/pkg/proxy/util/nodeport_addresses.go).
	NodePorts []netip.Prefix `json:"NodePorts"`
	// Proxy is set only for the node on which minato-agent runs, in Snapshot.Node. It takes the place of NodePorts.
	Proxy  *KubeProxySettings `json:"Proxy"`
	Zone   string             `json:"Zone"`
	Labels map[string]string  `json:"Labels"` // only those by which advertisements and peers select nodes
	Ready  bool               `json:"Ready"`
	// Unknown is the condition Ready=Unknown: the kubelet has stopped reporting.
	Unknown bool `json:"Unknown"`
	// NoLoadBalancers is the label node.kubernetes.io/exclude-from-external-load-balancers.
	NoLoadBalancers bool `json:"NoLoadBalancers"`
	NoNetwork       bool `json:"NoNetwork"` // the condition NetworkUnavailable
	// Leaving says that the node is being deleted, or is about to be deleted by the cluster autoscaler (taint
	// ToBeDeletedByClusterAutoscaler). Its connections continue, but load balancers should send new ones elsewhere
	// (KEP-3836).
	Leaving bool `json:"Leaving"`
}

// Addr returns the node's first address of the family, invalid if there is none.
func (n *Node) Addr(ipv6 bool) netip.Addr {
	for _, a := range n.Addrs {
		if a.Is6() == ipv6 {
			return a
		}
	}
	return netip.Addr{}
}

// NodePortAddrs returns the addresses of the family at which the node answers NodePorts.
func (n *Node) NodePortAddrs(ipv6 bool) (addrs []netip.Addr) {
	for _, a := range n.Addrs {
		if a.Is6() == ipv6 && n.ServesNodePortsAt(a) {
			addrs = append(addrs, a)
		}
	}
	return addrs
}

// NodePortRanges returns the ranges of addresses that answer NodePorts. If a family has none, all its addresses do.
func (n *Node) NodePortRanges() (ranges []netip.Prefix) {
	if n.Proxy == nil {
		return n.NodePorts
	}
	if !n.Proxy.NodePorts.Primary {
		return n.Proxy.NodePorts.Ranges
	}
	ranges = slices.Clone(n.Proxy.NodePorts.Ranges)
	for _, a := range []netip.Addr{n.Addr(false), n.Addr(true)} {
		if a.IsValid() { // a Node without one answers at all addresses, as with kube-proxy
			ranges = append(ranges, netip.PrefixFrom(a, a.BitLen()))
		}
	}
	return ranges
}

// ServesNodePortsAt reports whether the node answers NodePorts at its address a.
func (n *Node) ServesNodePortsAt(a netip.Addr) bool {
	limited := false
	for _, p := range n.NodePortRanges() {
		if p.Contains(a) {
			return true
		}
		limited = limited || p.Addr().Is6() == a.Is6()
	}
	return !limited
}

// IsLocal reports whether a packet from addr comes from this node or from one of its pods.
func (n *Node) IsLocal(addr netip.Addr) bool {
	if addr.IsLoopback() {
		return true
	}

	for _, nodeAddr := range n.Addrs {
		if nodeAddr == addr {
			return true
		}
	}

	for _, p := range n.PodCIDRs {
		if p.Contains(addr) {
			return true
		}
	}
	return false
}

// Peer is another node's agent, or this node's own, as seen through the heartbeats between agents.
type Peer struct {
	NodeName    string
	State       PeerState
	Interfaces  *LANInterfaces // nil unless one of them is down, and all agents know that
	SupportsDSR bool           // its node has the rules for direct server return, or gets them when a Service asks
	// ElectionV2 says that the agent knows the rules for shared addresses and for announcers without a pod.
	ElectionV2 bool
	// SeenAllPeers says that the agent has heard every other one itself, and that all which still run know those rules.
	SeenAllPeers bool
}

// PeerState says whether an agent may announce addresses.
type PeerState uint8

// The states of a peer.
const (
	PeerHealthy     PeerState = iota // heartbeats arrive
	PeerNew                          // heartbeats arrive, but only for a short time so far
	PeerPartitioned                  // it does not hear most of the other agents
	PeerDead                         // its heartbeats have stopped
	PeerStopped                      // only the agent is gone: its node says so, or is still Ready after a long silence
)

// Conflict is a frontend that a Service does not get because another Service or the cluster itself uses the address.
type Conflict struct {
	Addr      netip.AddrPort
	Protocol  Protocol
	Winner    ServiceName
	ClusterIP bool   // the address is the winner's ClusterIP; the winner may then be the younger Service
	Allocated bool   // the address is allocated to the winner's load balancer; that too comes before age
	System    string // the part of the cluster that uses the address; Winner is then empty
	Loser     ServiceName
}
