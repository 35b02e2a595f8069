package netpol

import (
	"net/netip"
	"slices"

	"minato/internal/model"
)

// Listener is a port of the Ingress proxy's Service, with the node addresses and ports on which the proxy listens for
// it.
type Listener struct {
	Name     string           `json:"name"`
	Protocol model.Protocol   `json:"protocol"`
	Port     uint16           `json:"port"` // the port number that policy rules use
	Addrs    []netip.AddrPort `json:"at"`
}

// ProxyPodsWithListeners is like ProxyPods, but also fills in the Listeners of each pod.
func ProxyPodsWithListeners(s *model.Snapshot) []VirtualPod {
	pods := ProxyPods(s.TakenOverConfigs)
	// pods[0] is minato's own proxy. It is followed by one pod for each class that was taken over.
	pods[0].Listeners = serviceListeners(s, model.IngressService, nil)
	for i, config := range s.TakenOverConfigs {
		serviceName := model.IngressService
		if config.Placement == model.AtDedicatedAddress {
			serviceName = model.ClassService(config.Class)
		}
		pods[i+1].Listeners = serviceListeners(s, serviceName, config.Streams)
	}
	return pods
}

// serviceListeners returns a Listener for each HTTP, HTTPS and stream port of the proxy's Service. It takes the
// listening addresses from the Service's endpoints.
func serviceListeners(s *model.Snapshot, name model.ServiceName, streams []model.Stream) []Listener {
	svc := s.Service(name)
	// If the Service has a selector, the proxy runs in real pods, and needs no virtual ones.
	if svc == nil || svc.Selector != "" {
		return nil
	}

	var listeners []Listener
	for _, port := range svc.Ports {
		isStream := slices.ContainsFunc(streams, func(stream model.Stream) bool {
			return stream.Port == port.Port && stream.Protocol == port.Protocol
		})
		if port.Port != 80 && port.Port != 443 && !isStream {
			continue
		}

		listener := Listener{Name: port.Name, Protocol: port.Protocol, Port: port.Port}
		for backend := range svc.Backends(port.Name, port.Protocol) {
			if s.NodeByAddr(backend.Addr.Addr()) != nil && backend.Addr.Port() != 0 {
				listener.Addrs = append(listener.Addrs, backend.Addr)
			}
		}
		listeners = append(listeners, listener)
	}
	return listeners
}

// ProxyListeners maps the proxy's listening addresses to virtual pods. In `minato up`, the proxy runs on the nodes and
// not in pods. The mapping lets egress rules that select an Ingress controller's pods still allow traffic to it.
type ProxyListeners []proxyListener

// proxyListener is a Listener with the virtual pod that it belongs to.
type proxyListener struct {
	Listener
	pod *Pod
}

// NewProxyListeners collects the listeners of the proxy's virtual pods. labelsOf must return the labels of a namespace.
func NewProxyListeners(proxy []VirtualPod, labelsOf func(namespace string) map[string]string) ProxyListeners {
	var listeners ProxyListeners
	for _, virtual := range proxy {
		for _, l := range virtual.Listeners {
			virtual.Ports = []model.Port{{Name: l.Name, Protocol: l.Protocol, Port: l.Port}}
			pod := virtual.Pod(labelsOf(virtual.Namespace))
			listeners = append(listeners, proxyListener{Listener: l, pod: pod})
		}
	}
	return listeners
}

// Lookup returns the virtual pod and port that stand for the proxy's listening address addr. It returns nil if the
// proxy does not listen on addr.
func (ls ProxyListeners) Lookup(addr netip.AddrPort, protocol model.Protocol) (*Pod, uint16) {
	for _, l := range ls {
		if l.Protocol == protocol && slices.Contains(l.Addrs, addr) {
			return l.pod, l.Port
		}
	}
	return nil, 0
}

// AddListenerRules returns a copy of the policy with extra egress rules. If the policy allows traffic to one of the
// proxy's virtual pods, the extra rules allow the node addresses on which the proxy really listens.
func (ls ProxyListeners) AddListenerRules(policy model.NetworkPolicy) model.NetworkPolicy {
	userRules := slices.Clip(policy.EgressRules) // keeps append from writing to the caller's array
	policy.EgressRules = userRules

	for _, l := range ls {
		targetsListener := func(rule model.PolicyRule) bool { return l.isTargetedBy(rule, policy.Namespace) }
		if !slices.ContainsFunc(userRules, targetsListener) {
			continue
		}
		for _, addr := range l.Addrs {
			policy.EgressRules = append(policy.EgressRules, model.PolicyRule{
				AddedByMinato: true,
				Peers:         []model.PolicyPeer{{CIDR: netip.PrefixFrom(addr.Addr(), addr.Addr().BitLen())}},
				Ports:         []model.PolicyPort{{Protocol: l.Protocol, First: addr.Port(), Last: addr.Port()}},
			})
		}
	}
	return policy
}

// isTargetedBy reports whether an egress rule is clearly meant to allow the listener's pod and port. A rule that allows
// all namespaces, or all of kube-system, does not count, because it is usually meant for DNS.
func (l proxyListener) isTargetedBy(rule model.PolicyRule, namespace string) bool {
	c := Connection{To: Endpoint{Pod: l.pod}, Port: l.Port, Protocol: l.Protocol}
	if c.matchesAnyPort(rule.Ports) != Yes {
		return false
	}

	inDNSNamespace := l.pod.Namespace == model.DNSService.Namespace
	return slices.ContainsFunc(rule.Peers, func(peer model.PolicyPeer) bool {
		if peer.CIDR.IsValid() || l.pod.matchesPeer(peer, namespace) != Yes {
			return false
		}
		// Require a specific pod label, or a specific namespace other than kube-system.
		targetsNamespace := !inDNSNamespace && peer.Namespaces != nil && requiresLabelValue(*peer.Namespaces)
		return requiresLabelValue(peer.Pods) || targetsNamespace
	})
}

// requiresLabelValue reports whether the selector requires some label to have specific values.
func requiresLabelValue(selector model.Selector) bool {
	return slices.ContainsFunc(selector, func(r model.Requirement) bool { return !r.Not && len(r.Values) > 0 })
}
