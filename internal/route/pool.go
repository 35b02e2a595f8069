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

// Pool has the backends behind a port of a Service. It is immutable.
type Pool struct {
	Name     table.PoolName
	Backends []*model.Backend // for new requests, by address
	External ExternalAddr     // takes their place for a Service of type ExternalName
	Excluded []model.ExcludedBackend
	Verdict  model.Verdict  // of model.Select
	Problem  *model.Finding // why there are no backends, if a change of pods cannot help

	canaryProblem *model.Finding // Problem, worded for a canary
}

// Ready reports whether requests have somewhere to go.
func (p *Pool) Ready() bool { return len(p.Backends) > 0 || p.External != ExternalAddr{} }

// Frontend returns the pool's port as a frontend of its Service without an address, or nil. p may be nil.
func (p *Pool) Frontend(s *model.Service) *model.Frontend {
	if p == nil {
		return nil
	}
	if port := findServicePort(s, p.Name, model.TCP); port != nil {
		return &model.Frontend{PortName: port.Name, Protocol: port.Protocol}
	}
	return nil
}

// These phrases say what happens to the requests for a pool with a problem: usually, and if it is a canary's.
const (
	requestsFail     = "get error 503"
	requestsFallBack = "go to the backend of the main Ingress"
)

// setProblem sets the Problem. Without the Service or its port, ingress-nginx gives the same answer. A format that says what
// happens to requests must use requestsFail.
func (p *Pool) setProblem(code model.Code, format string, v ...any) {
	problem := code.Findingf(format, v...).CausedBy("Service", p.Name.Service).SharedIf(code != model.BackendInvalid)
	p.Problem = new(problem)

	problem.Text = model.FormatText(strings.Replace(format, requestsFail, requestsFallBack, 1), v...)
	p.canaryProblem = &problem
}

// problemFor returns the Problem, worded for a canary or for any other user of the pool.
func (p *Pool) problemFor(canary bool) *model.Finding {
	if canary {
		return p.canaryProblem
	}
	return p.Problem
}

// planPool chooses the backends that the node's dataplane would use for the Service's ClusterIP, with its internal
// traffic policy. A headless Service works too. With two IP families, the first one with backends counts, because both
// have the same pods. A node without a name stands for a pod: it serves all nodes, so like ingress-nginx it uses the
// backends of all.
func planPool(n table.PoolName, s *model.Snapshot) *Pool { return planPoolForProtocol(n, model.TCP, s) }

func planPoolForProtocol(n table.PoolName, protocol model.Protocol, s *model.Snapshot) *Pool {
	p := &Pool{Name: n, Verdict: model.Reject}
	svc := s.Service(n.Service)
	switch {
	case n.Host != "":
		p.setExternal(ExternalAddr{n.Host, n.Port}, protocol)
		return p
	case n.Service.Name == "":
		p.setProblem(model.BackendInvalid, "requests "+requestsFail+", because only a Service can be a backend; name one")
		return p
	case svc == nil:
		p.setProblem(model.BackendMissing, "there is no Service %s, so requests for it "+requestsFail+"; create it, or name "+
			"another one", n.Service)
		return p
	case svc.Type == model.TypeExternalName:
		p.planExternalName(svc, protocol)
		return p
	}

	port := findServicePort(svc, n, protocol)
	if port == nil {
		p.setProblem(model.BackendPortMissing, "Service %s has no %s %s; name one of its ports (%s)", n.Service,
			strings.ToUpper(protocol.String()), describePort(n), describeServicePorts(svc, protocol))
		return p
	}

	for _, anyAddr := range addrPerFamily(svc) {
		f := model.Frontend{
			Addr:     netip.AddrPortFrom(anyAddr, port.Port),
			Protocol: protocol,
			Kind:     model.ClusterIP,
			PortName: port.Name,
		}
		if s.Node != nil && s.Node.Name == "" {
			f.Kind = model.LoadBalancer // no traffic policy applies to it from inside
		}

		sel := model.Select(svc, f, s.Node, model.Inside)
		if len(p.Backends) == 0 {
			p.Backends = sel.Backends
			p.Excluded = sel.Excluded
			p.Verdict = sel.Verdict
			if n.Upstream.UseClusterIP && len(svc.ClusterIPs) > 0 && len(p.Backends) > 0 {
				p.Backends = []*model.Backend{{Addr: f.Addr, Protocol: protocol, PortName: port.Name, Ready: true, Serving: true}}
			}
		}
	}
	return p
}

// Ports are the ports at which a proxy takes requests. Zero means that it takes none.
type Ports struct{ HTTP, HTTPS uint16 }

// DefaultPorts are the ports that clients try when a URL has none.
var DefaultPorts = Ports{HTTP: 80, HTTPS: 443}

// IngressPort returns the number that the table has for the Ingresses' port with or without TLS.
func IngressPort(tls bool) uint16 {
	if tls {
		return ingress.HTTPSPort
	}
	return ingress.HTTPPort
}

// withoutProxies leaves out backends that are Ingress proxies, because their requests would return forever, and
// a written address with one of their inner ports.
func (p *Pool) withoutProxies(nodes map[netip.Addr]bool) *Pool {
	if a, _ := netip.ParseAddr(strings.TrimSuffix(p.External.Host, ".")); nodes[a] && isReservedTargetPort(p.External.Port) {
		p.rejectInternalPort()
	}

	proxy := func(b *model.Backend) bool {
		return (b.Addr.Port() == DefaultPorts.HTTP || b.Addr.Port() == DefaultPorts.HTTPS) && nodes[b.Addr.Addr()]
	}
	if !slices.ContainsFunc(p.Backends, proxy) {
		return p
	}

	var others []*model.Backend
	for _, b := range p.Backends {
		if proxy(b) {
			p.Excluded = append(p.Excluded, model.ExcludedBackend{Backend: b, Reason: model.IngressProxy})
		} else {
			others = append(others, b)
		}
	}

	p.Backends = others
	if len(others) == 0 {
		p.Verdict = model.Reject
		p.setProblem(model.BackendInvalid, "requests for Service %s "+requestsFail+", because its endpoints are the Ingress "+
			"proxies themselves; name the Service that the requests are for", p.Name.Service)
	}
	return p
}

func findServicePort(svc *model.Service, n table.PoolName, protocol model.Protocol) *model.Port {
	i := slices.IndexFunc(svc.Ports, func(p model.Port) bool {
		return p.Protocol == protocol && ((n.PortName != "" && p.Name == n.PortName) ||
			(n.PortName == "" && (p.Port == n.Port || n.Port == 0)) || (n.AllowTargetPort && p.TargetPort == n.ServicePort()))
	})
	if i < 0 {
		return nil
	}
	return &svc.Ports[i]
}

func addrPerFamily(svc *model.Service) []netip.Addr {
	if len(svc.ClusterIPs) > 0 {
		return svc.ClusterIPs
	}
	return []netip.Addr{netip.IPv4Unspecified(), netip.IPv6Unspecified()}
}

func describePort(n table.PoolName) string {
	if n.PortName != "" {
		return fmt.Sprintf("port %q", n.PortName)
	}
	if n.Port == 0 {
		return "port"
	}
	return fmt.Sprintf("port %d", n.Port)
}

func describeServicePorts(svc *model.Service, protocol model.Protocol) string {
	var all []string
	for _, p := range svc.Ports {
		if p.Protocol == protocol {
			all = append(all, strings.TrimSpace(fmt.Sprintf("%d %s", p.Port, p.Name)))
		}
	}
	return cmp.Or(strings.Join(all, ", "), "it has none")
}
