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

// World is the input of an explanation. Snapshot is required, and so is Names if the question contains a name.
type World struct {
	Snapshot *model.Snapshot
	Pods     PodSource // may be nil; then only pods that are backends are known
	// A nil source stands for Unseen.
	Nodes     NodeSource
	LANClient LANClient
	Workloads WorkloadSource

	// Now is the time at which certificates must be valid; zero: it is not known.
	Now time.Time

	// APIOnly says that explain looks at the cluster from outside, through its API alone.
	APIOnly bool
	// FromManifests says that the objects come from manifests: pods stand for templates, and all addresses are made up.
	FromManifests bool
	// VisibleNamespaces has the namespaces whose Services are known; nil: all.
	VisibleNamespaces []string
	// NodesUnreadable says that the account may not read the nodes, whose labels decide which ones advertise an address.
	NodesUnreadable bool
	// AgentsAnnounce says that Nodes knows whether a load balancer address fits a link of its node.
	AgentsAnnounce bool
	// UnreadReason says why an object may exist although it was not read; for manifests, it knows only Namespaces. It may
	// be nil.
	UnreadReason func(model.ObjectRef) (why string)
	// Assumptions says what the reader has taken for granted about Gateways and routes.
	Assumptions map[model.ObjectRef]facts.Assumption

	Names          NameResolver
	Zone           dns.Zone          // the cluster's DNS zone; its Domain defaults to cluster.local
	DNSService     model.ServiceName // Service of the cluster's DNS
	LocalDNS       bool              // every node answers at the addresses of DNS itself
	NodeSearchPath []string          // search path of the nodes' resolv.conf, which pods append to the cluster's
	Corefile       Corefile
	// ResolveUpstream asks the cluster's DNS, as a pod does, for a name that upstream servers know. If it returns neither
	// an address nor an error, the name does not exist. If Resolve is nil, no such name exists.
	ResolveUpstream func(name string) ([]netip.Addr, error)

	ServiceCIDRs []netip.Prefix
	PodCIDRs     []netip.Prefix // of all nodes, including deleted ones
	// FormerNetworks are those that the nodes have left; see ipam.ExplainOutsideSubnet.
	FormerNetworks []netip.Prefix
	// LANAddrs has the addresses of the machine that Outside describes, one of each family. If it is empty, "lan" stands
	// for any machine.
	LANAddrs []netip.Addr
	// NodeAddrByExternalIP maps the external addresses of nodes to their own.
	NodeAddrByExternalIP map[netip.Addr]netip.Addr
	// ProxySettings has the settings of the nodes' proxy; nil: those of `minato up`.
	ProxySettings *model.KubeProxySettings
	// IPTables says that the proxy is kube-proxy in its iptables mode.
	IPTables bool

	// ProxyService is the Service of the Ingress proxies, which also answer at ports 80 and 443 of nodes. If it is empty,
	// another controller serves the Ingresses.
	ProxyService model.ServiceName
	// ProxiesInPods says that the proxies behind Front are ordinary pods, which do not answer at the ports of nodes.
	ProxiesInPods bool
	// IngressClasses are the IngressClasses of other controllers by name; nil if they are not known.
	IngressClasses map[string]model.IngressClass

	// PoliciesEnforced says that the cluster is taken to enforce NetworkPolicies.
	PoliciesEnforced bool
	// PolicyEngine is that of `minato up`; nil: another one, whose details are not known.
	PolicyEngine *netpol.EngineState
	// Denials returns what the Engine has denied lately. It may be nil.
	Denials    func() (all []netpol.Denial, missed []string)
	ThirdParty facts.ThirdPartyObjects
	// IsInstance says that the cluster is one of `minato up`, where no other controller enforces policies.
	IsInstance bool
	// FlannelVXLAN has the nodes that are known to reach the pods of other nodes through this tunnel.
	FlannelVXLAN map[string]bool
	// CalicoTunnels has the addresses of each node's tunnels, the likeliest first. Within a subnet, they may be unused.
	CalicoTunnels map[string][]netip.Addr
}

// SetPolicyEngine describes `minato up`. The engine is nil for a release that enforces nothing, and without policies.
func (w *World) SetPolicyEngine(e *netpol.EngineState) {
	w.IsInstance = true
	w.PolicyEngine = e
	w.PoliciesEnforced = e != nil && e.Mode == netpol.Enforce
}

// MasqueradesAll reports whether the proxy of the nodes also masquerades the connections of pods to ClusterIPs.
func (w *World) MasqueradesAll() bool {
	return w.ProxySettings != nil && w.ProxySettings.MasqueradeAll != nil && *w.ProxySettings.MasqueradeAll
}

// NameResolver resolves a fully qualified name, without its final dot, as the cluster's DNS does. A dns.View is one.
type NameResolver interface {
	Resolve(name string) dns.Resolution
}

// Corefile has the directives of the cluster's DNS. The zero value stands for the usual ones.
type Corefile struct {
	// Resolve applies them to a client's query. cluster answers for the names of Services and pods.
	Resolve     func(cluster func(string) dns.Resolution, name string, client netip.Addr) dns.Resolution
	Unsupported []string // parts that minato cannot evaluate
}

// PodSource asks the API about pods. After a failed request it finds nothing; the creator of the World reports the
// error.
type PodSource interface {
	Pod(namespace, name string) (model.Pod, bool)
	PodByIP(netip.Addr) (model.Pod, bool)         // the pod with this address that is not in its node's network
	PodsInNamespace(namespace string) []model.Pod // all pods of a namespace
	PodsMatching(selector string) []model.Pod     // pods of all namespaces
	// SelectedPods returns the pods of a namespace that a Service's selector matches. known is false if they cannot be
	// read.
	SelectedPods(namespace, selector string) (pods []model.Pod, known bool)
	PodsOnNode(node string) []model.Pod // all pods on a node
	// SliceOwners maps the EndpointSlices of a namespace to the Services that their labels name.
	SliceOwners(namespace string) map[string]string
	NetworkPolicies(namespace string) []model.NetworkPolicy // "" stands for all
	Webhooks(model.ServiceName) []facts.Webhook
	// NamespaceLabels returns the labels of a namespace. known is false if they cannot be read.
	NamespaceLabels(namespace string) (labels map[string]string, known bool)
}

// KubectlAdvice returns advice on how to look at the cluster. It is empty for manifests, which have none.
func (w *World) KubectlAdvice(format string, v ...any) string {
	if w.FromManifests {
		return ""
	}
	return fmt.Sprintf(format, v...)
}
