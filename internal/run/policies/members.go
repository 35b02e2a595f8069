package policies

import (
	"net/netip"
	"reflect"
	"slices"

	"minato/internal/dataplane/policy"
	"minato/internal/dataplane/policy/kernel"
	"minato/internal/model"
	"minato/internal/model/netpol"
	"minato/internal/source/kube"
)

// sandbox is a pod sandbox together with a copy of its Pod. The copy is needed because containers may outlive the Pod.
type sandbox struct {
	model.Sandbox
	pod *kube.PolicySubject // nil until the Pod has been seen
}

// podIndex maps IP addresses to the pods that own them, and tracks which addresses have changed.
type podIndex struct {
	pods, namespaces *kube.Tracker[kube.PolicySubject] // nil while the cluster has no NetworkPolicies

	dnsAddrs         []netip.Addr
	nodesByProxyAddr map[netip.Addr]string // node names, by the source address of their Ingress proxy
	proxyPods        []netpol.VirtualPod   // as of the last takeChanges

	sandboxesByID   map[string]*sandbox
	sandboxesByPod  map[model.ObjectName][]*sandbox
	sandboxesByAddr map[netip.Addr]*sandbox
	staleAddrs      map[netip.Addr]bool
}

func newPodIndex(nodes []kernel.Node) *podIndex {
	m := &podIndex{
		sandboxesByID:    map[string]*sandbox{},
		sandboxesByPod:   map[model.ObjectName][]*sandbox{},
		sandboxesByAddr:  map[netip.Addr]*sandbox{},
		staleAddrs:       map[netip.Addr]bool{},
		nodesByProxyAddr: map[netip.Addr]string{},
	}

	for _, f := range nodes[0].Families {
		m.dnsAddrs = append(m.dnsAddrs, f.ClusterDNS)
	}

	for _, n := range nodes {
		for _, f := range n.Families {
			m.nodesByProxyAddr[netpol.ProxySourceAddr(f.PodCIDR)] = n.Name
		}
	}
	return m
}

// setTrackers replaces the pod and namespace trackers. A new tracker reports all objects in its first set of changes.
func (m *podIndex) setTrackers(pods, namespaces *kube.Tracker[kube.PolicySubject]) {
	m.pods = pods
	m.namespaces = namespaces
	m.proxyPods = nil
}

// addSandbox adds a sandbox, and evicts any older sandbox with the same ID or one of its addresses.
func (m *podIndex) addSandbox(s model.Sandbox) {
	m.removeSandbox(s.ID)
	next := &sandbox{Sandbox: s}
	m.sandboxesByID[s.ID] = next
	m.sandboxesByPod[s.Pod] = append(m.sandboxesByPod[s.Pod], next)

	for _, a := range s.Addrs {
		if former := m.sandboxesByAddr[a]; former != nil {
			m.removeSandbox(former.ID)
		}
		m.sandboxesByAddr[a] = next
		m.staleAddrs[a] = true
	}
}

func (m *podIndex) removeSandbox(id string) {
	s := m.sandboxesByID[id]
	if s == nil {
		return
	}

	delete(m.sandboxesByID, id)
	m.sandboxesByPod[s.Pod] = slices.DeleteFunc(m.sandboxesByPod[s.Pod], func(o *sandbox) bool { return o == s })
	if len(m.sandboxesByPod[s.Pod]) == 0 {
		delete(m.sandboxesByPod, s.Pod)
	}

	for _, a := range s.Addrs {
		delete(m.sandboxesByAddr, a)
		m.staleAddrs[a] = true
	}
}

func (m *podIndex) isPodKnown(id string) bool { return m.sandboxesByID[id].pod != nil }

// takeChanges returns the pods that have changed since the last call, by address. A nil value means that no known pod
// has the address any longer. While pods are not watched, all values are nil.
func (m *podIndex) takeChanges(proxyPods []netpol.VirtualPod) map[netip.Addr]*policy.Member {
	changes := map[netip.Addr]*policy.Member{}
	if m.pods != nil {
		for name := range m.pods.TakeChanges() {
			m.markStale(m.sandboxesByPod[name])
		}

		// Policies select pods by namespace labels too, so a changed namespace affects all pods in it.
		namespaces := m.namespaces.TakeChanges()
		if len(namespaces) > 0 {
			for name, sandboxes := range m.sandboxesByPod {
				if namespaces[model.ObjectName{Name: name.Namespace}] != nil {
					m.markStale(sandboxes)
				}
			}
		}

		// DNS and the Ingress proxy appear to policies as virtual pods. Rebuild those if a namespace or the proxy has
		// changed.
		if len(namespaces) > 0 || !reflect.DeepEqual(proxyPods, m.proxyPods) {
			m.proxyPods = proxyPods
			m.addVirtualPods(changes)
		}
	}

	for a := range m.staleAddrs {
		changes[a] = m.memberFor(m.sandboxesByAddr[a])
	}

	// Replace the map instead of clearing it, because Go maps never shrink.
	if len(m.staleAddrs) > 0 {
		m.staleAddrs = map[netip.Addr]bool{}
	}
	return changes
}

func (m *podIndex) markStale(sandboxes []*sandbox) {
	for _, s := range sandboxes {
		for _, a := range s.Addrs {
			m.staleAddrs[a] = true
		}
	}
}

// memberFor returns the labels and ports by which policies select a sandbox, or nil if s is nil or its Pod is unknown.
func (m *podIndex) memberFor(s *sandbox) *policy.Member {
	if s == nil || m.pods == nil {
		return nil
	}
	// Update the sandbox's copy of its Pod. Keep the old copy if the Pod was deleted or recreated with another UID.
	if current := m.pods.Get(s.Pod); current != nil && (s.UID == "" || s.UID == current.UID) {
		s.pod = current
		s.UID = current.UID
	}
	if s.pod == nil {
		return nil
	}

	return &policy.Member{
		Name: s.Pod.String(),
		Pod:  netpol.NewPod(s.Pod.Namespace, m.namespaceLabels(s.Pod.Namespace), s.pod.Labels, s.pod.Ports),
	}
}

func (m *podIndex) namespaceLabels(namespace string) map[string]string {
	if n := m.namespaces.Get(model.ObjectName{Name: namespace}); n != nil {
		return n.Labels
	}
	return nil
}

// addVirtualPods adds placeholder members for DNS and the Ingress proxy to changes. They are not real pods, but
// policies can select them.
func (m *podIndex) addVirtualPods(changes map[netip.Addr]*policy.Member) {
	pod := func(s netpol.VirtualPod) *netpol.Pod { return s.Pod(m.namespaceLabels(s.Namespace)) }
	for _, a := range m.dnsAddrs {
		changes[a] = &policy.Member{Name: "DNS", Pod: pod(netpol.DNSPod()), IsPlaceholder: true}
	}
	for a, node := range m.nodesByProxyAddr {
		changes[a] = &policy.Member{Name: "proxy of " + node, Pod: pod(m.proxyPods[0]), IsPlaceholder: true}
		for _, s := range m.proxyPods[1:] {
			changes[a].OtherPods = append(changes[a].OtherPods, pod(s))
		}
	}
}
