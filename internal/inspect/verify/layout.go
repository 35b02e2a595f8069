package verify

import (
	"fmt"
	"net/netip"
	"slices"

	corev1 "k8s.io/api/core/v1"

	"minato/internal/inspect/verify/probe"
)

// layout describes the nodes, pods and Services of one run. The probes are planned from it.
type layout struct {
	namespace          string
	nameserver, domain string
	proxy              proxySettings
	nodes              []*testNode
	services           map[string]*corev1.Service
	skipReasons        map[string]string // by pod or Service name, why it could not be created as planned
	balancersRequired  bool              // if true, a LoadBalancer Service without an address fails its probes
	ingressClass       string
	ingressAddresses   []string
	podsJustChecked    bool // the pods were found ready at startup, so the first Probe need not wait for them
}

// testNode is a node under test and its three probe pods. Each pod is the only endpoint of some Services.
type testNode struct {
	index                          int
	name                           string
	clientIPs, backendIPs, hostIPs []netip.Addr // pod IPs
	statusAddrs                    []netip.Addr // from the Node's status, internal addresses first
	interfaceAddrs                 []probe.InterfaceAddr
	extraAddrs                     []netip.Addr // from Config.ExtraNodeAddresses
}

// The pods on each node.
const (
	clientPod  = "client"
	backendPod = "backend"
	hostPod    = "host"
)

// The Services created for each node.
const (
	clusterPolicyService = "cluster"  // both traffic policies are Cluster
	externalLocalService = "local"    // externalTrafficPolicy Local
	internalLocalService = "internal" // internalTrafficPolicy Local
	externalIPService    = "external"
	hairpinService       = "self" // selects the client pod
	hostNetworkService   = "hosted"
)

// The objects that all nodes share.
const (
	twoEndpointService   = "spread"
	affinityService      = "affinity"
	noEndpointsService   = "empty"
	headlessService      = "headless"
	externalNameService  = "alias"
	balancerService      = "balancer"
	localBalancerService = "balancer-local"
	dsrService           = "balancer-direct"
	// hostPortService reserves a port for the hostNetwork pods: it takes a UDP node port, and they listen on the TCP port
	// of that number. No other Service can get the number, and firewalls leave the node port range open.
	hostPortService = "host-port"
	ingressName     = "ingress"
)

// objectName returns the name of one of the node's pods or Services.
func (n *testNode) objectName(kind string) string { return fmt.Sprintf("%s-%d", kind, n.index) }

func (l *layout) nodeNames() (names []string) {
	for _, node := range l.nodes {
		names = append(names, node.name)
	}
	return names
}

// nodeAndNeighbor returns node and the node after it in l.nodes, wrapping around at the end. A client on node probes
// the endpoints on these two nodes. In a single-node run, the result has only node.
func (l *layout) nodeAndNeighbor(node *testNode) []*testNode {
	return slices.Compact([]*testNode{node, l.nodes[(node.index+1)%len(l.nodes)]})
}

// sharedEndpoints returns, by pod name, the IPs of the two pods that back the Services with two endpoints.
func (l *layout) sharedEndpoints() map[string][]netip.Addr {
	a := l.nodes[0]
	b := l.nodes[1%len(l.nodes)]
	if a == b {
		return map[string][]netip.Addr{a.objectName(backendPod): a.backendIPs, a.objectName(clientPod): a.clientIPs}
	}
	return map[string][]netip.Addr{a.objectName(backendPod): a.backendIPs, b.objectName(backendPod): b.backendIPs}
}

// ipFamilies returns the IP families that the cluster assigns to a Service.
func (l *layout) ipFamilies() (families []family) {
	for _, a := range parseAddrs(l.services[twoEndpointService].Spec.ClusterIPs) {
		families = append(families, familyOf(a))
	}
	return families
}

// podAddressFingerprint returns a string that changes whenever a pod's IP changes.
func (l *layout) podAddressFingerprint() (text string) {
	for _, node := range l.nodes {
		text += fmt.Sprint(node.clientIPs, node.backendIPs, node.hostIPs)
	}
	return text
}

// nodePortAddrs returns the addresses on which a node must serve NodePorts, the primary one first.
func (l *layout) nodePortAddrs(node *testNode, f family) []netip.Addr {
	addrs := slices.Clone(node.statusAddrs)
	if len(f.parsePrefixes(l.proxy.NodePortAddresses)) > 0 {
		for _, link := range node.interfaceAddrs {
			if !slices.Contains(addrs, link.Address) {
				addrs = append(addrs, link.Address)
			}
		}
	}
	return slices.DeleteFunc(addrs, func(a netip.Addr) bool { return familyOf(a) != f || !l.proxy.servesNodePorts(a) })
}

// classifySource reports whether the source IP that a backend saw is the client's, a node's, or neither.
func (l *layout) classifySource(o probe.Observation) Source {
	inStatus := func(n *testNode) bool { return slices.Contains(n.statusAddrs, o.Source) }
	onInterface := func(n *testNode) bool {
		return slices.ContainsFunc(n.interfaceAddrs, func(a probe.InterfaceAddr) bool { return a.Address == o.Source })
	}

	switch {
	case o.Source == o.Local:
		return SourceClient
	case slices.ContainsFunc(l.nodes, inStatus):
		return SourceNode
	case slices.ContainsFunc(l.nodes, onInterface):
		return SourceNodeInterface
	}
	return SourceOther
}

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

// parsePrefixes parses the CIDRs of this family in texts, and skips everything else.
func (f family) parsePrefixes(texts []string) (prefixes []netip.Prefix) {
	for _, text := range texts {
		if p, err := netip.ParsePrefix(text); err == nil && familyOf(p.Addr()) == f {
			prefixes = append(prefixes, p)
		}
	}
	return prefixes
}

// parseAddrs parses the IP addresses in texts, and skips everything else.
func parseAddrs(texts []string) (addrs []netip.Addr) {
	for _, text := range texts {
		if a, err := netip.ParseAddr(text); err == nil {
			addrs = append(addrs, a)
		}
	}
	return addrs
}
