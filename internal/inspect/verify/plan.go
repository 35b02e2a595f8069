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

// The kinds of probes. Each is one row in the report's summary table.
const (
	kindBaseline     = "without a Service"
	kindClusterIP    = "ClusterIP"
	kindNodePort     = "NodePort"
	kindLoadBalancer = "LoadBalancer"
	kindExternalIP   = "externalIPs"
	kindHealthCheck  = "health check"
	kindDNS          = "DNS"
	kindIngress      = "Ingress"
)

const (
	tcp, udp = "tcp", "udp"
	// balancingConnections is how many connections a probe opens to test balancing over two backends. With random
	// balancing, the chance that all go to the same backend is 1 in 2^31.
	balancingConnections = 32
	maxSecondaryAddrs    = 8 // per node, how many non-primary addresses get a NodePort probe
)

// expectDropped is the expectation for traffic policy Local without a local endpoint. IPVS refuses such connections
// instead of dropping them.
func expectDropped() expectation { return expectation{acceptedFailures: []Outcome{TimedOut, Refused}} }

func expectRejected() expectation { return expectation{acceptedFailures: []Outcome{Refused}} }

// expectAnswerFrom expects an answer from the pod of the given kind on node.
func expectAnswerFrom(node *testNode, pod string, source sourceRule) expectation {
	return expectation{answers: []string{node.objectName(pod)}, source: source}
}

// planner plans the probes of one client in one IP family.
type planner struct {
	*layout
	family     family
	clientName string
	pod        string // the client pod; empty for a client outside the cluster
	checks     []*check
}

// target is the address to probe, or the reason why the probe must be skipped.
type target struct {
	host       string
	port       int32
	skipReason string
}

// addCheck adds a probe of t to the plan, and returns it. The probe is skipped if the target or an expected backend is
// missing.
func (p *planner) addCheck(kind, to, network string, t target, e expectation) *check {
	if network == udp {
		to += ", UDP"
	}

	c := &check{
		Result:      Result{From: p.clientName, To: to + ", " + string(p.family), Kind: kind},
		pod:         p.pod,
		expectation: e,
	}
	for _, pod := range e.answers {
		t.skipReason = cmp.Or(p.skipReasons[pod], t.skipReason)
	}

	if t.skipReason != "" {
		c.Verdict = Skipped
		c.Reason = t.skipReason
	} else {
		c.Address = net.JoinHostPort(t.host, strconv.Itoa(int(t.port)))
		c.probe = probe.Probe{Kind: probe.KindBackend, Network: network, Address: c.Address}
	}

	p.checks = append(p.checks, c)
	return c
}

// addrTarget returns a target with the given port and the first of addrs that is in the planner's IP family. If there
// is none, the probe is skipped with a reason such as "the node has no IPv6 address", where owner is "the node".
func (p *planner) addrTarget(addrs []netip.Addr, port int32, owner string) target {
	a := p.family.firstAddr(addrs)
	if !a.IsValid() {
		return target{skipReason: fmt.Sprintf("%s has no %s address", owner, p.family)}
	}
	return target{host: a.String(), port: port}
}

// serviceTarget returns the target that find derives from the named Service. If that Service was not created, the
// target has a skip reason instead.
func (p *planner) serviceTarget(name string, find func(*corev1.Service) target) target {
	if svc := p.services[name]; svc != nil {
		return find(svc)
	}
	return target{skipReason: p.skipReasons[name]}
}

func (p *planner) clusterIPTarget(name string) target {
	return p.serviceTarget(name, func(svc *corev1.Service) target {
		return p.addrTarget(parseAddrs(svc.Spec.ClusterIPs), svc.Spec.Ports[0].Port, "the Service")
	})
}

func (p *planner) nodePortTarget(name, network string, addrs []netip.Addr) target {
	return p.serviceTarget(name, func(svc *corev1.Service) target {
		i := slices.IndexFunc(svc.Spec.Ports, func(port corev1.ServicePort) bool { return port.Name == network })
		if svc.Spec.Ports[i].NodePort == 0 {
			return target{skipReason: p.skipReasons[name]}
		}
		return p.addrTarget(addrs, svc.Spec.Ports[i].NodePort, "the node")
	})
}

