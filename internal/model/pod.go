package model

import (
	"net/netip"
	"regexp"
	"slices"
	"strings"
)

// Pod holds the parts of a pod that matter for connections to and from it. It is read from the API on demand, and is
// not part of a Snapshot.
type Pod struct {
	Namespace, Name string
	Addr            netip.Addr // invalid until the pod gets an IP
	SecondaryAddr   netip.Addr // the IP of the other family; invalid for a single-stack pod
	Node            string
	NodeAddr        netip.Addr
	HostNetwork     bool
	Phase           string // status.phase
	Labels          map[string]string
	Ports           []Port // the container ports; only Name, Protocol and Port are set
	HostPorts       []HostPort
	Containers      []string // container names, including init containers
	Owner           string   // the owning workload, such as "Deployment web"; may be empty
	ServiceAccount  string
	NotReadyReason  string // taken from the pod's status; empty if the pod is ready
	// CrashedContainer names a container whose last run exited with an error. It is empty if there is none.
	CrashedContainer string
	// FailingProbe is the probe that keeps a running container from becoming ready. It is set only for probes that
	// connect to the pod.
	FailingProbe PodProbe
	// HTTPProxy, HTTPSProxy and NoProxy are the containers' environment variables http_proxy, https_proxy and no_proxy, in
	// upper or lower case. NoProxy is "*" if its value is unknown.
	HTTPProxy, HTTPSProxy, NoProxy string
	// StockImage names a well-known image, such as "nginx", if the pod certainly listens on that image's default port. It
	// is empty if the pod's settings might change the port.
	StockImage string
	// Probes lists the probes that connect to a port of the pod. If the pod is ready, a process listens on these ports.
	Probes []PodProbe

	// Settings for the pod's hostname and /etc/hosts.
	Hostname, Subdomain string
	HostAliases         map[string][]netip.Addr // by lower-case hostname

	// Settings for the pod's /etc/resolv.conf.
	DNSPolicy   string
	Nameservers []string // from dnsConfig
	Searches    []string // from dnsConfig
	Ndots       *int     // from dnsConfig; nil if not set
}

// PodProbe is a kubelet probe that connects to a port of a pod.
type PodProbe struct {
	Port uint16
	Kind ProbeKind
	Path string // HTTP and HTTPS probes only
}

// ProbeKind is the protocol of a probe.
type ProbeKind uint8

// The kinds of probes.
const (
	ProbeTCP ProbeKind = iota
	ProbeHTTP
	ProbeHTTPS
	ProbeGRPC
)

// HasProbeOnPort reports whether one of the pod's probes connects to the given port.
func (p *Pod) HasProbeOnPort(port uint16) bool {
	return slices.ContainsFunc(p.Probes, func(probe PodProbe) bool { return probe.Port == port })
}

// IsTerminated reports whether the pod has succeeded or failed. Its IP may then already belong to another pod.
func (p *Pod) IsTerminated() bool { return p.Phase == "Succeeded" || p.Phase == "Failed" }

// Matches reports whether the pod has all labels in selector, which has the format of Service.Selector.
func (p *Pod) Matches(selector string) bool {
	for label := range strings.SplitSeq(selector, ",") {
		key, want, _ := strings.Cut(label, "=")
		if have, ok := p.Labels[key]; !ok || have != want {
			return false
		}
	}
	return true
}

// AddrOfFamily returns the pod's IP of the given family, or the zero Addr if it has none.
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
	Addr     netip.Addr // the node address; invalid means all of the node's addresses
	Port     uint16
	Protocol Protocol
	PodPort  uint16
}

// Socket is a listening TCP socket, or an open UDP socket. The unspecified IPv6 address also accepts IPv4.
type Socket struct {
	Addr     netip.AddrPort
	Protocol Protocol
}

// Accepts reports whether the socket receives connections to dst over protocol p.
func (s Socket) Accepts(dst netip.AddrPort, p Protocol) bool {
	if s.Protocol != p || s.Addr.Port() != dst.Port() {
		return false
	}

	bound := s.Addr.Addr()
	matchesWildcard := bound.IsUnspecified() && (bound.Is6() || dst.Addr().Is4())
	return bound == dst.Addr() || matchesWildcard
}

// Sandbox describes the network of a pod on a `minato up` node.
type Sandbox struct {
	ID    string
	Pod   ObjectName
	UID   string // the pod's UID; if empty, any pod with this name matches
	Addrs []netip.Addr
}

// cronJobOwnerPattern matches the Owner of a pod whose Job was created by a CronJob. The group is the CronJob's name.
var cronJobOwnerPattern = regexp.MustCompile(`^Job (.+)-\d{8,}$`)

// Workload returns the workload that owns the pod, or the pod itself if it is a bare or static pod.
func (p *Pod) Workload() ObjectRef {
	owner := cronJobOwnerPattern.ReplaceAllString(p.Owner, "CronJob $1")
	kind, name, hasOwner := strings.Cut(owner, " ")
	if !hasOwner || kind == "Node" {
		kind = "Pod"
		name = p.Name
	}
	return ObjectRef{Kind: kind, ObjectName: ObjectName{Namespace: p.Namespace, Name: name}}
}
