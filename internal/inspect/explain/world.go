package explain

import (
	"fmt"
	"net/netip"
	"time"

	"minato/internal/dns"
	"minato/internal/model"
	"minato/internal/model/netpol"
)

// World is the input of an explanation. Snapshot is required, and so is Names if the question contains a name.
type World struct {
	Snapshot *model.Snapshot
	Pods     Pods // may be nil; then only pods that are backends are known
	// A nil source stands for Unseen.
	Nodes     Nodes
	Outside   Outside
	Workloads Workloads

	// Now is the time at which certificates must be valid; zero: it is not known.
	Now time.Time

	// Foreign says that explain looks at the cluster from outside, through its API alone.
	Foreign bool
	// Planned says that the objects come from manifests: pods stand for templates, and all addresses are made up.
	Planned bool
	// Only has the namespaces whose Services are known; nil: all.
	Only []string
	// NodesUnread says that the account may not read the nodes, whose labels decide which ones advertise an address.
	NodesUnread bool
	// AgentsAnnounce says that Nodes knows whether a load balancer address fits a link of its node.
	AgentsAnnounce bool
	// Unread says why an object may exist although it was not read; for manifests, it knows only Namespaces. It may be
	// nil.
	Unread func(model.ObjectRef) (why string)
	// Assumed says what the reader has taken for granted about Gateways and routes.
	Assumed map[model.ObjectRef]model.Assumption

	Names      Names
	Zone       dns.Zone          // the cluster's DNS zone; its Domain defaults to cluster.local
	DNS        model.ServiceName // Service of the cluster's DNS
	LocalDNS   bool              // every node answers at the addresses of DNS itself
	NodeSearch []string          // search path of the nodes' resolv.conf, which pods append to the cluster's
	Corefile   Corefile
	// Resolve asks the cluster's DNS, as a pod does, for a name that upstream servers know. If it returns neither an
	// address nor an error, the name does not exist. If Resolve is nil, no such name exists.
	Resolve func(name string) ([]netip.Addr, error)

	ServiceCIDRs []netip.Prefix
	PodCIDRs     []netip.Prefix // of all nodes, including deleted ones
	// FormerNetworks are those that the nodes have left; see ipam.Outside.
	FormerNetworks []netip.Prefix
	// LAN has the addresses of the machine that Outside describes, one of each family. If it is empty, "lan" stands for
	// any machine.
	LAN []netip.Addr
	// NodesOutside maps the external addresses of nodes to their own.
	NodesOutside map[netip.Addr]netip.Addr
	// Proxy has the settings of the nodes' proxy; nil: those of `minato up`.
	Proxy *model.ProxySettings
	// IPTables says that the proxy is kube-proxy in its iptables mode.
	IPTables bool

	// Front is the Service of the Ingress proxies, which also answer at ports 80 and 443 of nodes. If it is empty, another
	// controller serves the Ingresses.
	Front model.ServiceName
	// FrontInPods says that the proxies behind Front are ordinary pods, which do not answer at the ports of nodes.
	FrontInPods bool
	// Classes are the IngressClasses of other controllers by name; nil if they are not known.
	Classes map[string]model.IngressClass

	// Enforced says that the cluster is taken to enforce NetworkPolicies.
	Enforced bool
	// Engine is that of `minato up`; nil: another one, whose details are not known.
	Engine *netpol.Engine
	// Denials returns what the Engine has denied lately. It may be nil.
	Denials func() (all []netpol.Denial, missed []string)
	Vendors model.Vendors
	// Instance says that the cluster is one of `minato up`, where no other controller enforces policies.
	Instance bool
	// FlannelVXLAN has the nodes that are known to reach the pods of other nodes through this tunnel.
	FlannelVXLAN map[string]bool
	// CalicoTunnels has the addresses of each node's tunnels, the likeliest first. Within a subnet, they may be unused.
	CalicoTunnels map[string][]netip.Addr
}

// SetEngine describes `minato up`. The engine is nil for a release that enforces nothing, and without policies.
func (w *World) SetEngine(e *netpol.Engine) {
	w.Instance, w.Engine, w.Enforced = true, e, e != nil && e.Mode == netpol.Enforce
}

// MasqueradesAll reports whether the proxy of the nodes also masquerades the connections of pods to ClusterIPs.
func (w *World) MasqueradesAll() bool {
	return w.Proxy != nil && w.Proxy.MasqueradeAll != nil && *w.Proxy.MasqueradeAll
}

// Names resolves a fully qualified name, without its final dot, as the cluster's DNS does. A dns.View is one.
type Names interface {
	Resolve(name string) dns.Resolution
}

// Corefile has the directives of the cluster's DNS. The zero value stands for the usual ones.
type Corefile struct {
	// Resolve applies them to a client's query. cluster answers for the names of Services and pods.
	Resolve func(cluster func(string) dns.Resolution, name string, client netip.Addr) dns.Resolution
	Unread  []string // parts that minato cannot evaluate
}

// Pods asks the API about pods. After a failed request it finds nothing; the creator of the World reports the error.
type Pods interface {
	Pod(namespace, name string) (model.Pod, bool)
	At(netip.Addr) (model.Pod, bool)   // the pod with this address that is not in its node's network
	In(namespace string) []model.Pod   // all pods of a namespace
	Match(selector string) []model.Pod // pods of all namespaces
	// Selected returns the pods of a namespace that a Service's selector matches. known is false if they cannot be read.
	Selected(namespace, selector string) (pods []model.Pod, known bool)
	On(node string) []model.Pod // all pods on a node
	// Slices maps the EndpointSlices of a namespace to the Services that their labels name.
	Slices(namespace string) map[string]string
	NetworkPolicies(namespace string) []model.NetworkPolicy // "" stands for all
	Webhooks(model.ServiceName) []model.Webhook
	// NamespaceLabels returns the labels of a namespace. known is false if they cannot be read.
	NamespaceLabels(namespace string) (labels map[string]string, known bool)
}

// Kubectl returns advice on how to look at the cluster. It is empty for manifests, which have none.
func (w *World) Kubectl(format string, v ...any) string {
	if w.Planned {
		return ""
	}
	return fmt.Sprintf(format, v...)
}
