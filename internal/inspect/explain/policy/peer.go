package policy

import (
	"cmp"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"sync"

	"minato/internal/inspect/explain"
	"minato/internal/inspect/explain/cause"
	"minato/internal/model"
	"minato/internal/model/netpol"
)

// flowPeer is the client or the server of a flow, with the attributes that NetworkPolicies can match.
type flowPeer struct {
	netpol.Endpoint
	name string
	node string     // empty outside the cluster
	pod  *model.Pod // nil if the peer is not a pod, or the pod is unknown
	// withoutHostNetwork is set only for a hostNetwork pod, which policies normally treat as its node. It describes the
	// same pod as an ordinary one.
	withoutHostNetwork *flowPeer

	isBuiltinServer     bool // the DNS server or the proxy of `minato up`
	isAPIServer         bool
	isAnyClient         bool // stands for any address, or any pod that matches Pod
	isAnyPodInNamespace bool // represents all pods of its namespace
}

func (p flowPeer) isNode() bool { return p.Pod == nil && p.node != "" }

// Evaluator looks up the peers and policies for one query. It requests each list from the API at most once.
type Evaluator struct {
	cluster           *cause.Cluster
	policiesIn        func(namespace string) []model.NetworkPolicy
	podsIn            func(namespace string) []model.Pod
	podsOnNode        func(node string) []model.Pod
	podsByName        func(namespace string) map[string]*model.Pod
	namespaceLabels   func(namespace string) netpol.Labels
	policyIndexIn     func(namespace string) policyIndex
	preferredServices []*model.Service // Services whose pods podPeerByName searches first
	// workloadsIn returns the pods that policies can select, with only one pod for replicas that have the same labels.
	workloadsIn      func(namespace string) []model.Pod
	proxyListeners   func() netpol.ProxyListeners
	masqueradedPorts map[podPort]*model.Service // built on the first call of findMasqueradingService
}

// NewEvaluator returns an Evaluator for a cluster, whose Pods must be set.
func NewEvaluator(cluster *cause.Cluster) *Evaluator {
	e := &Evaluator{cluster: cluster}
	e.podsIn = memoize(cluster.Pods.PodsInNamespace)
	e.podsOnNode = memoize(cluster.Pods.PodsOnNode)
	e.policiesIn = memoize(e.loadPolicies)
	e.policyIndexIn = memoize(func(namespace string) policyIndex { return newPolicyIndex(e.policiesIn(namespace)) })
	e.workloadsIn = memoize(e.loadWorkloads)
	e.podsByName = memoize(e.indexPodsByName)
	e.namespaceLabels = memoize(e.loadNamespaceLabels)
	e.proxyListeners = sync.OnceValue(func() netpol.ProxyListeners {
		return netpol.NewProxyListeners(cmp.Or(cluster.PolicyEngine, new(netpol.EngineState)).ProxyPods,
			func(namespace string) map[string]string { return e.namespaceLabels(namespace).Known })
	})
	return e
}

// loadPolicies returns the policies that apply in a namespace, in the form in which the cluster's engine enforces them.
func (e *Evaluator) loadPolicies(namespace string) []model.NetworkPolicy {
	if namespace == "" {
		return nil
	}

	byName := func(a, b model.NetworkPolicy) int { return cmp.Compare(a.Name, b.Name) }
	policies := slices.SortedFunc(slices.Values(e.cluster.Pods.NetworkPolicies(namespace)), byName)
	engine := e.cluster.PolicyEngine
	for i, p := range policies {
		policies[i] = e.proxyListeners().AddListenerRules(p)
		if engine != nil && slices.Contains(engine.FailClosedPolicies, p.Namespace+"/"+p.Name) {
			policies[i] = netpol.FailClosed(p)
		}
	}
	return e.withThirdPartyPolicies(policies, namespace)
}

// loadWorkloads returns one pod for each workload and label set in a namespace. It skips hostNetwork and terminated
// pods.
func (e *Evaluator) loadWorkloads(namespace string) []model.Pod {
	var pods []model.Pod
	seen := map[string]bool{}
	for _, pod := range e.podsIn(namespace) {
		key := fmt.Sprint(pod.Workload(), pod.Labels)
		if !seen[key] && !pod.HostNetwork && !pod.IsTerminated() {
			seen[key] = true
			pods = append(pods, pod)
		}
	}
	return pods
}

func (e *Evaluator) indexPodsByName(namespace string) map[string]*model.Pod {
	pods := e.podsIn(namespace)
	byName := map[string]*model.Pod{}
	for i := range pods {
		byName[pods[i].Name] = &pods[i]
	}
	return byName
}