func (p *planner) loadBalancerTarget(name string) target {
	return p.serviceTarget(name, func(svc *corev1.Service) target {
		if why := p.skipReasons[name]; why != "" {
			return target{skipReason: why}
		}
		var hosts []string
		for _, in := range svc.Status.LoadBalancer.Ingress {
			hosts = append(hosts, cmp.Or(in.IP, in.Hostname))
		}
		return p.statusTarget(hosts, svc.Spec.Ports[0].Port, "the load balancer")
	})
}

// statusTarget returns a target for hosts, which are the IPs or host names in the status of a Service or Ingress.
func (p *planner) statusTarget(hosts []string, port int32, owner string) target {
	if addrs := parseAddrs(hosts); len(addrs) > 0 || len(hosts) == 0 {
		return p.addrTarget(addrs, port, owner)
	}
	return target{host: hosts[0], port: port}
}

// requireHostEndpoint marks t as skipped if the hostNetwork pod on node has no address in the planner's IP family.
func (p *planner) requireHostEndpoint(node *testNode, t target) target {
	t.skipReason = cmp.Or(t.skipReason, p.addrTarget(node.hostIPs, 0, "the node").skipReason)
	return t
}

// addHostBaseline adds a direct connection, without a Service, to the hostNetwork pod on node.
func (p *planner) addHostBaseline(node *testNode, addrs []netip.Addr) *check {
	e := expectAnswerFrom(node, hostPod, sourceRuleAny)
	e.inconclusiveReason = "a firewall may close the port"
	return p.addCheck(kindBaseline, "node "+node.name, tcp, p.addrTarget(addrs, p.hostPort(), "the node"), e)
}

// addNodePortChecks adds the NodePort probes that are the same for all clients. They connect to addrs on node, and the
// endpoints are on endpointNode.
func (p *planner) addNodePortChecks(
	node *testNode, addrs []netip.Addr, endpointNode *testNode, source sourceRule, baseline *check,
) {
	for _, network := range []string{tcp, udp} {
		description := fmt.Sprintf("NodePort at %s, endpoint on %s", node.name, endpointNode.name)
		t := p.nodePortTarget(endpointNode.objectName(clusterPolicyService), network, addrs)
		p.addCheck(kindNodePort, description, network, t, expectAnswerFrom(endpointNode, backendPod, source))
	}

	e := expectAnswerFrom(endpointNode, hostPod, sourceRuleAny)
	e.baseline = baseline
	description := fmt.Sprintf("NodePort at %s, hostNetwork endpoint on %s", node.name, endpointNode.name)
	t := p.nodePortTarget(endpointNode.objectName(hostNetworkService), tcp, addrs)
	p.addCheck(kindNodePort, description, tcp, p.requireHostEndpoint(endpointNode, t), e)
}

func (p *planner) addLocalNodePortCheck(node *testNode, addrs []netip.Addr, endpointNode *testNode, e expectation) {
	e.answers = []string{endpointNode.objectName(backendPod)}
	description := fmt.Sprintf("NodePort at %s, policy Local, endpoint on %s", node.name, endpointNode.name)
	p.addCheck(kindNodePort, description, tcp, p.nodePortTarget(endpointNode.objectName(externalLocalService), tcp, addrs),
		e)
}

func (p *planner) addNoEndpointsNodePortCheck(node *testNode, addrs []netip.Addr) {
	p.addCheck(kindNodePort, fmt.Sprintf("NodePort at %s, no endpoints", node.name), tcp,
		p.nodePortTarget(noEndpointsService, tcp, addrs), expectRejected())
}

