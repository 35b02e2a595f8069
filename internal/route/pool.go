package route

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"minato/internal/model"
	"minato/internal/route/ingress"
	"minato/internal/route/table"
)

// Pool holds the backends behind one port of a Service. It is immutable.
type Pool struct {
	Name        table.PoolName
	Backends    []*model.Backend // the backends for new requests, sorted by address
	External    ExternalAddr     // used instead of Backends for an ExternalName Service or a proxy_pass host
	Excluded    []model.ExcludedBackend
	Verdict     model.Verdict  // whether traffic is forwarded to the backends or refused
	ServicePort uint16         // the number of the port that Name refers to; 0 if the Service has no such port
	Problem     *model.Finding // why there are no backends, if the cause is configuration rather than pods

	canaryProblem *model.Finding // like Problem, but says that requests go to the main Ingress instead
}

// Ready reports whether the pool has at least one backend or an external address.
func (p *Pool) Ready() bool { return len(p.Backends) > 0 || p.External != ExternalAddr{} }

// Frontend returns a frontend with only the port name and protocol that the pool uses in svc. It returns nil if p is
// nil, or if svc has no such TCP port.
func (p *Pool) Frontend(svc *model.Service) *model.Frontend {
	if p == nil {
		return nil
	}
	if port := findServicePort(svc, p.Name, model.TCP); port != nil {
		return &model.Frontend{PortName: port.Name, Protocol: port.Protocol}
	}
	return nil
}

// These phrases describe what happens to the requests for a pool that has a problem.
const (
	requestsFailText     = "get error 503"                         // for an ordinary backend
	requestsFallBackText = "go to the backend of the main Ingress" // for a canary
)

// setProblem records why the pool has no backends. It also derives the message for canaries, by replacing
// requestsFailText in format with requestsFallBackText. A missing Service or port is marked as Shared, which means that
// ingress-nginx has the same problem.
func (p *Pool) setProblem(code model.Code, format string, args ...any) {
	problem := code.Findingf(format, args...).CausedBy("Service",
		p.Name.Service).AlsoInReplacedIf(code != model.BackendInvalid)
	p.Problem = new(problem)

	canaryFormat := strings.Replace(format, requestsFailText, requestsFallBackText, 1)
	problem.Text = model.FormatText(canaryFormat, args...)
	p.canaryProblem = &problem
}

func (p *Pool) problemFor(isCanary bool) *model.Finding {
	if isCanary {
		return p.canaryProblem
	}
	return p.Problem
}

// planPool computes the pool for a TCP port.
func planPool(name table.PoolName, s *model.Snapshot) *Pool {
	return planPoolForProtocol(name, model.TCP, s)
}

// planPoolForProtocol computes a pool. If the name leads to no usable Service port, the pool's Problem says why.
func planPoolForProtocol(name table.PoolName, protocol model.Protocol, s *model.Snapshot) *Pool {
	pool := &Pool{Name: name, Verdict: model.Reject}
	svc := s.Service(name.Service)
	switch {
	case name.Host != "": // a proxy_pass target that is given by host name or address
		pool.setExternal(ExternalAddr{Host: name.Host, Port: name.Port}, protocol)
		return pool
	case name.Service.Name == "":
		pool.setProblem(model.BackendInvalid,
			"requests "+requestsFailText+", because only a Service can be a backend; name one")
		return pool
	case svc == nil:
		pool.setProblem(model.BackendMissing,
			"there is no Service %s, so requests for it "+requestsFailText+"; create it, or name another one", name.Service)
		return pool
	case svc.Type == model.TypeExternalName:
		pool.planExternalName(svc, protocol)
		return pool
	}

	port := findServicePort(svc, name, protocol)
	if port == nil {
		pool.setProblem(model.BackendPortMissing, "Service %s has no %s %s; name one of its ports (%s)",
			name.Service, strings.ToUpper(protocol.String()), describePort(name), describeServicePorts(svc, protocol))
		return pool
	}

	pool.ServicePort = port.Port
	pool.selectBackends(svc, port, s.Node)
	return pool
}