// loadNamespaceLabels returns the labels of a namespace, including the name label that Kubernetes adds.
func (e *Evaluator) loadNamespaceLabels(namespace string) netpol.Labels {
	declared, known := e.cluster.Pods.NamespaceLabels(namespace)
	labels := netpol.Labels{Known: map[string]string{netpol.NamespaceNameLabel: namespace}, Complete: known}
	maps.Copy(labels.Known, declared)

	if e.cluster.FromManifests && len(labels.Known) == 1 { // manifests rarely include their Namespace objects
		ref := model.ObjectRef{Kind: "Namespace", ObjectName: model.ObjectName{Name: namespace}}
		labels.Complete = known && e.cluster.UnreadReason != nil && e.cluster.UnreadReason(ref) == ""
	}
	return labels
}

// memoize returns a function that calls load at most once for each key. It is not safe for concurrent use.
func memoize[T []model.NetworkPolicy | []model.Pod | map[string]*model.Pod | netpol.Labels | policyIndex](
	load func(string) T) func(string) T {
	results := map[string]T{}
	return func(key string) T {
		v, ok := results[key]
		if !ok {
			v = load(key)
			results[key] = v
		}
		return v
	}
}

func hostPrefix(a netip.Addr) netip.Prefix { return netip.PrefixFrom(a, a.BitLen()) }

func allAddresses(ipv6 bool) netip.Prefix {
	if ipv6 {
		return netip.PrefixFrom(netip.IPv6Unspecified(), 0)
	}
	return netip.PrefixFrom(netip.IPv4Unspecified(), 0)
}

// addrPrefixOrAny returns the address of a pod or node as a prefix. It returns all addresses of the family if the
// address is unknown or, as with manifests, made up.
func (e *Evaluator) addrPrefixOrAny(a netip.Addr, ipv6 bool) netip.Prefix {
	if e.cluster.FromManifests || !a.IsValid() {
		return allAddresses(ipv6)
	}
	return hostPrefix(a)
}

// assumedPodRange returns the address range to assume for a pod whose IP is unknown. For manifests it is the private
// ranges, which most CNI plugins use.
func (e *Evaluator) assumedPodRange() netpol.AddrClass {
	if e.cluster.FromManifests {
		return netpol.Private
	}
	return netpol.Anywhere
}

// unknownPodPeer returns the peer for a pod whose labels and ports are unknown.
func (e *Evaluator) unknownPodPeer(name, namespace, node string) flowPeer {
	pod := &netpol.Pod{Namespace: namespace, NamespaceLabels: e.namespaceLabels(namespace)}
	return flowPeer{Endpoint: netpol.Endpoint{Pod: pod, AssumedRange: e.assumedPodRange()}, name: name, node: node}
}

// podPeer returns the peer for a pod. A hostNetwork pod counts as its node.
func (e *Evaluator) podPeer(pod *model.Pod) flowPeer {
	p := e.unknownPodPeer("pod "+pod.Namespace+"/"+pod.Name, pod.Namespace, pod.Node)
	p.pod = pod
	p.Pod.Labels = netpol.Labels{Known: pod.Labels, Complete: true, ServiceAccount: pod.ServiceAccount}
	p.Pod.Ports = pod.Ports

	if pod.HostNetwork {
		return flowPeer{name: p.name + " (hostNetwork)", node: pod.Node, withoutHostNetwork: &p}
	}
	return p
}

// preferPodsOf makes podPeerByName search the pods of these Services first, which avoids listing whole namespaces.
// Entries may be nil.
func (e *Evaluator) preferPodsOf(services ...*model.Service) { e.preferredServices = services }

// podPeerByName returns the peer for the pod NAMESPACE/NAME. If the pod cannot be read, only its namespace is known.
func (e *Evaluator) podPeerByName(name, node string) flowPeer {
	for _, s := range e.preferredServices {
		if pod := e.cluster.SelectedPod(s, name); pod != nil {
			return e.podPeer(pod)
		}
	}

	namespace, podName, _ := strings.Cut(name, "/")
	if pod := e.podsByName(namespace)[podName]; pod != nil {
		return e.podPeer(pod)
	}
	return e.unknownPodPeer("pod "+name, namespace, node)
}

func (e *Evaluator) nodePeerAt(name string, a netip.Addr) flowPeer {
	return flowPeer{Endpoint: netpol.Endpoint{AddrRange: e.addrPrefixOrAny(a, a.Is6())}, name: "node " + name, node: name}
}

func (e *Evaluator) nodePeer(name string, ipv6 bool) flowPeer {
	return e.withAddress(flowPeer{name: "node " + name, node: name}, ipv6)
}

