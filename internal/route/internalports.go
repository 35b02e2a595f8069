package route

import (
	"net/netip"

	"minato/internal/model"
)

// internalPortSet tracks the ports of minato itself, which an ExternalName or URL must not point to. The proxies
// connect from inside the cluster, so an external client could otherwise use them to bypass firewalls and source
// ranges.
type internalPortSet struct {
	// counts holds how many Services block each address and port. Two kinds of key are special: IP:0 marks the IP of a
	// proxy, and a key without an IP blocks a node port on every node.
	counts model.OrderedMap[netip.AddrPort, int]
}

// adjustForService adds delta to the counts of all internal ports of a Service, which may be nil.
func (s *internalPortSet) adjustForService(svc *model.Service, delta int) {
	if svc == nil {
		return
	}
	// A key without an address blocks the port on every node.
	if svc.HealthCheckNodePort != 0 {
		s.adjustCount(netip.Addr{}, svc.HealthCheckNodePort, delta)
	}

	isProxy := svc.IsDedicatedProxyService()
	isDNS := svc.Name == model.DNSService
	if !isProxy && !isDNS {
		return
	}

	// Mark the IP of each proxy (as IP:0), and block the metrics port of each DNS pod.
	for backend := range svc.AllBackends() {
		if isProxy {
			s.adjustCount(backend.Addr.Addr(), 0, delta)
		} else {
			s.adjustCount(backend.Addr.Addr(), model.DNSMetricsPort, delta)
		}
	}

	// Source ranges admit the proxies at node ports and ClusterIPs. So block those too, for a proxy Service that restricts
	// its clients and for the metrics port of the DNS Service.
	isRestricted := (isProxy && len(svc.SourceRanges) > 0) || svc.IsInternalGatewayService()
	for _, port := range svc.Ports {
		if isRestricted || (isDNS && port.Port == model.DNSMetricsPort) {
			s.adjustCount(netip.Addr{}, port.NodePort, delta)
			for _, clusterIP := range svc.ClusterIPs {
				s.adjustCount(clusterIP, port.Port, delta)
			}
		}
	}
}

func (s *internalPortSet) adjustCount(addr netip.Addr, port uint16, delta int) {
	key := netip.AddrPortFrom(addr, port)
	count, _ := s.counts.Get(key)
	count += delta
	if count == 0 {
		s.counts = s.counts.Delete(key)
	} else {
		s.counts = s.counts.Set(key, count)
	}
}

func (s *internalPortSet) contains(addr netip.Addr, port uint16) bool {
	_, ok := s.counts.Get(netip.AddrPortFrom(addr, port))
	return ok
}

// isStatusPort reports whether minato serves metrics or health checks on port. These ports are blocked on every
// address, because minato may listen on any address of a node or pod, and no proxy knows all of them.
func isStatusPort(port uint16) bool {
	return port == model.MetricsPort || port == model.HealthPort || port == model.AlternateHealthPort
}

// isReservedTargetPort reports whether the proxies reserve port as a target port for Gateways or classes.
func isReservedTargetPort(port uint16) bool {
	return model.IsGatewayTargetPort(int(port)) || model.IsClassTargetPort(int(port))
}

// The default ports of the DNS plugins health and ready.
const (
	dnsHealthPort = 8080
	dnsReadyPort  = 8181
)

// IsInternalPort reports whether target is a TCP port of minato itself, which no ExternalName or URL may lead to.
// isLocal is true if the address belongs to the calling proxy.
func (p *Plan) IsInternalPort(target netip.AddrPort, isLocal bool) bool {
	addr, port := target.Addr(), target.Port()
	if isStatusPort(port) || p.internalPorts.contains(addr, port) {
		return true
	}

	// Node ports are blocked on every address, because a node may have more addresses than its Node object lists.
	if p.internalPorts.contains(netip.Addr{}, port) {
		return true
	}

	// Ports 8080 and 8181 are common in other pods, so block them only on DNS pods. A DNS pod is recognized by its blocked
	// metrics port.
	if port == dnsHealthPort || port == dnsReadyPort {
		isDNSPod := !p.nodeAddrs[addr] && p.internalPorts.contains(addr, model.DNSMetricsPort)
		return isDNSPod
	}

	// The target ports of Gateways, classes and tcp-services are blocked only on the IPs of proxies.
	isProxy := isLocal || p.nodeAddrs[addr] || p.internalPorts.contains(addr, 0)
	return isProxy && (isReservedTargetPort(port) || model.IsStreamTargetPort(p.snapshot.TakenOverConfigs, port))
}

// IsNodeAddr reports whether addr belongs to any node.
func (p *Plan) IsNodeAddr(addr netip.Addr) bool { return p.nodeAddrs[addr] }

// rejectInternalPort clears the pool's external address because it is a port of minato itself, and records the problem.
func (p *Pool) rejectInternalPort() {
	p.setProblem(model.BackendInvalid,
		"requests for %s "+requestsFailText+", because %s is a port of minato itself; name another one", p.Name, p.External)
	p.External = ExternalAddr{}
	p.Verdict = model.Reject
}
