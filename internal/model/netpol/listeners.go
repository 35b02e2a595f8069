package netpol

import (
	"net/netip"
	"slices"

	"minato/internal/model"
)

// Listener is a port of an IngressClass, with the addresses at which the node proxies serve it.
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

// serviceListeners returns the HTTP, HTTPS and stream ports of the Service that exposes a class. The endpoints of that
// Service are the node addresses and ports on which the proxy listens.
func serviceListeners(s *model.Snapshot, name model.ServiceName, streams []model.Stream) []Listener {
	svc := s.Service(name)
	// The endpoints of a Service with a selector are real pods, which policies can match directly.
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

// ProxyListeners maps the proxy's listening addresses to virtual pods. The proxy of `minato up` listens on node
// addresses, but egress rules that were written for the pods of an Ingress controller should still reach it.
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

// Lookup returns the virtual pod and the port that a rule must match to allow a connection to addr. It returns nil if
// the proxy does not listen on addr.
func (ls ProxyListeners) Lookup(addr netip.AddrPort, protocol model.Protocol) (*Pod, uint16) {
	for _, l := range ls {
		if l.Protocol == protocol && slices.Contains(l.Addrs, addr) {
			return l.pod, l.Port
		}
	}
	return nil, 0
}

// Expand returns a copy of the policy that can also reach the proxy at its node addresses. For each listener whose
// virtual pod an egress rule selects, it adds Implied egress rules for the listener's addresses.
func (ls ProxyListeners) Expand(policy model.NetworkPolicy) model.NetworkPolicy {
	userRules := slices.Clip(policy.EgressRules) // so that append copies the caller's slice
	policy.EgressRules = userRules

	for _, l := range ls {
		targetsListener := func(rule model.PolicyRule) bool { return l.isTargetedBy(rule, policy.Namespace) }
		if !slices.ContainsFunc(userRules, targetsListener) {
			continue
		}
		for _, addr := range l.Addrs {
			policy.EgressRules = append(policy.EgressRules, model.PolicyRule{
				Implied: true,
				Peers:   []model.PolicyPeer{{CIDR: netip.PrefixFrom(addr.Addr(), addr.Addr().BitLen())}},
				Ports:   []model.PolicyPort{{Protocol: l.Protocol, First: addr.Port(), Last: addr.Port()}},
			})
		}
	}
	return policy
}

// isTargetedBy reports whether an egress rule deliberately selects the listener's pod and port. Matching is not enough,
// because a rule for all namespaces, or for all of kube-system, is usually meant for DNS.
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
		// The peer must name the pod by a label value, or name its namespace if that is not the one of DNS.
		targetsNamespace := !inDNSNamespace && peer.Namespaces != nil && requiresLabelValue(*peer.Namespaces)
		return requiresLabelValue(peer.Pods) || targetsNamespace
	})
}

// requiresLabelValue reports whether the selector requires some label to have specific values.
func requiresLabelValue(selector model.Selector) bool {
	return slices.ContainsFunc(selector, func(r model.Requirement) bool { return !r.Not && len(r.Values) > 0 })
}