// podRange returns a node's range of pod addresses in a family.
func (e *Evaluator) podRange(node string, ipv6 bool) (netip.Prefix, bool) {
	if n := e.cluster.Snapshot.NodeByName(node); n != nil && !e.cluster.FromManifests {
		for _, cidr := range n.PodCIDRs {
			if cidr.Addr().Is6() == ipv6 {
				return cidr, true
			}
		}
	}
	return netip.Prefix{}, false
}

// tunnelPeer returns a node as a peer with the address of its overlay tunnel. network names the CNI plugin that assigns
// this address.
func (e *Evaluator) tunnelPeer(node string, ipv6 bool) (_ flowPeer, network string, ok bool) {
	for _, a := range e.cluster.CalicoTunnels[node] {
		if a.Is6() == ipv6 && !e.cluster.FlannelVXLAN[node] { // Canal has Calico's annotations, but uses flannel
			return e.nodePeerAt(node, a), "Calico", true
		}
	}
	cidr, ok := e.podRange(node, ipv6)
	return e.nodePeerAt(node, cidr.Addr()), "flannel", ok
}

// clientPeer returns the peer for the client of a query. Call withAddress on it to choose the IP family.
func (e *Evaluator) clientPeer(origin explain.Origin) (p flowPeer) {
	switch {
	case origin.Pod != nil:
		return e.podPeer(origin.Pod)
	case origin.IsAPIServer:
		return flowPeer{name: origin.ClientName(), node: origin.Name, isAPIServer: true}
	case e.isBuiltinProxy(origin):
		return e.builtinProxy(origin.Node)
	case origin.Kind == explain.FromNode:
		return flowPeer{name: "node " + origin.Node, node: origin.Node}
	case origin.Kind == explain.FromLAN && origin.Addr.IsValid():
		p.name = origin.Addr.String()
	case origin.Kind == explain.FromLAN:
		p.name = "the LAN"
	case origin.Name != "":
		p = e.unknownPodPeer("pod "+origin.Name, origin.Namespace, origin.Node)
	default:
		p = e.unknownPodPeer("any pod in namespace "+origin.Namespace, origin.Namespace, origin.Node)
		p.isAnyPodInNamespace = origin.IsAnyPod
	}

	p.AddrRange = hostPrefix(origin.Addr)
	return p
}

// withAddress returns p with its IPv4 or IPv6 address. If the exact address is unknown, it uses the narrowest known
// range.
func (e *Evaluator) withAddress(p flowPeer, ipv6 bool) flowPeer {
	n := e.cluster.Snapshot.NodeByName(p.node)
	cidr, hasRange := e.podRange(p.node, ipv6)
	switch {
	case p.isBuiltinServer && hasRange:
		p.AddrRange = hostPrefix(netpol.ProxySourceAddr(cidr))
	case p.pod != nil:
		p.AddrRange = e.addrPrefixOrAny(p.pod.AddrOfFamily(ipv6), ipv6)
	case p.isNode() && n != nil:
		p.AddrRange = e.addrPrefixOrAny(n.Addr(ipv6), ipv6)
	case p.AddrRange.IsValid() && p.AddrRange.Addr().Is6() == ipv6: // keep the address that p already has
	case p.Pod != nil && hasRange:
		p.AddrRange = cidr
	default:
		p.AddrRange = allAddresses(ipv6)
	}

	if p.withoutHostNetwork != nil {
		p.withoutHostNetwork.AddrRange = p.AddrRange
	}
	return p
}

// backendPeer returns the peer for the pod, node or external machine that has the address of a backend.
func (e *Evaluator) backendPeer(b explain.Backend) flowPeer {
	addr := b.Addr.Addr()
	if e.isBuiltinDNS(addr) {
		return e.builtinDNS(addr)
	}

	p := flowPeer{name: addr.String()}
	n := e.cluster.Snapshot.NodeByAddr(addr)
	if b.Pod != "" {
		p = e.podPeerByName(b.Pod, b.Node)
	} else if n != nil {
		p = e.nodePeerAt(n.Name, addr)
	} else if pod := e.findPodByAddr(addr, b.Node); pod != nil {
		p = e.podPeer(pod)
	} else {
		p.AddrRange = hostPrefix(addr)
		return p
	}

	p.AddrRange = e.addrPrefixOrAny(addr, addr.Is6())
	if p.withoutHostNetwork != nil {
		p.withoutHostNetwork.AddrRange = p.AddrRange
	}
	return p
}