// selectBackends chooses the backends that the node's dataplane would use for the Service's ClusterIP, respecting its
// internal traffic policy. Headless Services work too. For a dual-stack Service, it uses the first IP family that has
// backends, because both families have the same pods.
//
// If node has no name, the proxy runs in a pod and serves the whole cluster. Like ingress-nginx, it then uses the
// backends on all nodes.
func (p *Pool) selectBackends(svc *model.Service, port *model.Port, node *model.Node) {
	for _, addr := range addrPerFamily(svc) {
		frontend := model.Frontend{
			Addr:     netip.AddrPortFrom(addr, port.Port),
			Protocol: port.Protocol,
			Kind:     model.ClusterIP,
			PortName: port.Name,
		}
		if node != nil && node.Name == "" {
			frontend.Kind = model.LoadBalancer // select from all nodes, ignoring internalTrafficPolicy
		}

		p.setSelection(model.Select(svc, frontend, node, model.Inside))
		if len(p.Backends) == 0 {
			continue
		}

		// With service-upstream, the ClusterIP replaces the endpoints, provided that there are any.
		if p.Name.Upstream.UseClusterIP && len(svc.ClusterIPs) > 0 {
			p.Backends = []*model.Backend{
				{Addr: frontend.Addr, Protocol: port.Protocol, PortName: port.Name, Ready: true, Serving: true},
			}
		}
		return
	}
}

func (p *Pool) setSelection(selection model.Selection) {
	p.Backends = selection.Backends
	p.Excluded = selection.Excluded
	p.Verdict = selection.Verdict
}

// Ports are the ports on which a proxy accepts requests. Zero means that it does not listen for that protocol.
type Ports struct{ HTTP, HTTPS uint16 }

// DefaultPorts are the ports that clients use when a URL has none.
var DefaultPorts = Ports{HTTP: 80, HTTPS: 443}

// IngressPort returns the port number that the route table uses for Ingresses: 443 with TLS, and 80 without.
func IngressPort(tls bool) uint16 {
	if tls {
		return ingress.HTTPSPort
	}
	return ingress.HTTPPort
}

// excludeProxyBackends removes the backends that are Ingress proxies themselves, because requests to them would loop
// forever. It also rejects an external address that is one of the proxies' target ports on a node. It modifies and
// returns p.
func (p *Pool) excludeProxyBackends(nodeAddrs map[netip.Addr]bool) *Pool {
	// externalIP is the zero address if the external host is a name, or if there is none.
	externalIP, _ := netip.ParseAddr(strings.TrimSuffix(p.External.Host, "."))
	if nodeAddrs[externalIP] && isReservedTargetPort(p.External.Port) {
		p.rejectInternalPort()
	}

	isProxy := func(b *model.Backend) bool {
		port := b.Addr.Port()
		return (port == DefaultPorts.HTTP || port == DefaultPorts.HTTPS) && nodeAddrs[b.Addr.Addr()]
	}
	if !slices.ContainsFunc(p.Backends, isProxy) {
		return p
	}

	var remaining []*model.Backend
	for _, b := range p.Backends {
		if isProxy(b) {
			p.Excluded = append(p.Excluded, model.ExcludedBackend{Backend: b, Reason: model.IngressProxy})
		} else {
			remaining = append(remaining, b)
		}
	}
	p.Backends = remaining

	if len(remaining) == 0 {
		p.Verdict = model.Reject
		p.setProblem(model.BackendInvalid, "requests for Service %s "+requestsFailText+", because its endpoints are the "+
			"Ingress proxies themselves; name the Service that the requests are for", p.Name.Service)
	}
	return p
}

// findServicePort returns the first port of svc that has this protocol and matches the pool name, or nil.
func findServicePort(svc *model.Service, name table.PoolName, protocol model.Protocol) *model.Port {
	for i := range svc.Ports {
		port := &svc.Ports[i]
		if port.Protocol == protocol && portMatches(port, name) {
			return port
		}
	}
	return nil
}

// portMatches reports whether a pool name refers to port. A pool name without a port name or number matches any port.
func portMatches(port *model.Port, name table.PoolName) bool {
	switch {
	case name.PortName != "" && port.Name == name.PortName:
		return true
	case name.PortName == "" && (port.Port == name.Port || name.Port == 0):
		return true
	}
	return name.AllowTargetPort && port.TargetPort == name.ServicePort()
}

// addrPerFamily returns the ClusterIPs of a Service. If it has none, it returns the unspecified address of each IP
// family, so that callers can try both.
func addrPerFamily(svc *model.Service) []netip.Addr {
	if len(svc.ClusterIPs) > 0 {
		return svc.ClusterIPs
	}
	return []netip.Addr{netip.IPv4Unspecified(), netip.IPv6Unspecified()}
}

func describePort(name table.PoolName) string {
	if name.PortName != "" {
		return fmt.Sprintf("port %q", name.PortName)
	}
	if name.Port == 0 {
		return "port"
	}
	return fmt.Sprintf("port %d", name.Port)
}

func describeServicePorts(svc *model.Service, protocol model.Protocol) string {
	var ports []string
	for _, port := range svc.Ports {
		if port.Protocol == protocol {
			ports = append(ports, strings.TrimSpace(fmt.Sprintf("%d %s", port.Port, port.Name)))
		}
	}
	return cmp.Or(strings.Join(ports, ", "), "it has none")
}
