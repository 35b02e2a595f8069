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

// sandbox is a pod sandbox with the last known version of its Pod, because containers may outlive the Pod object.
type sandbox struct {
	model.Sandbox
	pod *kube.PolicySubject // nil while it is unknown
}

// memberIndex maps IP addresses to the pods that own them, and tracks which addresses have changed.
type memberIndex struct {
	pods, namespaces *kube.Tracker[kube.PolicySubject] // nil without policies

	dnsAddrs         []netip.Addr
	nodesByProxyAddr map[netip.Addr]string // the node name for each proxy source address
	proxyPods        []netpol.VirtualPod   // as of the last takeChanges

	byID       map[string]*sandbox
	byPod      map[model.ObjectName][]*sandbox
	byAddr     map[netip.Addr]*sandbox
	staleAddrs map[netip.Addr]bool
}

func newMemberIndex(nodes []kernel.Node) *memberIndex {
	m := &memberIndex{
		byID:             map[string]*sandbox{},
		byPod:            map[model.ObjectName][]*sandbox{},
		byAddr:           map[netip.Addr]*sandbox{},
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
func (m *memberIndex) setTrackers(pods, namespaces *kube.Tracker[kube.PolicySubject]) {
	m.pods = pods
	m.namespaces = namespaces
	m.proxyPods = nil
}

// addSandbox adds a sandbox, and evicts any older sandbox with the same ID or one of its addresses.
func (m *memberIndex) addSandbox(s model.Sandbox) {
	m.removeSandbox(s.ID)
	next := &sandbox{Sandbox: s}
	m.byID[s.ID] = next
	m.byPod[s.Pod] = append(m.byPod[s.Pod], next)

	for _, a := range s.Addrs {
		if former := m.byAddr[a]; former != nil {
			m.removeSandbox(former.ID)
		}
		m.byAddr[a] = next
		m.staleAddrs[a] = true
	}
}

func (m *memberIndex) removeSandbox(id string) {
	s := m.byID[id]
	if s == nil {
		return
	}

	delete(m.byID, id)
	m.byPod[s.Pod] = slices.DeleteFunc(m.byPod[s.Pod], func(o *sandbox) bool { return o == s })
	if len(m.byPod[s.Pod]) == 0 {
		delete(m.byPod, s.Pod)
	}

	for _, a := range s.Addrs {
		delete(m.byAddr, a)
		m.staleAddrs[a] = true
	}
}

func (m *memberIndex) isPodKnown(id string) bool { return m.byID[id].pod != nil }

// takeChanges returns the members that have changed since the last call, by address. A nil member is a deletion. While
// pods are not watched, there are only deletions.
func (m *memberIndex) takeChanges(proxyPods []netpol.VirtualPod) map[netip.Addr]*policy.Member {
	changes := map[netip.Addr]*policy.Member{}
	if m.pods != nil {
		for name := range m.pods.TakeChanges() {
			m.markStale(m.byPod[name])
		}

		// A member includes its namespace's labels, so a changed namespace affects all pods in it.
		namespaces := m.namespaces.TakeChanges()
		if len(namespaces) > 0 {
			for name, sandboxes := range m.byPod {
				if namespaces[model.ObjectName{Name: name.Namespace}] != nil {
					m.markStale(sandboxes)
				}
			}
		}

		// Rebuild the virtual pods of DNS and the Ingress proxy if a namespace or the proxy has changed.
		if len(namespaces) > 0 || !reflect.DeepEqual(proxyPods, m.proxyPods) {
			m.proxyPods = proxyPods
			m.addVirtualPods(changes)
		}
	}

	for a := range m.staleAddrs {
		changes[a] = m.memberFor(m.byAddr[a])
	}

	// Use a new map, because a cleared one would keep its largest size.
	if len(m.staleAddrs) > 0 {
		m.staleAddrs = map[netip.Addr]bool{}
	}
	return changes
}

func (m *memberIndex) markStale(sandboxes []*sandbox) {
	for _, s := range sandboxes {
		for _, a := range s.Addrs {
			m.staleAddrs[a] = true
		}
	}
}

// memberFor returns the policy member for a sandbox, or nil if the sandbox is gone or its pod is unknown.
func (m *memberIndex) memberFor(s *sandbox) *policy.Member {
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

func (m *memberIndex) namespaceLabels(namespace string) map[string]string {
	if n := m.namespaces.Get(model.ObjectName{Name: namespace}); n != nil {
		return n.Labels
	}
	return nil
}

// addVirtualPods adds placeholder members for DNS and the Ingress proxy to changes. They are not real pods, but
// policies can select them.
func (m *memberIndex) addVirtualPods(changes map[netip.Addr]*policy.Member) {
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