// findPodByAddr finds the pod of an endpoint that has no targetRef. It returns nil if there is none.
func (e *Evaluator) findPodByAddr(a netip.Addr, node string) *model.Pod {
	if n := e.cluster.NodeByPodIP(a); n != nil {
		node = n.Name
	}
	if node == "" {
		return nil
	}

	pods := e.podsOnNode(node)
	for i := range pods {
		if pods[i].AddrOfFamily(a.Is6()) == a {
			return &pods[i]
		}
	}
	return nil
}

// assumedDNSPeer returns the peer for DNS pods that cannot be read. It assumes the labels and ports that kubeadm uses.
func (e *Evaluator) assumedDNSPeer() flowPeer {
	p := e.unknownPodPeer("the DNS pods", model.DNSService.Namespace, "")
	p.Pod.Labels = netpol.Labels{Known: netpol.DNSPod().Labels, AppNameHint: "dns"}
	p.Pod.Ports = netpol.DNSPod().Ports
	p.AddrRange = allAddresses(false)
	return p
}

// ingressProxies returns the proxies that may forward a request. There is always at least one.
func (e *Evaluator) ingressProxies(r *explain.Result) []flowPeer {
	proxies := e.proxyHosts(r)
	for i, p := range proxies {
		if e.cluster.PolicyEngine != nil && p.isNode() && p.withoutHostNetwork == nil {
			proxies[i] = e.builtinProxy(p.node)
		}
	}
	return proxies
}

// proxyHosts returns the pods or nodes that run the proxies of a request, or a placeholder if they are unknown.
func (e *Evaluator) proxyHosts(r *explain.Result) (hosts []flowPeer) {
	for _, b := range r.Backends {
		if b.Verdict == explain.Delivered {
			hosts = append(hosts, e.backendPeer(b))
		}
	}

	if len(hosts) == 0 {
		for _, name := range r.HTTP.Proxies {
			hosts = append(hosts, e.podPeerByName(name, ""))
		}
	}

	switch {
	case len(hosts) > 0:
		return hosts
	// minato's own proxy runs on the node that the connection has reached.
	case r.Node != "" && (!e.cluster.APIOnly || e.cluster.PolicyEngine != nil):
		return []flowPeer{{name: "node " + r.Node, node: r.Node}}
	case e.isProxiedByCilium(r):
		return []flowPeer{{name: "Cilium's Envoy", Endpoint: netpol.Endpoint{Entities: netpol.Entities{Ingress: netpol.Yes}}}}
	case r.Gateway != nil:
		return []flowPeer{{Endpoint: netpol.Endpoint{Pod: &netpol.Pod{}}, name: "the proxy of the Gateway"}}
	}
	return []flowPeer{{Endpoint: netpol.Endpoint{Pod: &netpol.Pod{}}, name: "the Ingress controller"}}
}

// noteServiceMeshes adds an entry to NotChecked if the client or a backend is part of a service mesh. Mesh proxies
// choose backends and apply their own rules, which explain does not check.
func (p *policyCheck) noteServiceMeshes(client flowPeer) {
	report := func(end flowPeer, role string) {
		if name := end.meshName(); name != "" {
			p.result.NotChecked.Add(model.UncheckedDetour.Findingf(
				"the service mesh %s, which can route or block the connection: %s is part of it", name, role))
		}
	}

	report(client, "the client")
	backends := p.result.Backends
	if p.result.HTTP != nil {
		backends = slices.Concat(backends, p.result.HTTP.Backends)
	}

	for _, b := range backends {
		report(p.backendPeer(b), "a backend")
	}
}

// meshName returns the name of the service mesh that a pod belongs to, or "" if there is none.
func (p flowPeer) meshName() string {
	if p.Pod == nil {
		return ""
	}

	if p.pod != nil {
		sidecars := map[string]string{
			"istio-proxy":      "Istio",
			"linkerd-proxy":    "Linkerd",
			"kuma-sidecar":     "Kuma",
			"consul-dataplane": "Consul",
		}
		for _, c := range p.pod.Containers {
			if name := sidecars[c]; name != "" {
				return name
			}
		}
	}

	// No sidecar is visible, so check the labels that request a mesh. A pod's label overrides its namespace's.
	label := func(key string) string { return cmp.Or(p.Pod.Labels.Known[key], p.Pod.NamespaceLabels.Known[key]) }
	inject := p.Pod.Labels.Known["sidecar.istio.io/inject"]
	hasIstioLabel := label("istio-injection") == "enabled" || label("istio.io/rev") != ""
	injectsIstio := inject == "true" || (inject == "" && hasIstioLabel)
	switch {
	case injectsIstio || label("istio.io/dataplane-mode") == "ambient":
		return "Istio"
	case label("kuma.io/sidecar-injection") == "enabled":
		return "Kuma"
	}
	return ""
}
