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
type party struct {
	netpol.Endpoint
	name string
	node string     // empty outside the cluster
	pod  *model.Pod // nil if the peer is not a pod, or the pod is unknown
	host *party     // set for a hostNetwork pod, which counts as its node: the same pod without hostNetwork

	standIn bool // a built-in server; see netpol.VirtualPod
	api     bool
	anybody bool // represents every client that Pod does not rule out
	anyPod  bool // represents all pods of its namespace
}

func (p party) isNode() bool { return p.Pod == nil && p.node != "" }

// Evaluator looks up the peers and policies for one query. It requests each list from the API at most once.
type Evaluator struct {
	world      *cause.Cluster
	policies   func(namespace string) []model.NetworkPolicy
	podsIn     func(namespace string) []model.Pod
	podsOn     func(node string) []model.Pod
	podsByName func(namespace string) map[string]*model.Pod
	labels     func(namespace string) netpol.Labels
	selectors  func(namespace string) policyIndex
	preloaded  []*model.Service // Services whose pods podPeerByName searches first
	// workloadsIn returns the pods that policies can select, with only one pod for replicas that have the same labels.
	workloadsIn func(namespace string) []model.Pod
	entrances   func() netpol.ProxyListeners
	doors       map[door]*model.Service // built on the first call of findMasqueradingService
}

// NewEvaluator returns an Evaluator for a cluster, whose Pods must be set.
func NewEvaluator(w *cause.Cluster) *Evaluator {
	f := &Evaluator{world: w, podsIn: remember(w.Pods.PodsInNamespace), podsOn: remember(w.Pods.PodsOnNode)}
	f.policies = remember(f.loadPolicies)
	f.selectors = remember(func(namespace string) policyIndex { return indexOf(f.policies(namespace)) })
	f.workloadsIn = remember(f.loadWorkloads)
	f.podsByName = remember(f.indexPodsByName)
	f.labels = remember(f.loadNamespaceLabels)
	f.entrances = sync.OnceValue(func() netpol.ProxyListeners {
		return netpol.NewProxyListeners(cmp.Or(w.PolicyEngine, new(netpol.EngineState)).Proxy,
			func(namespace string) map[string]string { return f.labels(namespace).Known })
	})
	return f
}

// loadPolicies returns the policies that apply in a namespace, in the form in which the cluster's engine enforces them.
func (f *Evaluator) loadPolicies(namespace string) []model.NetworkPolicy {
	if namespace == "" {
		return nil
	}

	byName := func(a, b model.NetworkPolicy) int { return cmp.Compare(a.Name, b.Name) }
	policies := slices.SortedFunc(slices.Values(f.world.Pods.NetworkPolicies(namespace)), byName)
	engine := f.world.PolicyEngine
	for i, p := range policies {
		policies[i] = f.entrances().Expand(p)
		if engine != nil && slices.Contains(engine.FailClosedPolicies, p.Namespace+"/"+p.Name) {
			policies[i] = netpol.FailClosed(p)
		}
	}
	return f.withVendors(policies, namespace)
}

// loadWorkloads returns one pod for each workload and label set in a namespace. It skips hostNetwork and terminated
// pods.
func (f *Evaluator) loadWorkloads(namespace string) []model.Pod {
	var pods []model.Pod
	seen := map[string]bool{}
	for _, pod := range f.podsIn(namespace) {
		key := fmt.Sprint(pod.Workload(), pod.Labels)
		if !seen[key] && !pod.HostNetwork && !pod.IsTerminated() {
			seen[key] = true
			pods = append(pods, pod)
		}
	}
	return pods
}

func (f *Evaluator) indexPodsByName(namespace string) map[string]*model.Pod {
	pods := f.podsIn(namespace)
	byName := map[string]*model.Pod{}
	for i := range pods {
		byName[pods[i].Name] = &pods[i]
	}
	return byName
}

// loadNamespaceLabels returns the labels of a namespace, including the name label that Kubernetes adds.
func (f *Evaluator) loadNamespaceLabels(namespace string) netpol.Labels {
	declared, known := f.world.Pods.NamespaceLabels(namespace)
	labels := netpol.Labels{Known: map[string]string{netpol.NamespaceNameLabel: namespace}, Complete: known}
	maps.Copy(labels.Known, declared)

	if f.world.FromManifests && len(labels.Known) == 1 { // manifests rarely include their Namespace objects
		ref := model.ObjectRef{Kind: "Namespace", ObjectName: model.ObjectName{Name: namespace}}
		labels.Complete = known && f.world.UnreadReason != nil && f.world.UnreadReason(ref) == ""
	}
	return labels
}

// memoize returns a function that calls load at most once for each key. It is not safe for concurrent use.
func remember[T []model.NetworkPolicy | []model.Pod | map[string]*model.Pod | netpol.Labels | policyIndex](
	find func(string) T) func(string) T {
	found := map[string]T{}
	return func(key string) T {
		v, ok := found[key]
		if !ok {
			v = find(key)
			found[key] = v
		}
		return v
	}
}

func single(a netip.Addr) netip.Prefix { return netip.PrefixFrom(a, a.BitLen()) }

