package route

import (
	"cmp"
	"fmt"
	"net/netip"
	"net/url"
	"slices"
	"strconv"
	"strings"

	"minato/internal/model"
	"minato/internal/route/ingress"
	"minato/internal/route/table"
	"minato/internal/text/tld"
)

// ExternalAddr is a server that is identified by a host name or an IP address rather than by endpoints.
type ExternalAddr struct {
	Host string // in lower case; empty in the zero value, which means no server
	Port uint16
}

func (e ExternalAddr) String() string {
	if strings.Contains(e.Host, ":") {
		return fmt.Sprintf("[%s]:%d", e.Host, e.Port)
	}
	return fmt.Sprintf("%s:%d", e.Host, e.Port)
}

// ParseServerURL parses an http or https URL without a path into the server's address and the protocol to use.
func ParseServerURL(rawURL string) (addr ExternalAddr, upstream model.Upstream, err error) {
	u, err := url.Parse(rawURL)
	if err != nil {
		return addr, upstream, err
	}

	host := strings.ToLower(u.Hostname())
	var defaultPort string
	switch u.Scheme {
	case "http":
		defaultPort = "80"
	case "https":
		defaultPort = "443"
		upstream = model.Upstream{Protocol: model.HTTPS, ServerName: host}
	default:
		return addr, upstream, fmt.Errorf("unsupported protocol %q", u.Scheme)
	}

	port, err := strconv.ParseUint(cmp.Or(u.Port(), defaultPort), 10, 16)
	return ExternalAddr{Host: host, Port: uint16(port)}, upstream, err
}

// planExternalName points the pool at the external name of a Service. As in ingress-nginx, the Service need not list a
// port that is given by number. If it does list the port, its targetPort is used.
func (p *Pool) planExternalName(svc *model.Service, protocol model.Protocol) {
	// Look the port up only by its own name or number, never by its targetPort.
	name := p.Name
	name.AllowTargetPort = false
	number := name.Port
	if port := findServicePort(svc, name, protocol); port != nil {
		target, _ := strconv.ParseUint(port.TargetPort, 10, 16) // 0 for a named port
		number = cmp.Or(uint16(target), port.Port)
		p.ServicePort = port.Port
	}

	host := strings.ToLower(svc.ExternalName)
	switch {
	case name.NoExternalNames:
		p.setProblem(model.BackendInvalid, "Service %s has type ExternalName, which the flag "+
			"--disable-svc-external-name forbids; name a Service with a selector", name.Service)
	case isForbiddenExternalName(host):
		p.setProblem(model.BackendInvalid, "Service %s is a name for %q, which only the node itself may reach; give it "+
			"another externalName", name.Service, svc.ExternalName)
	case number == 0:
		p.setProblem(model.BackendInvalid, "Service %s has no %s; name the port by its number",
			name.Service, describePort(name))
	default:
		p.setExternal(ExternalAddr{Host: host, Port: number}, protocol)
	}
}

// AddrToResolve returns p.External, with a final dot if Resolve must not try it as NAME.NAMESPACE. Otherwise the owner
// of a namespace "com" would get the requests for example.com. ingress-nginx does try that, and so do its classes.
func (p *Pool) AddrToResolve() ExternalAddr {
	addr := p.External
	_, lastLabel, hasDot := strings.CutLast(addr.Host, ".")
	mayBeOutsideName := hasDot && lastLabel != "" && lastLabel != p.Name.Service.Namespace && tld.IsKnown(lastLabel)
	if mayBeOutsideName && p.Name.Service.Name != "" && !p.Name.SearchesNamespaces {
		addr.Host += "."
	}
	return addr
}

// isForbiddenExternalName reports whether a lower-case host is empty, is localhost, or is an IP address that only the
// node itself may reach.
func isForbiddenExternalName(host string) bool {
	host = strings.TrimSuffix(host, ".")
	if host == "" || host == "localhost" {
		return true
	}
	addr, err := netip.ParseAddr(host)
	return err == nil && !model.IsAllowedUpstreamAddr(addr)
}

// setExternal points the pool at an external server, unless the port is one of minato's status ports.
func (p *Pool) setExternal(addr ExternalAddr, protocol model.Protocol) {
	p.External = addr
	p.Verdict = model.Forward
	if protocol == model.TCP && isStatusPort(addr.Port) {
		p.rejectInternalPort()
	}
}

// Resolution is the result of resolving a host name within the cluster.
type Resolution struct {
	IsService bool             // the name belongs to a Service, or to one of its pods
	Addrs     []netip.AddrPort // the endpoints behind the name
	External  ExternalAddr     // a name or IP to resolve outside the cluster; zero for a cluster name
}