// addSecondaryAddrCheck adds a NodePort probe on an address other than the node's primary one.
func (p *planner) addSecondaryAddrCheck(node *testNode, a netip.Addr, inconclusiveReason string) {
	neighbors := p.nodeAndNeighbor(node)
	endpointNode := neighbors[len(neighbors)-1]
	e := expectAnswerFrom(endpointNode, backendPod, sourceRuleAny)
	e.inconclusiveReason = inconclusiveReason
	p.addCheck(kindNodePort, fmt.Sprintf("NodePort at %s (%s), endpoint on %s", node.name, a, endpointNode.name), tcp,
		p.nodePortTarget(endpointNode.objectName(clusterPolicyService), tcp, []netip.Addr{a}), e)
}

const reasonNodePortAddresses = "depends on --nodeport-addresses"

// addHealthChecks adds probes of node's healthCheckNodePorts, which must return 200 only for a local endpoint.
func (p *planner) addHealthChecks(node *testNode, addrs []netip.Addr) {
	for _, endpointNode := range p.nodeAndNeighbor(node) {
		status := http.StatusServiceUnavailable
		if endpointNode == node {
			status = http.StatusOK
		}

		t := p.serviceTarget(endpointNode.objectName(externalLocalService), func(svc *corev1.Service) target {
			if svc.Spec.HealthCheckNodePort == 0 {
				return target{skipReason: p.skipReasons[svc.Name]}
			}
			return p.addrTarget(addrs, svc.Spec.HealthCheckNodePort, "the node")
		})
		e := expectation{answers: []string{probe.StatusAnswer(status)}}
		if p.pod == "" { // from outside, a firewall can block this port even if NodePorts work
			e.baseline = p.findCheck(kindBaseline, "node "+node.name)
		}

		description := fmt.Sprintf("health check at %s, endpoint on %s", node.name, endpointNode.name)
		c := p.addCheck(kindHealthCheck, description, tcp, t, e)
		c.probe.Kind = probe.KindStatus
	}
}

// findCheck returns a previously added check, or nil if there is none or it is skipped.
func (p *planner) findCheck(kind, to string) *check {
	for _, c := range p.checks {
		if c.Kind == kind && c.To == to+", "+string(p.family) && c.isRunnable() {
			return c
		}
	}
	return nil
}

// addBalancerAndIngressChecks adds the probes of the real load balancers and the Ingress. local is the expectation for
// the load balancer with externalTrafficPolicy Local.
func (p *planner) addBalancerAndIngressChecks(local expectation) {
	endpointNode := p.balancerEndpointNode()
	local.answers = []string{endpointNode.objectName(backendPod)}
	for _, name := range []string{balancerService, localBalancerService} {
		to := "real load balancer"
		e := expectAnswerFrom(endpointNode, backendPod, sourceRuleVariable)
		if name == localBalancerService {
			to += ", policy Local"
			e = local
		}

		c := p.addCheck(kindLoadBalancer, to+", endpoint on "+endpointNode.name, tcp, p.loadBalancerTarget(name), e)
		if svc := p.services[name]; p.balancersRequired && svc != nil && len(svc.Status.LoadBalancer.Ingress) == 0 {
			c.Verdict = Failed
			c.Outcome = Errored
			c.Reason = "no controller has given the Service an address"
		}
	}

	if p.ingressClass != "" {
		c := p.addCheck(kindIngress, "Ingress, endpoint on "+endpointNode.name, tcp,
			p.statusTarget(p.ingressAddresses, 80, "the Ingress"),
			expectAnswerFrom(endpointNode, backendPod, sourceRuleVariable))
		c.probe.Name = p.ingressHost()
		if len(p.ingressAddresses) == 0 {
			c.Verdict = Failed
			c.Outcome = Errored
			c.Reason = "no controller has given the Ingress an address"
		}
	}
}

func (l *layout) sharedPodNames() []string { return slices.Sorted(maps.Keys(l.sharedEndpoints())) }

func newSkippedCheck(from, to, kind, reason string) *check {
	return &check{Result: Result{From: from, To: to, Kind: kind, Verdict: Skipped, Reason: reason}}
}
