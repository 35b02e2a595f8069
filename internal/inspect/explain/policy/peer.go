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

// party is a client or a server, as NetworkPolicies know it.
type party struct {
	netpol.Endpoint
	name string
	node string     // empty outside the cluster
	pod  *model.Pod // nil if it is no pod, or an unknown one
	host *party     // for a pod with hostNetwork, which counts as its node: the same as an ordinary pod

	standIn bool // see netpol.VirtualPod
	api     bool // it is the API server
	anybody bool // it stands for every client that its Pod does not rule out
	anyPod  bool // the question is about all pods of its namespace
}

func (p party) isNode() bool { return p.Pod == nil && p.node != "" }

// Evaluator finds the parties and policies of one question. It asks the API at most once for each list.
type Evaluator struct {
	world      *cause.Cluster
	policies   func(namespace string) []model.NetworkPolicy
	podsIn     func(namespace string) []model.Pod
	podsOn     func(node string) []model.Pod
	podsByName func(namespace string) map[string]*model.Pod
	labels     func(namespace string) netpol.Labels
	selectors  func(namespace string) policyIndex
	preloaded  []*model.Service // whose pods are looked at first
	// workloadsIn has the pods that policies can select, but only one of the replicas that have the same labels.
	workloadsIn func(namespace string) []model.Pod
	entrances   func() netpol.ProxyListeners
	doors       map[door]*model.Service // see masquerading; nil before its first call
}

// NewEvaluator needs a World with Pods.
func NewEvaluator(w *cause.Cluster) *Evaluator {
	f := &Evaluator{world: w, podsIn: remember(w.Pods.PodsInNamespace), podsOn: remember(w.Pods.PodsOnNode)}
	f.policies = remember(func(namespace string) []model.NetworkPolicy {
		if namespace == "" {
			return nil
		}
		all := slices.SortedFunc(slices.Values(w.Pods.NetworkPolicies(namespace)),
			func(a, b model.NetworkPolicy) int { return cmp.Compare(a.Name, b.Name) })
		for i, p := range all {
			all[i] = f.entrances().Expand(p)
			if w.PolicyEngine != nil && slices.Contains(w.PolicyEngine.FailClosedPolicies,
				p.Namespace+"/"+p.Name) {
				all[i] = netpol.FailClosed(p)
			}
		}
		return f.withVendors(all, namespace)
	})

	f.selectors = remember(func(namespace string) policyIndex { return indexOf(f.policies(namespace)) })
	f.entrances = sync.OnceValue(func() netpol.ProxyListeners {
		return netpol.NewProxyListeners(cmp.Or(w.PolicyEngine, new(netpol.EngineState)).Proxy,
			func(namespace string) map[string]string { return f.labels(namespace).Known })
	})

	f.workloadsIn = remember(func(namespace string) (all []model.Pod) {
		seen := map[string]bool{}
		for _, p := range f.podsIn(namespace) {
			if key := fmt.Sprint(p.Workload(), p.Labels); !seen[key] && !p.HostNetwork && !p.IsTerminated() {
				seen[key], all = true, append(all, p)
			}
		}
		return all
	})

	f.podsByName = remember(func(namespace string) map[string]*model.Pod {
		pods := f.podsIn(namespace)
		byName := map[string]*model.Pod{}
		for i := range pods {
			byName[pods[i].Name] = &pods[i]
		}
		return byName
	})

	f.labels = remember(func(namespace string) netpol.Labels {
		labels, known := w.Pods.NamespaceLabels(namespace)
		l := netpol.Labels{Known: map[string]string{netpol.NamespaceNameLabel: namespace}, Complete: known}
		maps.Copy(l.Known, labels)
		if w.FromManifests && len(l.Known) == 1 { // manifests rarely have their namespaces
			l.Complete = known && w.UnreadReason != nil &&
				w.UnreadReason(model.ObjectRef{Kind: "Namespace", ObjectName: model.ObjectName{Name: namespace}}) == ""
		}
		return l
	})
	return f
}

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