// maxExternalNameHops limits the length of a chain of ExternalName Services.
const maxExternalNameHops = 8

// Resolve maps the DNS name of a Service to its endpoints, as cluster DNS and the Service's ClusterIP would together.
// If useSearchDomains is set, it also accepts the short names that pods can use, such as NAME.NAMESPACE.
func (p *Plan) Resolve(addr ExternalAddr, protocol model.Protocol, domain string, useSearchDomains bool) Resolution {
	var result Resolution
	// Each iteration follows one ExternalName Service.
	for range maxExternalNameHops {
		name, pod, ok := ParseServiceHost(addr.Host, domain)
		// Like a pod's resolver, try NAME.NAMESPACE as a Service name, unless a trailing dot makes the host absolute. Keep
		// the result only if that Service exists.
		if !ok && useSearchDomains && !strings.HasSuffix(addr.Host, ".") {
			name, pod, ok = ParseServiceHost(addr.Host+".svc", domain)
			ok = ok && p.snapshot.Service(name) != nil
		}
		if !ok {
			result.External = addr
			return result
		}

		result.IsService = true
		svc := p.snapshot.Service(name)
		if svc == nil {
			return result
		}
		if svc.Type != model.TypeExternalName || pod != "" {
			result.Addrs = p.resolveEndpoints(svc, pod, addr.Port, protocol)
			return result
		}

		// DNS follows a CNAME without applying search domains.
		addr.Host = strings.ToLower(svc.ExternalName)
		useSearchDomains = false
	}
	return result
}

// resolveEndpoints returns the addresses behind a port of a Service. If pod is set, it returns only the addresses of
// the pod with that hostname. DNS returns pod IPs for a pod or a headless Service, so in those cases the Service need
// not list the port.
func (p *Plan) resolveEndpoints(svc *model.Service, pod string, port uint16, protocol model.Protocol) []netip.AddrPort {
	// Use the ClusterIP for a Gateway's Service, because its endpoints are internal ports of the proxies, which are
	// blocked.
	name := table.PoolName{
		Service:  svc.Name,
		Port:     port,
		Upstream: model.Upstream{UseClusterIP: svc.IsDedicatedProxyService()},
	}

	var addrs []netip.AddrPort
	if pod == "" && findServicePort(svc, name, protocol) != nil {
		for _, backend := range planPoolForProtocol(name, protocol, p.snapshot).Backends {
			addrs = append(addrs, backend.Addr)
		}
		return addrs
	}
	if pod == "" && !svc.Headless {
		return nil
	}

	// For a pod or a headless Service, DNS returns pod IPs. A pod without a hostname is named after its IP, as in
	// "10-0-0-1".
	dashed := strings.NewReplacer(".", "-", ":", "-")
	for backend := range svc.AllBackends() {
		if !backend.Ready {
			continue
		}
		ip := backend.Addr.Addr()
		if pod == "" || pod == cmp.Or(backend.Hostname, dashed.Replace(ip.String())) {
			addrs = append(addrs, netip.AddrPortFrom(ip, port))
		}
	}

	slices.SortFunc(addrs, netip.AddrPort.Compare)
	return slices.Compact(addrs)
}

// HasHost reports whether a namespace has Ingress rules for exactly this host name at the plan's address.
func (p *Plan) HasHost(namespace, name string) bool {
	host := p.Port(ingress.HTTPPort).Host(name)
	if host == nil || host.Name != name {
		return false
	}
	return slices.ContainsFunc(host.AllRules(), func(r *table.Rule) bool { return r.Source.Namespace == namespace })
}

// ParseServiceHost parses the DNS name of a Service or of one of its pods: [POD.]NAME.NAMESPACE.svc, optionally
// followed by the cluster domain. It accepts cluster.local in every cluster, because Helm charts use it by default.
func ParseServiceHost(host, domain string) (name model.ServiceName, pod string, ok bool) {
	host = strings.ToLower(strings.TrimSuffix(host, "."))
	domain = strings.ToLower(strings.Trim(domain, "."))
	// Strip the cluster domain. If that does not leave a name that ends in ".svc", try cluster.local instead.
	short, inDomain := strings.CutSuffix(host, "."+domain)
	if !inDomain || !strings.HasSuffix(short, ".svc") {
		short = strings.TrimSuffix(host, ".cluster.local")
	}

	labels := strings.Split(short, ".")
	if len(labels) == 4 {
		pod = labels[0]
		labels = labels[1:]
	}
	if len(labels) != 3 || labels[2] != "svc" {
		return name, "", false
	}
	return model.ServiceName{Namespace: labels[1], Name: labels[0]}, pod, true
}
