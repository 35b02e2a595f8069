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
	"minato/internal/route/table"
)

// ExternalAddr is a server that is known by a name or an address, and not by endpoints.
type ExternalAddr struct {
	Host string // in lower case; empty: there is none
	Port uint16
}

func (e ExternalAddr) String() string {
	if strings.Contains(e.Host, ":") {
		return fmt.Sprintf("[%s]:%d", e.Host, e.Port)
	}
	return fmt.Sprintf("%s:%d", e.Host, e.Port)
}

// ParseServerURL reads a URL without a path.
func ParseServerURL(address string) (name ExternalAddr, upstream model.Upstream, err error) {
	u, err := url.Parse(address)
	if err != nil {
		return name, upstream, err
	}

	host := strings.ToLower(u.Hostname())
	number := cmp.Or(u.Port(), "80")
	switch u.Scheme {
	case "https":
		upstream = model.Upstream{Protocol: model.HTTPS, ServerName: host}
		number = cmp.Or(u.Port(), "443")
	case "http":
	default:
		return name, upstream, fmt.Errorf("unsupported protocol %q", u.Scheme)
	}

	port, err := strconv.ParseUint(number, 10, 16)
	return ExternalAddr{Host: host, Port: uint16(port)}, upstream, err
}

// planExternalName lets a pool lead to the name of an ExternalName Service. As in ingress-nginx, the Service need not list
// a port that is given by its number. If it does, the target port counts.
func (p *Pool) planExternalName(svc *model.Service, protocol model.Protocol) {
	n := p.Name
	host := strings.ToLower(svc.ExternalName)
	number := n.Port
	n.AllowTargetPort = false
	if port := findServicePort(svc, n, protocol); port != nil {
		target, _ := strconv.ParseUint(port.TargetPort, 10, 16) // 0 for a name
		number = cmp.Or(uint16(target), port.Port)
	}

	bare := strings.TrimSuffix(host, ".")
	switch addr, err := netip.ParseAddr(bare); {
	case n.NoExternalNames:
		p.setProblem(model.BackendInvalid, "Service %s has type ExternalName, which the flag --disable-svc-external-name forbids; "+
			"name a Service with a selector", n.Service)
	case bare == "" || bare == "localhost" || (err == nil && !model.IsAllowedUpstreamAddr(addr)):
		p.setProblem(model.BackendInvalid, "Service %s is a name for %q, which only the node itself may reach; give it another "+
			"externalName", n.Service, svc.ExternalName)
	case number == 0:
		p.setProblem(model.BackendInvalid, "Service %s has no %s; name the port by its number", n.Service, describePort(n))
	default:
		p.setExternal(ExternalAddr{host, number}, protocol)
	}
}

func (p *Pool) setExternal(e ExternalAddr, protocol model.Protocol) {
	p.External = e
	p.Verdict = model.Forward
	if protocol == model.TCP && isStatusPort(e.Port) {
		p.rejectInternalPort()
	}
}

// Resolution says where a name leads.
type Resolution struct {
	IsService bool             // it is the name of a Service, or of one of its pods
	Addrs     []netip.AddrPort // the endpoints behind it
	External  ExternalAddr     // the name or address to look up instead; zero if the cluster has the answer
}

// maxExternalNameHops bounds a chain of ExternalName Services.
const maxExternalNameHops = 8

// Resolve answers for the names of Services as the cluster's DNS and the Service's address would together. With search,
// it also knows the short names that a pod finds by its search domains, such as NAME.NAMESPACE.
func (p *Plan) Resolve(e ExternalAddr, protocol model.Protocol, domain string, search bool) (l Resolution) {
	for range maxExternalNameHops {
		name, pod, ok := ParseServiceHost(e.Host, domain)
		if !ok && search && !strings.HasSuffix(e.Host, ".") {
			name, pod, ok = ParseServiceHost(e.Host+".svc", domain)
			ok = ok && p.snapshot.Service(name) != nil
		}
		if !ok {
			l.External = e
			return l
		}

		l.IsService = true
		svc := p.snapshot.Service(name)
		if svc == nil {
			return l
		}
		if svc.Type != model.TypeExternalName || pod != "" {
			l.Addrs = p.resolveEndpoints(svc, pod, e.Port, protocol)
			return l
		}

		// DNS follows an alias without search domains
		e.Host = strings.ToLower(svc.ExternalName)
		search = false
	}
	return l
}

// resolveEndpoints returns the addresses behind a port of a Service, or only those of the pod with a host name. DNS gives the
// addresses of the pods for these and for headless Services, so the Service need not list the port.
func (p *Plan) resolveEndpoints(svc *model.Service, pod string, port uint16, protocol model.Protocol) (all []netip.AddrPort) {
	// The endpoints of a Gateway are inner ports, so only its ClusterIP can lead there.
	n := table.PoolName{
		Service:  svc.Name,
		Port:     port,
		Upstream: model.Upstream{UseClusterIP: svc.IsDedicatedProxyService()},
	}
	if pod == "" && findServicePort(svc, n, protocol) != nil {
		for _, b := range planPoolForProtocol(n, protocol, p.snapshot).Backends {
			all = append(all, b.Addr)
		}
		return all
	}

	if pod == "" && !svc.Headless {
		return nil
	}

	dashed := strings.NewReplacer(".", "-", ":", "-")
	for b := range svc.AllBackends() {
		if b.Ready && (pod == "" || pod == cmp.Or(b.Hostname, dashed.Replace(b.Addr.Addr().String()))) {
			all = append(all, netip.AddrPortFrom(b.Addr.Addr(), port))
		}
	}

	slices.SortFunc(all, netip.AddrPort.Compare)
	return slices.Compact(all)
}

// HasHost reports whether a namespace has rules for exactly this host at the plan's address.
func (p *Plan) HasHost(namespace, name string) bool {
	h := p.Port(IngressPort(false)).Host(name)
	return h != nil && h.Name == name &&
		slices.ContainsFunc(h.AllRules(), func(r *table.Rule) bool { return r.Source.Namespace == namespace })
}

// ParseServiceHost reads the DNS name of a Service or of one of its pods: [POD.]NAME.NAMESPACE.svc, alone or before the
// cluster's domain. The usual domain works in every cluster, because charts have it as their default.
func ParseServiceHost(host, domain string) (name model.ServiceName, pod string, ok bool) {
	host = strings.ToLower(strings.TrimSuffix(host, "."))
	short, own := strings.CutSuffix(host, "."+strings.ToLower(strings.Trim(domain, ".")))
	if !own || !strings.HasSuffix(short, ".svc") {
		short = strings.TrimSuffix(host, ".cluster.local")
	}

	parts := strings.Split(short, ".")
	if len(parts) == 4 {
		pod = parts[0]
		parts = parts[1:]
	}
	if len(parts) != 3 || parts[2] != "svc" {
		return name, "", false
	}
	return model.ServiceName{Namespace: parts[1], Name: parts[0]}, pod, true
}
