package verify

import (
	"fmt"
	"net/netip"
	"slices"

	corev1 "k8s.io/api/core/v1"

	"minato/internal/inspect/verify/probe"
)

// layout is what a run has in the cluster. The probes are planned from it.
type layout struct {
	namespace          string
	nameserver, domain string
	proxy              proxySettings
	nodes              []*testNode
	services           map[string]*corev1.Service
	missingReasons     map[string]string // why a pod or a Service is not there, or has a simpler type, by its name
	balancersRequired  bool              // a load balancer without an address is a failure
	ingressClass       string
	ingressAddresses   []string
	fresh              bool // no probe has run since the survey
}

// testNode is a node with its three pods. Each pod is the only endpoint of some Services.
type testNode struct {
	index                          int
	name                           string
	clientIPs, backendIPs, hostIPs []netip.Addr // of the pods
	statusAddrs                    []netip.Addr // of the Node, the internal ones first
	interfaceAddrs                 []probe.InterfaceAddr
	extraAddrs                     []netip.Addr // from Config.ExtraNodeAddresses
}

// The pods of a site.
const (
	clientPod  = "client"
	backendPod = "backend"
	hostPod    = "host"
)

// The Services of a site.
const (
	clusterService  = "cluster"  // both policies Cluster
	localService    = "local"    // externalTrafficPolicy Local
	internalService = "internal" // internalTrafficPolicy Local
	externalService = "external" // with externalIPs
	selfService     = "self"     // of the client pod
	hostService     = "hosted"   // of the pod in the host network
)

// The objects that all sites share.
const (
	spreadService        = "spread"
	affinityService      = "affinity"
	emptyService         = "empty"
	headlessService      = "headless"
	aliasService         = "alias"
	balancerService      = "balancer"
	localBalancerService = "balancer-local"
	dsrService           = "balancer-direct"
	// hostPortService reserves a node port for UDP. The host pods listen on the same number for TCP: no other Service
	// can get it, and firewalls have that range open.
	hostPortService = "host-port"
	ingressName     = "ingress"
)

// objectName returns the name of one of the site's pods or Services.
func (s *testNode) objectName(kind string) string { return fmt.Sprintf("%s-%d", kind, s.index) }

func (l *layout) nodeNames() (names []string) {
	for _, s := range l.nodes {
		names = append(names, s.name)
	}
	return names
}

// selfAndNext returns the sites whose endpoints a site probes: itself and the next one.
func (l *layout) selfAndNext(s *testNode) []*testNode {
	return slices.Compact([]*testNode{s, l.nodes[(s.index+1)%len(l.nodes)]})
}

// sharedEndpoints returns the two endpoints of the shared Services, by the names of the pods.
func (l *layout) sharedEndpoints() map[string][]netip.Addr {
	a, b := l.nodes[0], l.nodes[1%len(l.nodes)]
	if a == b {
		return map[string][]netip.Addr{a.objectName(backendPod): a.backendIPs, a.objectName(clientPod): a.clientIPs}
	}
	return map[string][]netip.Addr{a.objectName(backendPod): a.backendIPs, b.objectName(backendPod): b.backendIPs}
}

// ipFamilies returns the IP families that the cluster gives to a Service.
func (l *layout) ipFamilies() (families []family) {
	for _, a := range parseAddrs(l.services[spreadService].Spec.ClusterIPs) {
		families = append(families, familyOf(a))
	}
	return families
}

// podAddressFingerprint returns a text that changes when a pod gets another address.
func (l *layout) podAddressFingerprint() (text string) {
	for _, s := range l.nodes {
		text += fmt.Sprint(s.clientIPs, s.backendIPs, s.hostIPs)
	}
	return text
}

// nodePortAddrs returns the addresses of a node at which it must serve NodePorts, the primary one first.
func (l *layout) nodePortAddrs(s *testNode, f family) []netip.Addr {
	addrs := slices.Clone(s.statusAddrs)
	if len(f.parsePrefixes(l.proxy.NodePortAddresses)) > 0 {
		for _, link := range s.interfaceAddrs {
			if !slices.Contains(addrs, link.Address) {
				addrs = append(addrs, link.Address)
			}
		}
	}
	return slices.DeleteFunc(addrs, func(a netip.Addr) bool { return familyOf(a) != f || !l.proxy.servesNodePorts(a) })
}

// classifySource says whose address a backend saw.
func (l *layout) classifySource(o probe.Observation) Source {
	switch {
	case o.Source == o.Local:
		return SourceClient
	case slices.ContainsFunc(l.nodes, func(s *testNode) bool { return slices.Contains(s.statusAddrs, o.Source) }):
		return SourceNode
	case slices.ContainsFunc(l.nodes, func(s *testNode) bool {
		return slices.ContainsFunc(s.interfaceAddrs, func(link probe.InterfaceAddr) bool { return link.Address == o.Source })
	}):
		return SourceNodeInterface
	}
	return SourceOther
}

// family is an IP family.
type family string

const (
	ipv4 family = "IPv4"
	ipv6 family = "IPv6"
)

func familyOf(a netip.Addr) family {
	if a.Is4() {
		return ipv4
	}
	return ipv6
}

// firstAddr returns the first address of the family, or the zero address.
func (f family) firstAddr(addrs []netip.Addr) netip.Addr {
	for _, a := range addrs {
		if familyOf(a) == f {
			return a
		}
	}
	return netip.Addr{}
}

// parsePrefixes returns those texts that are address ranges of the family.
func (f family) parsePrefixes(texts []string) (prefixes []netip.Prefix) {
	for _, text := range texts {
		if p, err := netip.ParsePrefix(text); err == nil && familyOf(p.Addr()) == f {
			prefixes = append(prefixes, p)
		}
	}
	return prefixes
}

// parseAddrs returns those texts that are addresses.
func parseAddrs(texts []string) (addrs []netip.Addr) {
	for _, text := range texts {
		if a, err := netip.ParseAddr(text); err == nil {
			addrs = append(addrs, a)
		}
	}
	return addrs
}