// anyAddr returns the range of all addresses of a family.
func anyAddr(ipv6 bool) netip.Prefix {
	if ipv6 {
		return netip.PrefixFrom(netip.IPv6Unspecified(), 0)
	}
	return netip.PrefixFrom(netip.IPv4Unspecified(), 0)
}

// clusterPrefix returns the address of a pod or node as a prefix. It returns all addresses of the family if the address
// is unknown or, as with manifests, made up.
func (f *Evaluator) inside(a netip.Addr, ipv6 bool) netip.Prefix {
	if f.world.FromManifests || !a.IsValid() {
		return anyAddr(ipv6)
	}
	return single(a)
}

// assumedPodRange returns the class of addresses that pods are assumed to have. For manifests these are the private
// ranges, which most CNI plugins use.
func (f *Evaluator) podAddresses() netpol.AddrClass {
	if f.world.FromManifests {
		return netpol.Private
	}
	return netpol.Anywhere
}

// unknownPodPeer returns the peer for a pod whose labels and ports are unknown.
func (f *Evaluator) somePod(name, namespace, node string) party {
	pod := &netpol.Pod{Namespace: namespace, NamespaceLabels: f.labels(namespace)}
	return party{Endpoint: netpol.Endpoint{Pod: pod, AssumedRange: f.podAddresses()}, name: name, node: node}
}

// podPeer returns the peer for a pod. A hostNetwork pod counts as its node.
func (f *Evaluator) ofPod(pod *model.Pod) party {
	p := f.somePod("pod "+pod.Namespace+"/"+pod.Name, pod.Namespace, pod.Node)
	p.pod = pod
	p.Pod.Labels = netpol.Labels{Known: pod.Labels, Complete: true, ServiceAccount: pod.ServiceAccount}
	p.Pod.Ports = pod.Ports

	if pod.HostNetwork {
		return party{name: p.name + " (hostNetwork)", node: pod.Node, host: &p}
	}
	return p
}

// preferPodsOf makes podPeerByName search the pods of these Services first, which avoids listing whole namespaces.
// Entries may be nil.
func (f *Evaluator) preload(services ...*model.Service) { f.preloaded = services }

// podPeerByName returns the peer for the pod NAMESPACE/NAME. If the pod cannot be read, only its namespace is known.
func (f *Evaluator) podNamed(name, node string) party {
	for _, s := range f.preloaded {
		if pod := f.world.SelectedPod(s, name); pod != nil {
			return f.ofPod(pod)
		}
	}

	namespace, own, _ := strings.Cut(name, "/")
	if pod := f.podsByName(namespace)[own]; pod != nil {
		return f.ofPod(pod)
	}
	return f.somePod("pod "+name, namespace, node)
}

func (f *Evaluator) nodeAt(name string, a netip.Addr) party {
	return party{Endpoint: netpol.Endpoint{Addrs: f.inside(a, a.Is6())}, name: "node " + name, node: name}
}

func (f *Evaluator) nodeIn(name string, ipv6 bool) party {
	return f.inFamily(party{name: "node " + name, node: name}, ipv6)
}

// podRange returns a node's range of pod addresses in a family.
func (f *Evaluator) podRange(node string, ipv6 bool) (netip.Prefix, bool) {
	if n := f.world.Snapshot.NodeByName(node); n != nil && !f.world.FromManifests {
		for _, cidr := range n.PodCIDRs {
			if cidr.Addr().Is6() == ipv6 {
				return cidr, true
			}
		}
	}
	return netip.Prefix{}, false
}

// tunnelPeer returns the peer for a node at its tunnel address, and the name of the CNI plugin that assigns that
// address.
func (f *Evaluator) tunnel(node string, ipv6 bool) (_ party, network string, ok bool) {
	for _, a := range f.world.CalicoTunnels[node] {
		if a.Is6() == ipv6 && !f.world.FlannelVXLAN[node] { // Canal has the annotations of both
			return f.nodeAt(node, a), "Calico", true
		}
	}
	cidr, ok := f.podRange(node, ipv6)
	return f.nodeAt(node, cidr.Addr()), "flannel", ok
}

// clientPeer returns the peer for the origin of a query. withAddress fills in its address.
func (f *Evaluator) client(o explain.Origin) (p party) {
	switch {
	case o.Pod != nil:
		return f.ofPod(o.Pod)
	case o.APIServer:
		return party{name: o.ClientName(), node: o.Name, api: true}
	case f.isOwnProxy(o):
		return f.ownProxy(o.Node)
	case o.Kind == explain.FromNode:
		return party{name: "node " + o.Node, node: o.Node}
	case o.Kind == explain.FromLAN && o.Addr.IsValid():
		p.name = o.Addr.String()
	case o.Kind == explain.FromLAN:
		p.name = "the LAN"
	case o.Name != "":
		p = f.somePod("pod "+o.Name, o.Namespace, o.Node)
	default:
		p = f.somePod("any pod in namespace "+o.Namespace, o.Namespace, o.Node)
		p.anyPod = o.Assumed
	}

	p.Addrs = single(o.Addr)
	return p
}

