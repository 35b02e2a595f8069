package explain

import (
	"fmt"
	"net/netip"
	"time"

	"minato/internal/dns"
	"minato/internal/gather/facts"
	"minato/internal/model"
	"minato/internal/model/netpol"
)

// World holds everything that explain knows about a cluster. Snapshot is required. Names is required if the query
// contains a DNS name.
type World struct {
	Snapshot *model.Snapshot
	Pods     PodSource // may be nil; then only pods that are backends are known
	// A nil Nodes, LANClient or Workloads is treated as NopSource.
	Nodes     NodeSource
	LANClient LANClient
	Workloads WorkloadSource

	// Now is the time at which certificates must be valid. It is zero if unknown.
	Now time.Time

	// APIOnly is true if explain runs outside the cluster and can only use its API.
	APIOnly bool
	// FromManifests is true if the objects come from manifests. Pods then represent pod templates, and all addresses are
	// placeholders.
	FromManifests bool
	// VisibleNamespaces lists the namespaces whose Services are known. nil means all.
	VisibleNamespaces []string
	// NodesUnreadable is true if the account cannot read Nodes. Their labels decide which nodes advertise an address.
	NodesUnreadable bool
	// AgentsAnnounceAddresses is true if minato's agents announce the load balancer IPs. They then report through Nodes if
	// an IP fits no interface of its node.
	AgentsAnnounceAddresses bool
	// UnreadReason says why an object that is not in the snapshot may exist anyway, or returns "". For manifests, it
	// answers only for Namespaces. It may be nil.
	UnreadReason func(model.ObjectRef) (why string)
	// UnreadPodLabels returns the labels that a Service's pods are known to have, if these pods may exist outside the
	// files. Otherwise it returns nothing. It may be nil.
	UnreadPodLabels func(*model.Service) map[string]string
	// Assumptions holds the guesses that were needed to read Gateways and routes, such as a Gateway that is not visible.
	Assumptions map[model.ObjectRef]facts.Assumption

	Names           NameResolver
	Zone            dns.Zone          // the cluster's DNS zone; its Domain defaults to cluster.local
	DNSService      model.ServiceName // Service of the cluster's DNS
	HasNodeLocalDNS bool              // every node answers queries to the DNS Service locally
	NodeSearchPath  []string          // the search domains in the nodes' resolv.conf, which pods inherit
	Corefile        Corefile
	// ResolveUpstream resolves an external name through the cluster's DNS, as a pod would. If it returns neither an
	// address nor an error, the name does not exist. If the field is nil, no external name exists.
	ResolveUpstream func(name string) ([]netip.Addr, error)

	ServiceCIDRs []netip.Prefix
	PodCIDRs     []netip.Prefix // of all nodes, including deleted ones
	// FormerNetworks are subnets that the nodes no longer use; see ipam.ExplainOutsideSubnet.
	FormerNetworks []netip.Prefix
	// LANAddrs holds the addresses of the LANClient machine, one per IP family. If it is empty, "lan" means any machine.
	LANAddrs []netip.Addr
	// NodeAddrByExternalIP maps each node's external IP to its internal address.
	NodeAddrByExternalIP map[netip.Addr]netip.Addr
	// ProxySettings configures the service proxy on the nodes. nil means the settings of `minato up`.
	ProxySettings *model.KubeProxySettings
	// UsesIPTablesMode is true if the service proxy is kube-proxy in iptables mode.
	UsesIPTablesMode bool

	// ProxyService is the Service of the Ingress proxies, which also answer at ports 80 and 443 of nodes. If it is empty,
	// another controller serves the Ingresses.
	ProxyService model.ServiceName
	// ProxiesInPods is true if the proxies behind ProxyService are ordinary pods, which do not listen on the nodes' ports.
	ProxiesInPods bool
	// IngressClasses are the IngressClasses of other controllers by name; nil if they are not known.
	IngressClasses map[string]model.IngressClass

	// PoliciesEnforced is true if the cluster is assumed to enforce NetworkPolicies.
	PoliciesEnforced bool
	// PolicyEngine is the state of the policy engine of `minato up`. nil means another engine, whose details are unknown.
	PolicyEngine *netpol.EngineState
	// RecentPolicyDenials returns the connections that PolicyEngine recently denied. It may be nil.
	RecentPolicyDenials func() (all []netpol.Denial, missed []string)
	ThirdParty          facts.ThirdPartyObjects
	// IsInstance is true if the cluster was started by `minato up`, where no other controller enforces policies.
	IsInstance bool
	// FlannelVXLAN is the set of nodes known to reach pods on other nodes through Flannel's VXLAN tunnel.
	FlannelVXLAN map[string]bool
	// CalicoTunnels holds the addresses of each node's Calico tunnels, the most likely source address first. Traffic
	// within a subnet may bypass the tunnels.
	CalicoTunnels map[string][]netip.Addr
}

// SetPolicyEngine marks the cluster as started by `minato up` and records its policy engine. e is nil if there are no
// policies, or if the running release does not enforce them.
func (w *World) SetPolicyEngine(e *netpol.EngineState) {
	w.IsInstance = true
	w.PolicyEngine = e
	w.PoliciesEnforced = e != nil && e.Mode == netpol.Enforce
}

// MasqueradesAll reports whether the service proxy has masqueradeAll set, so that it also SNATs pods that use
// ClusterIPs.
func (w *World) MasqueradesAll() bool {
	return w.ProxySettings != nil && w.ProxySettings.MasqueradeAll != nil && *w.ProxySettings.MasqueradeAll
}

// NameResolver resolves a fully qualified name, without its final dot, as the cluster's DNS does. dns.View implements
// it.
type NameResolver interface {
	Resolve(name string) dns.Resolution
}

// Corefile represents the configuration of the cluster's DNS. The zero value means the default configuration.
type Corefile struct {
	// Resolve answers a client's query as the Corefile's plugins would. It calls cluster for the names of Services and
	// pods.
	Resolve     func(cluster func(string) dns.Resolution, name string, client netip.Addr) dns.Resolution
	Unsupported []string // parts that minato cannot evaluate
}

// PodSource reads pods and related objects from the API. Its methods return no errors: after a failed request they
// return nothing, and whoever created the World must report the failure.
type PodSource interface {
	Pod(namespace, name string) (model.Pod, bool)
	PodByIP(netip.Addr) (model.Pod, bool) // ignores hostNetwork pods
	PodsInNamespace(namespace string) []model.Pod
	PodsMatching(selector string) []model.Pod // searches all namespaces
	// SelectedPods returns the pods of a namespace that a Service's selector matches. known is false if they cannot be
	// read.
	SelectedPods(namespace, selector string) (pods []model.Pod, known bool)
	PodsOnNode(node string) []model.Pod
	// ServicesBySliceName maps the name of each EndpointSlice in a namespace to its kubernetes.io/service-name label.
	ServicesBySliceName(namespace string) map[string]string
	NetworkPolicies(namespace string) []model.NetworkPolicy // "" means all namespaces
	Webhooks(model.ServiceName) []facts.Webhook
	// NamespaceLabels returns the labels of a namespace. known is false if they cannot be read.
	NamespaceLabels(namespace string) (labels map[string]string, known bool)
}

// KubectlAdvice formats advice that suggests a kubectl command. It returns "" for manifests, where there is no cluster.
func (w *World) KubectlAdvice(format string, v ...any) string {
	if w.FromManifests {
		return ""
	}
	return fmt.Sprintf(format, v...)
}
