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

// sandbox keeps the last version of its pod, because its containers may outlive the object.
type sandbox struct {
	model.Sandbox
	pod *kube.PolicySubject // nil while it is unknown
}

// members knows who has each address.
type members struct {
	pods, namespaces *kube.Tracker[kube.PolicySubject] // nil without policies

	dns     []netip.Addr
	proxies map[netip.Addr]string // with the names of their nodes
	proxy   []netpol.VirtualPod   // as last given out

	byID   map[string]*sandbox
	byPod  map[model.ObjectName][]*sandbox
	byAddr map[netip.Addr]*sandbox
	stale  map[netip.Addr]bool
}

func newMembers(nodes []kernel.Node) *members {
	m := &members{
		byID:    map[string]*sandbox{},
		byPod:   map[model.ObjectName][]*sandbox{},
		byAddr:  map[netip.Addr]*sandbox{},
		stale:   map[netip.Addr]bool{},
		proxies: map[netip.Addr]string{},
	}

	for _, f := range nodes[0].Families {
		m.dns = append(m.dns, f.ClusterDNS)
	}

	for _, n := range nodes {
		for _, f := range n.Families {
			m.proxies[netpol.ProxySourceAddr(f.PodCIDR)] = n.Name
		}
	}
	return m
}

// follow sets the trackers. The first changes of new ones have all objects.
func (m *members) follow(pods, namespaces *kube.Tracker[kube.PolicySubject]) {
	m.pods = pods
	m.namespaces = namespaces
	m.proxy = nil
}

func (m *members) attach(s model.Sandbox) {
	m.detach(s.ID)
	next := &sandbox{Sandbox: s}
	m.byID[s.ID], m.byPod[s.Pod] = next, append(m.byPod[s.Pod], next)
	for _, a := range s.Addrs {
		if former := m.byAddr[a]; former != nil {
			m.detach(former.ID)
		}
		m.byAddr[a], m.stale[a] = next, true
	}
}

func (m *members) detach(id string) {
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
		m.stale[a] = true
	}
}

func (m *members) knows(id string) bool { return m.byID[id].pod != nil }

// changes returns the members that have changed since the last call. Without trackers, it returns only deletions.
func (m *members) changes(proxy []netpol.VirtualPod) map[netip.Addr]*policy.Member {
	all := map[netip.Addr]*policy.Member{}
	if m.pods != nil {
		for name := range m.pods.TakeChanges() {
			m.touch(m.byPod[name])
		}

		namespaces := m.namespaces.TakeChanges()
		if len(namespaces) > 0 {
			for name, sandboxes := range m.byPod {
				if namespaces[model.ObjectName{Name: name.Namespace}] != nil {
					m.touch(sandboxes)
				}
			}
		}

		if len(namespaces) > 0 || !reflect.DeepEqual(proxy, m.proxy) {
			m.proxy = proxy
			m.addStandIns(all)
		}
	}

	for a := range m.stale {
		all[a] = m.member(m.byAddr[a])
	}

	if len(m.stale) > 0 {
		m.stale = map[netip.Addr]bool{}
	}
	return all
}

func (m *members) touch(sandboxes []*sandbox) {
	for _, s := range sandboxes {
		for _, a := range s.Addrs {
			m.stale[a] = true
		}
	}
}

// member returns nil for a sandbox that is gone, or whose pod is unknown.
func (m *members) member(s *sandbox) *policy.Member {
	if s == nil || m.pods == nil {
		return nil
	}
	if now := m.pods.Get(s.Pod); now != nil && (s.UID == "" || s.UID == now.UID) {
		s.pod = now
		s.UID = now.UID
	}
	if s.pod == nil {
		return nil
	}

	return &policy.Member{
		Name: s.Pod.String(),
		Pod:  netpol.NewPod(s.Pod.Namespace, m.labelsOf(s.Pod.Namespace), s.pod.Labels, s.pod.Ports),
	}
}

func (m *members) labelsOf(namespace string) map[string]string {
	if n := m.namespaces.Get(model.ObjectName{Name: namespace}); n != nil {
		return n.Labels
	}
	return nil
}

func (m *members) addStandIns(all map[netip.Addr]*policy.Member) {
	pod := func(s netpol.VirtualPod) *netpol.Pod { return s.Pod(m.labelsOf(s.Namespace)) }
	for _, a := range m.dns {
		all[a] = &policy.Member{Name: "DNS", Pod: pod(netpol.DNSPod()), IsPlaceholder: true}
	}
	for a, node := range m.proxies {
		all[a] = &policy.Member{Name: "proxy of " + node, Pod: pod(m.proxy[0]), IsPlaceholder: true}
		for _, s := range m.proxy[1:] {
			all[a].OtherPods = append(all[a].OtherPods, pod(s))
		}
	}
}