// withAddress returns p with its IPv4 or IPv6 address. If the exact address is unknown, it uses the narrowest known
// range.
func (f *Evaluator) inFamily(p party, ipv6 bool) party {
	n := f.world.Snapshot.NodeByName(p.node)
	cidr, hasRange := f.podRange(p.node, ipv6)
	switch {
	case p.standIn && hasRange:
		p.Addrs = single(netpol.ProxySourceAddr(cidr))
	case p.pod != nil:
		p.Addrs = f.inside(p.pod.AddrOfFamily(ipv6), ipv6)
	case p.isNode() && n != nil:
		p.Addrs = f.inside(n.Addr(ipv6), ipv6)
	case p.Addrs.IsValid() && p.Addrs.Addr().Is6() == ipv6:
	case p.Pod != nil && hasRange:
		p.Addrs = cidr
	default:
		p.Addrs = anyAddr(ipv6)
	}

	if p.host != nil {
		p.host.Addrs = p.Addrs
	}
	return p
}

// backendPeer returns the peer for the pod, node or external machine that has the address of a backend.
func (f *Evaluator) server(b explain.Backend) party {
	a := b.Addr.Addr()
	if f.isOwnDNS(a) {
		return f.ownDNS(a)
	}

	p := party{name: a.String()}
	n := f.world.Snapshot.NodeByAddr(a)
	if b.Pod != "" {
		p = f.podNamed(b.Pod, b.Node)
	} else if n != nil {
		p = f.nodeAt(n.Name, a)
	} else if pod := f.podAt(a, b.Node); pod != nil {
		p = f.ofPod(pod)
	} else {
		p.Addrs = single(a)
		return p
	}

	p.Addrs = f.inside(a, a.Is6())
	if p.host != nil {
		p.host.Addrs = p.Addrs
	}
	return p
}

// findPodByAddr finds the pod of an endpoint that has no targetRef. It returns nil if there is none.
func (f *Evaluator) podAt(a netip.Addr, node string) *model.Pod {
	if n := f.world.NodeByPodIP(a); n != nil {
		node = n.Name
	}
	if node == "" {
		return nil
	}

	pods := f.podsOn(node)
	for i := range pods {
		if pods[i].AddrOfFamily(a.Is6()) == a {
			return &pods[i]
		}
	}
	return nil
}

// assumedDNSPeer returns the peer for DNS pods that cannot be read. It assumes the labels and ports that kubeadm uses.
func (f *Evaluator) usualDNS() party {
	p := f.somePod("the DNS pods", model.DNSService.Namespace, "")
	p.Pod.Labels = netpol.Labels{Known: netpol.DNSPod().Labels, Product: "dns"}
	p.Pod.Ports = netpol.DNSPod().Ports
	p.Addrs = anyAddr(false)
	return p
}

// ingressProxies returns the proxies that may forward a request. There is always at least one.
func (f *Evaluator) ingressProxies(r *explain.Result) []party {
	all := f.proxyHosts(r)
	for i, p := range all {
		if f.world.PolicyEngine != nil && p.isNode() && p.host == nil {
			all[i] = f.ownProxy(p.node)
		}
	}
	return all
}

// proxyHosts returns the pods or nodes that run the proxies of a request, or a placeholder if they are unknown.
func (f *Evaluator) proxyHosts(r *explain.Result) (all []party) {
	for _, b := range r.Backends {
		if b.Verdict == explain.Delivered {
			all = append(all, f.server(b))
		}
	}

	if len(all) == 0 {
		for _, name := range r.HTTP.Proxies {
			all = append(all, f.podNamed(name, ""))
		}
	}

	switch {
	case len(all) > 0:
		return all
	case r.Node != "" && (!f.world.APIOnly || f.world.PolicyEngine != nil):
		return []party{{name: "node " + r.Node, node: r.Node}}
	case f.ofCilium(r):
		return []party{{name: "Cilium's Envoy", Endpoint: netpol.Endpoint{Entities: netpol.Entities{Ingress: netpol.Yes}}}}
	case r.Gateway != nil:
		return []party{{Endpoint: netpol.Endpoint{Pod: &netpol.Pod{}}, name: "the proxy of the Gateway"}}
	}
	return []party{{Endpoint: netpol.Endpoint{Pod: &netpol.Pod{}}, name: "the Ingress controller"}}
}

// noteServiceMeshes reports whether the client or a backend is part of a service mesh. Mesh proxies choose backends and
// apply their own rules, which explain does not check.
func (p *policyCheck) meshes(client party) {
	report := func(end party, role string) {
		if name := end.mesh(); name != "" {
			p.r.NotChecked.Add(model.UncheckedDetour.Findingf("the service mesh %s, which can route or block the connection: "+
				"%s is part of it", name, role))
		}
	}

	report(client, "the client")
	backends := p.r.Backends
	if p.r.HTTP != nil {
		backends = slices.Concat(backends, p.r.HTTP.Backends)
	}

	for _, b := range backends {
		report(p.server(b), "a backend")
	}
}

// meshName returns the name of the service mesh that a pod belongs to, or "" if there is none.
func (p party) mesh() string {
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
