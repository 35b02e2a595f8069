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
	sites              []*site
	services           map[string]*corev1.Service
	missing            map[string]string // why a pod or a Service is not there, or has a simpler type, by its name
	balancersAsked     bool              // a load balancer without an address is a failure
	ingressClass       string
	ingressAddresses   []string
	fresh              bool // no probe has run since the survey
}

// site is a node with its three pods. Each pod is the only endpoint of some Services.
type site struct {
	index                 int
	name                  string
	client, backend, host []netip.Addr // of the pods
	status                []netip.Addr // of the Node, the internal ones first
	links                 []probe.InterfaceAddr
	extra                 []netip.Addr // from Config.ExtraNodeAddresses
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
	directService        = "balancer-direct"
	// hostPortService reserves a node port for UDP. The host pods listen on the same number for TCP: no other Service
	// can get it, and firewalls have that range open.
	hostPortService = "host-port"
	ingressName     = "ingress"
)

// object returns the name of one of the site's pods or Services.
func (s *site) object(kind string) string { return fmt.Sprintf("%s-%d", kind, s.index) }

func (l *layout) nodes() (names []string) {
	for _, s := range l.sites {
		names = append(names, s.name)
	}
	return names
}

// near returns the sites whose endpoints a site probes: itself and the next one.
func (l *layout) near(s *site) []*site {
	return slices.Compact([]*site{s, l.sites[(s.index+1)%len(l.sites)]})
}

// shared returns the two endpoints of the shared Services, by the names of the pods.
func (l *layout) shared() map[string][]netip.Addr {
	a, b := l.sites[0], l.sites[1%len(l.sites)]
	if a == b {
		return map[string][]netip.Addr{a.object(backendPod): a.backend, a.object(clientPod): a.client}
	}
	return map[string][]netip.Addr{a.object(backendPod): a.backend, b.object(backendPod): b.backend}
}

// families returns the IP families that the cluster gives to a Service.
func (l *layout) families() (all []family) {
	for _, a := range addresses(l.services[spreadService].Spec.ClusterIPs) {
		all = append(all, familyOf(a))
	}
	return all
}

// podAddresses returns a text that changes when a pod gets another address.
func (l *layout) podAddresses() (text string) {
	for _, s := range l.sites {
		text += fmt.Sprint(s.client, s.backend, s.host)
	}
	return text
}

// entrances returns the addresses of a node at which it must serve NodePorts, the primary one first.
func (l *layout) entrances(s *site, f family) []netip.Addr {
	all := slices.Clone(s.status)
	if len(f.ranges(l.proxy.NodePortAddresses)) > 0 {
		for _, link := range s.links {
			if !slices.Contains(all, link.Address) {
				all = append(all, link.Address)
			}
		}
	}
	return slices.DeleteFunc(all, func(a netip.Addr) bool { return familyOf(a) != f || !l.proxy.servesNodePorts(a) })
}

// classify says whose address a backend saw.
func (l *layout) classify(o probe.Observation) Source {
	switch {
	case o.Source == o.Local:
		return SourceClient
	case slices.ContainsFunc(l.sites, func(s *site) bool { return slices.Contains(s.status, o.Source) }):
		return SourceNode
	case slices.ContainsFunc(l.sites, func(s *site) bool {
		return slices.ContainsFunc(s.links, func(link probe.InterfaceAddr) bool { return link.Address == o.Source })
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

// first returns the first address of the family, or the zero address.
func (f family) first(all []netip.Addr) netip.Addr {
	for _, a := range all {
		if familyOf(a) == f {
			return a
		}
	}
	return netip.Addr{}
}

// ranges returns those texts that are address ranges of the family.
func (f family) ranges(texts []string) (all []netip.Prefix) {
	for _, text := range texts {
		if p, err := netip.ParsePrefix(text); err == nil && familyOf(p.Addr()) == f {
			all = append(all, p)
		}
	}
	return all
}

// addresses returns those texts that are addresses.
func addresses(texts []string) (all []netip.Addr) {
	for _, text := range texts {
		if a, err := netip.ParseAddr(text); err == nil {
			all = append(all, a)
		}
	}
	return all
}