// inside returns the address of a pod or node as a range. The addresses of a planned cluster say nothing.
func (f *Evaluator) inside(a netip.Addr, ipv6 bool) netip.Prefix {
	if f.world.FromManifests || !a.IsValid() {
		return anyAddr(ipv6)
	}
	return single(a)
}

// podAddresses returns what is assumed about the address of a pod. The usual pod networks are private.
func (f *Evaluator) podAddresses() netpol.AddrClass {
	if f.world.FromManifests {
		return netpol.Private
	}
	return netpol.Anywhere
}

// somePod returns a pod of which only the namespace is known.
func (f *Evaluator) somePod(name, namespace, node string) party {
	pod := &netpol.Pod{Namespace: namespace, NamespaceLabels: f.labels(namespace)}
	return party{Endpoint: netpol.Endpoint{Pod: pod, AssumedRange: f.podAddresses()}, name: name, node: node}
}

func (f *Evaluator) ofPod(pod *model.Pod) party {
	p := f.somePod("pod "+pod.Namespace+"/"+pod.Name, pod.Namespace, pod.Node)
	p.pod, p.Pod.Labels, p.Pod.Ports = pod, netpol.Labels{
		Known:          pod.Labels,
		Complete:       true,
		ServiceAccount: pod.ServiceAccount,
	},
		pod.Ports
	if pod.HostNetwork {
		return party{name: p.name + " (hostNetwork)", node: pod.Node, host: &p}
	}
	return p
}

// preload makes podNamed look among the pods of some Services, which are fewer than those of their namespaces. An
// entry may be nil.
func (f *Evaluator) preload(services ...*model.Service) { f.preloaded = services }

// podNamed returns the pod NAMESPACE/NAME. Without the right to read it, only its namespace is known.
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

// tunnel returns a node with the address of its end of a tunnel, and the pod network that gives it that address.
func (f *Evaluator) tunnel(node string, ipv6 bool) (_ party, network string, ok bool) {
	for _, a := range f.world.CalicoTunnels[node] {
		if a.Is6() == ipv6 && !f.world.FlannelVXLAN[node] { // Canal has the annotations of both
			return f.nodeAt(node, a), "Calico", true
		}
	}
	cidr, ok := f.podRange(node, ipv6)
	return f.nodeAt(node, cidr.Addr()), "flannel", ok
}

// client returns the origin of the question. inFamily completes its address.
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

// inFamily gives a client its address of a family, or the range in which that address lies.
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

// server returns the pod, node or machine that has the address of a backend.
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

// podAt finds the pod of an endpoint that names none.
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

// usualDNS stands for the DNS pods of a cluster that is not known. They are taken to be those of kubeadm.
func (f *Evaluator) usualDNS() party {
	p := f.somePod("the DNS pods", model.DNSService.Namespace, "")
	p.Pod.Labels, p.Pod.Ports = netpol.Labels{Known: netpol.DNSPod().Labels, Product: "dns"}, netpol.DNSPod().Ports
	p.Addrs = anyAddr(false)
	return p
}

// ingressProxies returns the Ingress proxies that may pass a request on. There is at least one.
func (f *Evaluator) ingressProxies(r *explain.Result) []party {
	all := f.proxyHosts(r)
	for i, p := range all {
		if f.world.PolicyEngine != nil && p.isNode() && p.host == nil {
			all[i] = f.ownProxy(p.node)
		}
	}
	return all
}

// proxyHosts returns the pods or nodes in which these proxies run.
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

// meshes reports the service meshes at the ends of the connection. Their proxies choose backends and apply rules of
// their own.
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

// mesh returns the name of the service mesh to which a pod belongs; empty if there is none.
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
	switch {
	case label("istio.io/dataplane-mode") == "ambient",
		inject == "true", inject == "" && (label("istio-injection") == "enabled" || label("istio.io/rev") != ""):
		return "Istio"
	case label("kuma.io/sidecar-injection") == "enabled":
		return "Kuma"
	}
	return ""
}
