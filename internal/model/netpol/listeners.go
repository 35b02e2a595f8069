package netpol

import (
	"net/netip"
	"slices"

	"minato/internal/model"
)

// Listener is a port of a class of Ingresses, with the addresses at which the proxies of the nodes serve it.
type Listener struct {
	Name     string           `json:"name"`
	Protocol model.Protocol   `json:"protocol"`
	Port     uint16           `json:"port"` // as rules name it
	Addrs    []netip.AddrPort `json:"at"`
}

// ProxyPodsWithListeners is ProxyPods with their Listeners.
func ProxyPodsWithListeners(s *model.Snapshot) []VirtualPod {
	all := ProxyPods(s.TakenOverConfigs)
	all[0].Listeners = serviceListeners(s, model.IngressService, nil)
	for i, c := range s.TakenOverConfigs {
		front := model.IngressService
		if c.Placement == model.AtDedicatedAddress {
			front = model.ClassService(c.Class)
		}
		all[i+1].Listeners = serviceListeners(s, front, c.Streams)
	}
	return all
}

// serviceListeners reads the Service in front of a class, whose endpoints are the nodes on which the proxy has the ports.
func serviceListeners(s *model.Snapshot, name model.ServiceName, streams []model.Stream) (all []Listener) {
	front := s.Service(name)
	if front == nil || front.Selector != "" {
		return nil
	}

	for _, p := range front.Ports {
		if p.Port != 80 && p.Port != 443 &&
			!slices.ContainsFunc(streams, func(s model.Stream) bool { return s.Port == p.Port && s.Protocol == p.Protocol }) {
			continue
		}
		l := Listener{Name: p.Name, Protocol: p.Protocol, Port: p.Port}
		for b := range front.Backends(p.Name, p.Protocol) {
			if s.NodeByAddr(b.Addr.Addr()) != nil && b.Addr.Port() != 0 {
				l.Addrs = append(l.Addrs, b.Addr)
			}
		}
		all = append(all, l)
	}
	return all
}

// ProxyListeners lets egress rules that were written for the pods of an Ingress controller reach the proxy of `minato
// up`, which listens at the addresses of the nodes.
type ProxyListeners []proxyListener

type proxyListener struct {
	Listener
	pod *Pod
}

// NewProxyListeners takes the labels of the stand-ins' namespaces from labelsOf.
func NewProxyListeners(proxy []VirtualPod, labelsOf func(namespace string) map[string]string) (all ProxyListeners) {
	for _, s := range proxy {
		for _, l := range s.Listeners {
			s.Ports = []model.Port{{Name: l.Name, Protocol: l.Protocol, Port: l.Port}}
			all = append(all, proxyListener{l, s.Pod(labelsOf(s.Namespace))})
		}
	}
	return all
}

// Lookup returns the pod and the port that a rule has to name for an address of the proxy; nil for any other address.
func (all ProxyListeners) Lookup(a netip.AddrPort, p model.Protocol) (*Pod, uint16) {
	for _, e := range all {
		if e.Protocol == p && slices.Contains(e.Addrs, a) {
			return e.pod, e.Port
		}
	}
	return nil, 0
}

// Expand returns a policy with an Implied rule for each listener that its egress rules name.
func (all ProxyListeners) Expand(p model.NetworkPolicy) model.NetworkPolicy {
	written := slices.Clip(p.EgressRules)
	p.EgressRules = written
	for _, e := range all {
		if !slices.ContainsFunc(written, func(r model.PolicyRule) bool { return e.isTargetedBy(r, p.Namespace) }) {
			continue
		}
		for _, at := range e.Addrs {
			p.EgressRules = append(p.EgressRules, model.PolicyRule{
				Implied: true,
				Peers:   []model.PolicyPeer{{CIDR: netip.PrefixFrom(at.Addr(), at.Addr().BitLen())}},
				Ports:   []model.PolicyPort{{Protocol: e.Protocol, First: at.Port(), Last: at.Port()}},
			})
		}
	}
	return p
}

// isTargetedBy needs more than a match. A rule for all namespaces, or for all of kube-system, is usually written for DNS.
func (e proxyListener) isTargetedBy(r model.PolicyRule, namespace string) bool {
	names := func(s model.Selector) bool {
		return slices.ContainsFunc(s, func(r model.Requirement) bool { return !r.Not && len(r.Values) > 0 })
	}
	c := Connection{To: Endpoint{Pod: e.pod}, Port: e.Port, Protocol: e.Protocol}
	return c.matchesAnyPort(r.Ports) == Yes && slices.ContainsFunc(r.Peers, func(p model.PolicyPeer) bool {
		return !p.CIDR.IsValid() && e.pod.matchesPeer(p, namespace) == Yes && (names(p.Pods) ||
			(e.pod.Namespace != model.DNSService.Namespace && p.Namespaces != nil && names(*p.Namespaces)))
	})
}
