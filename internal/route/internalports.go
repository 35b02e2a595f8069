package route

import (
	"net/netip"

	"minato/internal/model"
)

// internalPortSet finds the ports of minato that no name may lead to. The proxies connect from inside of the cluster, so
// outsiders would get past firewalls and source ranges.
type internalPortSet struct {
	// counts has the number of Services for each key. A key without a port is the address of a proxy, and one without an
	// address is a port of every node.
	counts model.OrderedMap[netip.AddrPort, int]
}

// adjustForService adds or subtracts the ports of a Service, which may be nil.
func (p *internalPortSet) adjustForService(svc *model.Service, by int) {
	count := func(a netip.Addr, port uint16) {
		key := netip.AddrPortFrom(a, port)
		if n, _ := p.counts.Get(key); n+by == 0 {
			p.counts = p.counts.Delete(key)
		} else {
			p.counts = p.counts.Set(key, n+by)
		}
	}
	if svc == nil {
		return
	}
	if svc.HealthCheckNodePort != 0 {
		count(netip.Addr{}, svc.HealthCheckNodePort)
	}

	front := svc.IsDedicatedProxyService()
	dns := svc.Name == model.DNSService
	if !front && !dns {
		return
	}

	for b := range svc.AllBackends() {
		if front {
			count(b.Addr.Addr(), 0)
		} else {
			count(b.Addr.Addr(), model.DNSMetricsPort)
		}
	}

	for _, port := range svc.Ports {
		if (front && len(svc.SourceRanges) > 0) || svc.IsInternalGatewayService() ||
			(dns && port.Port == model.DNSMetricsPort) {
			count(netip.Addr{}, port.NodePort) // source ranges do not apply there, or at a ClusterIP
			for _, a := range svc.ClusterIPs {
				count(a, port.Port)
			}
		}
	}
}

func (p *internalPortSet) contains(a netip.Addr, port uint16) bool {
	_, has := p.counts.Get(netip.AddrPortFrom(a, port))
	return has
}

// isStatusPort reports whether minato has its metrics or its health at a port. It may listen there on any address of a
// node or a pod, and no proxy knows them all.
func isStatusPort(port uint16) bool {
	return port == model.MetricsPort || port == model.HealthPort || port == model.AlternateHealthPort
}

// isReservedTargetPort reports whether a port of the proxies is reserved for Gateways or classes.
func isReservedTargetPort(port uint16) bool {
	return model.IsGatewayTargetPort(int(port)) || model.IsClassTargetPort(int(port))
}

// IsInternalPort reports whether a TCP port is one of minato's own, to which no ExternalName and no URL may lead. own
// says that the proxy itself has the address.
func (p *Plan) IsInternalPort(at netip.AddrPort, own bool) bool {
	a := at.Addr()
	port := at.Port()
	switch {
	case isStatusPort(port), p.internalPorts.contains(a, port),
		p.internalPorts.contains(netip.Addr{}, port): // at any address, because a node has more than its Node object lists
		return true
	case port == 8080 || port == 8181: // the defaults of the plugins health and ready
		return !p.nodeAddrs[a] && p.internalPorts.contains(a, model.DNSMetricsPort)
	}
	proxy := own || p.nodeAddrs[a] || p.internalPorts.contains(a, 0)
	return proxy && (isReservedTargetPort(port) || model.IsStreamTargetPort(p.snapshot.TakenOverConfigs, port))
}

// IsNodeAddr reports whether a node has an address.
func (p *Plan) IsNodeAddr(a netip.Addr) bool { return p.nodeAddrs[a] }

// rejectInternalPort takes the name from a pool that leads to a port of minato.
func (p *Pool) rejectInternalPort() {
	p.setProblem(model.BackendInvalid, "requests for %s "+requestsFail+", because %s is a port of minato itself; name "+
		"another one", p.Name, p.External)
	p.External = ExternalAddr{}
	p.Verdict = model.Reject
}
