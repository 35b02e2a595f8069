package verify

import (
	"cmp"
	"fmt"
	"maps"
	"net"
	"net/http"
	"net/netip"
	"slices"
	"strconv"

	corev1 "k8s.io/api/core/v1"

	"minato/internal/inspect/verify/probe"
)

// The kinds of probes, which are the rows of the table.
const (
	kindNetwork      = "without a Service"
	kindClusterIP    = "ClusterIP"
	kindNodePort     = "NodePort"
	kindLoadBalancer = "LoadBalancer"
	kindExternalIP   = "externalIPs"
	kindHealth       = "health check"
	kindDNS          = "DNS"
	kindIngress      = "Ingress"
)

const (
	tcp, udp = "tcp", "udp"
	// With this many connections, a fair choice between two backends misses one in one of 2^31 runs.
	manyConnections = 32
	mostLinks       = 8 // addresses of a node, beside the primary one, whose NodePorts are probed
)

// dropped is the result of policy Local without a local endpoint. IPVS refuses such connections.
func dropped() expectation { return expectation{failures: []Outcome{TimedOut, Refused}} }

func rejected() expectation { return expectation{failures: []Outcome{Refused}} }

// from expects an answer from one of a site's pods.
func from(s *site, pod string, source sourceRule) expectation {
	return expectation{answers: []string{s.object(pod)}, source: source}
}

// planner plans the probes of one client in one IP family.
type planner struct {
	*layout
	family family
	from   string
	pod    string // empty for outside
	checks []*check
}

// target is the address of a probe, or the reason why there is none.
type target struct {
	host    string
	port    int32
	missing string
}

func (p *planner) add(kind, to, network string, t target, e expectation) *check {
	if network == udp {
		to += ", UDP"
	}

	c := &check{Result: Result{From: p.from, To: to + ", " + string(p.family), Kind: kind}, pod: p.pod, expectation: e}
	for _, pod := range e.answers {
		t.missing = cmp.Or(p.missing[pod], t.missing)
	}

	if t.missing != "" {
		c.Verdict = Skipped
		c.Reason = t.missing
	} else {
		c.Address = net.JoinHostPort(t.host, strconv.Itoa(int(t.port)))
		c.probe = probe.Probe{Kind: probe.KindBackend, Network: network, Address: c.Address}
	}

	p.checks = append(p.checks, c)
	return c
}

// at returns a port at the first of these addresses that has the planner's family.
func (p *planner) at(addrs []netip.Addr, port int32, owner string) target {
	a := p.family.first(addrs)
	if !a.IsValid() {
		return target{missing: fmt.Sprintf("%s has no %s address", owner, p.family)}
	}
	return target{host: a.String(), port: port}
}

// of returns a target of a Service, if the cluster has allowed the Service.
func (p *planner) of(name string, find func(*corev1.Service) target) target {
	if svc := p.services[name]; svc != nil {
		return find(svc)
	}
	return target{missing: p.missing[name]}
}

func (p *planner) clusterIP(name string) target {
	return p.of(name, func(svc *corev1.Service) target {
		return p.at(addresses(svc.Spec.ClusterIPs), svc.Spec.Ports[0].Port, "the Service")
	})
}

func (p *planner) nodePort(name, network string, at []netip.Addr) target {
	return p.of(name, func(svc *corev1.Service) target {
		i := slices.IndexFunc(svc.Spec.Ports, func(port corev1.ServicePort) bool { return port.Name == network })
		if svc.Spec.Ports[i].NodePort == 0 {
			return target{missing: p.missing[name]}
		}
		return p.at(at, svc.Spec.Ports[i].NodePort, "the node")
	})
}

func (p *planner) balancer(name string) target {
	return p.of(name, func(svc *corev1.Service) target {
		if why := p.missing[name]; why != "" {
			return target{missing: why}
		}
		var hosts []string
		for _, in := range svc.Status.LoadBalancer.Ingress {
			hosts = append(hosts, cmp.Or(in.IP, in.Hostname))
		}
		return p.published(hosts, svc.Spec.Ports[0].Port, "the load balancer")
	})
}

// published returns a port at an address or a name from the status of an object.
func (p *planner) published(hosts []string, port int32, owner string) target {
	if addrs := addresses(hosts); len(addrs) > 0 || len(hosts) == 0 {
		return p.at(addrs, port, owner)
	}
	return target{host: hosts[0], port: port}
}

// toHost skips a probe if the site's pod in the host network is no endpoint in the planner's family.
func (p *planner) toHost(s *site, t target) target {
	t.missing = cmp.Or(t.missing, p.at(s.host, 0, "the node").missing)
	return t
}

// direct adds the connection to a site's pod in the host network.
func (p *planner) direct(s *site, at []netip.Addr) *check {
	e := from(s, hostPod, anySource)
	e.open = "a firewall may close the port"
	return p.add(kindNetwork, "node "+s.name, tcp, p.at(at, p.hostPort(), "the node"), e)
}

