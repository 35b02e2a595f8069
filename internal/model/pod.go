package model

import (
	"net/netip"
	"regexp"
	"slices"
	"strings"
)

// Pod holds the parts of a pod that matter for connections to and from it. Snapshots contain pods only as backends; a
// Pod is read from the API on demand.
type Pod struct {
	Namespace, Name string
	Addr            netip.Addr // invalid until the pod has one
	SecondaryAddr   netip.Addr // of the other family; invalid if it has none
	Node            string
	NodeAddr        netip.Addr
	HostNetwork     bool
	Phase           string // status.phase
	Labels          map[string]string
	Ports           []Port // declared by its containers; only Name, Protocol and Port are set
	HostPorts       []HostPort
	Containers      []string // names of its containers, including init containers
	Owner           string   // the workload that made it, as "Deployment web"; empty if there is none
	ServiceAccount  string   // its ServiceAccount
	NotReadyReason  string   // why it is not ready, as its status says; empty if it is ready
	// CrashedContainer names a container whose last run has ended with an error; empty if there is none.
	CrashedContainer string
	// FailingProbe is the probe that keeps a running container from being ready; zero unless it connects to the pod.
	FailingProbe PodProbe
	// HTTPProxy, HTTPSProxy and NoProxy are the variables http_proxy, https_proxy and no_proxy of its containers, in
	// either case. NoProxy is "*" if its value is not known.
	HTTPProxy, HTTPSProxy, NoProxy string
	// StockImage is the official image that it runs, such as "nginx", if nothing in the pod can change its port.
	StockImage string
	// Probes are those that connect to a port of the pod. In a ready pod, a program listens there.
	Probes []PodProbe

	// The settings for its name and its hosts file.
	Hostname, Subdomain string
	HostAliases         map[string][]netip.Addr // by name, in lower case

	// The settings for its resolv.conf.
	DNSPolicy   string
	Nameservers []string // of dnsConfig
	Searches    []string // of dnsConfig
	Ndots       *int     // of dnsConfig; nil if not set
}

// PodProbe is a probe of the kubelet.
type PodProbe struct {
	Port uint16
	Kind ProbeKind
	Path string // only with HTTP and HTTPS
}

// ProbeKind is what a probe speaks.
type ProbeKind uint8

// The kinds of probes.
const (
	ProbeTCP ProbeKind = iota
	ProbeHTTP
	ProbeHTTPS
	ProbeGRPC
)

// HasProbeOnPort reports whether a probe connects to a port.
func (p *Pod) HasProbeOnPort(port uint16) bool {
	return slices.ContainsFunc(p.Probes, func(probe PodProbe) bool { return probe.Port == port })
}

// IsTerminated reports whether the containers of the pod have ended for good. Another pod may have its address.
func (p *Pod) IsTerminated() bool { return p.Phase == "Succeeded" || p.Phase == "Failed" }

// Matches reports whether the pod has all labels of Service.Selector.
func (p *Pod) Matches(selector string) bool {
	for label := range strings.SplitSeq(selector, ",") {
		key, want, _ := strings.Cut(label, "=")
		if have, ok := p.Labels[key]; !ok || have != want {
			return false
		}
	}
	return true
}

// AddrOfFamily returns the pod's address of a family, invalid if it has none.
func (p *Pod) AddrOfFamily(ipv6 bool) netip.Addr {
	for _, a := range []netip.Addr{p.Addr, p.SecondaryAddr} {
		if a.IsValid() && a.Is6() == ipv6 {
			return a
		}
	}
	return netip.Addr{}
}

// HostPort is a port of the node that is forwarded to a port of a pod on that node.
type HostPort struct {
	Addr     netip.Addr // of the node; invalid: all of its addresses
	Port     uint16
	Protocol Protocol
	PodPort  uint16
}

// Socket is a listening TCP socket, or an open UDP socket. The unspecified IPv6 address also accepts IPv4.
type Socket struct {
	Addr     netip.AddrPort
	Protocol Protocol
}

// Accepts reports whether the socket receives connections to an address.
func (s Socket) Accepts(to netip.AddrPort, p Protocol) bool {
	bound := s.Addr.Addr()
	return s.Protocol == p && s.Addr.Port() == to.Port() &&
		(bound == to.Addr() || (bound.IsUnspecified() && (bound.Is6() || to.Addr().Is4())))
}

// Sandbox is the network of a pod on a node of `minato up`.
type Sandbox struct {
	ID    string
	Pod   ObjectName
	UID   string // of the pod; empty: the one that has the name now
	Addrs []netip.Addr
}

// cronJobOwnerPattern matches the owner of a pod that a CronJob has started.
var cronJobOwnerPattern = regexp.MustCompile(`^Job (.+)-\d{8,}$`)

// Workload returns the owner of a pod, or the pod itself if it stands alone.
func (p *Pod) Workload() ObjectRef {
	kind, name, owned := strings.Cut(cronJobOwnerPattern.ReplaceAllString(p.Owner, "CronJob $1"), " ")
	if !owned || kind == "Node" {
		kind = "Pod"
		name = p.Name
	}
	return ObjectRef{Kind: kind, ObjectName: ObjectName{Namespace: p.Namespace, Name: name}}
}