// nodePorts adds the probes of a node's ports that are the same for all clients. The endpoints are on s.
func (p *planner) nodePorts(node *site, at []netip.Addr, s *site, source sourceRule, direct *check) {
	for _, network := range []string{tcp, udp} {
		p.add(kindNodePort, fmt.Sprintf("NodePort at %s, endpoint on %s", node.name, s.name), network,
			p.nodePort(s.object(clusterService), network, at), from(s, backendPod, source))
	}
	e := from(s, hostPod, anySource)
	e.direct = direct
	p.add(kindNodePort, fmt.Sprintf("NodePort at %s, hostNetwork endpoint on %s", node.name, s.name), tcp,
		p.toHost(s, p.nodePort(s.object(hostService), tcp, at)), e)
}

func (p *planner) localNodePort(node *site, at []netip.Addr, s *site, e expectation) {
	e.answers = []string{s.object(backendPod)}
	p.add(kindNodePort, fmt.Sprintf("NodePort at %s, policy Local, endpoint on %s", node.name, s.name), tcp,
		p.nodePort(s.object(localService), tcp, at), e)
}

func (p *planner) emptyNodePort(node *site, at []netip.Addr) {
	p.add(kindNodePort, fmt.Sprintf("NodePort at %s, no endpoints", node.name), tcp,
		p.nodePort(emptyService, tcp, at), rejected())
}

// otherAddress adds a NodePort at an address that is not the node's primary one.
func (p *planner) otherAddress(node *site, a netip.Addr, open string) {
	s := p.near(node)[len(p.near(node))-1]
	e := from(s, backendPod, anySource)
	e.open = open
	p.add(kindNodePort, fmt.Sprintf("NodePort at %s (%s), endpoint on %s", node.name, a, s.name), tcp,
		p.nodePort(s.object(clusterService), tcp, []netip.Addr{a}), e)
}

const dependsOnAddresses = "depends on --nodeport-addresses"

func (p *planner) healthChecks(node *site, at []netip.Addr) {
	for _, s := range p.near(node) {
		status := map[bool]int{true: http.StatusOK, false: http.StatusServiceUnavailable}[s == node]
		t := p.of(s.object(localService), func(svc *corev1.Service) target {
			if svc.Spec.HealthCheckNodePort == 0 {
				return target{missing: p.missing[svc.Name]}
			}
			return p.at(at, svc.Spec.HealthCheckNodePort, "the node")
		})
		e := expectation{answers: []string{probe.StatusAnswer(status)}}
		if p.pod == "" { // unlike a NodePort, this port has to pass the node's own firewall
			e.direct = p.find(kindNetwork, "node "+node.name)
		}
		p.add(kindHealth, fmt.Sprintf("health check at %s, endpoint on %s", node.name, s.name), tcp, t, e).
			probe.Kind = probe.KindStatus
	}
}

// find returns a probe that the planner has added, if it runs.
func (p *planner) find(kind, to string) *check {
	for _, c := range p.checks {
		if c.Kind == kind && c.To == to+", "+string(p.family) && c.runs() {
			return c
		}
	}
	return nil
}

// frontDoors adds the real load balancers and the Ingress. local is expected of the one with policy Local.
func (p *planner) frontDoors(local expectation) {
	s := p.balanced()
	local.answers = []string{s.object(backendPod)}
	for _, name := range []string{balancerService, localBalancerService} {
		to := "real load balancer"
		e := from(s, backendPod, changingSource)
		if name == localBalancerService {
			to = to + ", policy Local"
			e = local
		}
		c := p.add(kindLoadBalancer, to+", endpoint on "+s.name, tcp, p.balancer(name), e)
		if svc := p.services[name]; p.balancersAsked && svc != nil && len(svc.Status.LoadBalancer.Ingress) == 0 {
			c.Verdict = Failed
			c.Outcome = Errored
			c.Reason = "no controller has given the Service an address"
		}
	}

	if p.ingressClass != "" {
		c := p.add(kindIngress, "Ingress, endpoint on "+s.name, tcp, p.published(p.ingressAddresses, 80, "the Ingress"),
			from(s, backendPod, changingSource))
		c.probe.Name = p.ingressHost()
		if len(p.ingressAddresses) == 0 {
			c.Verdict = Failed
			c.Outcome = Errored
			c.Reason = "no controller has given the Ingress an address"
		}
	}
}

// sharedPods returns the names of the endpoints of the shared Services.
func (l *layout) sharedPods() []string { return slices.Sorted(maps.Keys(l.shared())) }

func skipped(from, to, kind, why string) *check {
	return &check{Result: Result{From: from, To: to, Kind: kind, Verdict: Skipped, Reason: why}}
}
