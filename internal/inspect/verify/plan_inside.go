package verify

import (
	"net/netip"
	"slices"

	corev1 "k8s.io/api/core/v1"
)

// planInside plans the probes from the pods and from the nodes.
func planInside(l *layout) (checks []*check) {
	for _, node := range l.nodes {
		for _, kind := range []string{clientPod, hostPod} {
			pod := node.objectName(kind)
			name := map[string]string{clientPod: fromPod, hostPod: fromNode}[kind] + node.name
			if why := l.skipReasons[pod]; why != "" {
				checks = append(checks, newSkippedCheck(name, "everything", "", why))
				continue
			}

			for _, f := range l.ipFamilies() {
				p := insidePlanner{
					planner:    planner{layout: l, family: f, clientName: name, pod: pod},
					clientNode: node,
					isPod:      kind == clientPod,
				}
				hostLacksFamily := !p.isPod && len(node.hostIPs) > 0 && !f.firstAddr(node.hostIPs).IsValid()
				if !f.firstAddr(node.clientIPs).IsValid() || hostLacksFamily {
					checks = append(checks, newSkippedCheck(name, "everything, "+string(f), "",
						"the node or its pods have no "+string(f)+" address"))
					continue
				}
				checks = append(checks, p.planChecks()...)
			}
		}
	}

	if len(l.nodes) == 1 {
		checks = append(checks,
			newSkippedCheck(fromPod+l.nodes[0].name, "endpoints on other nodes", "", "only one node is Ready"))
	}
	return checks
}

// insidePlanner plans the probes of a client inside the cluster: a pod, or a node itself.
type insidePlanner struct {
	planner
	clientNode *testNode
	isPod      bool
}

// planChecks plans all probes of the client. The direct connections without a Service come first, because later probes
// use them as their baseline.
func (p *insidePlanner) planChecks() []*check {
	for _, endpointNode := range p.nodeAndNeighbor(p.clientNode) {
		podTarget := p.addrTarget(endpointNode.backendIPs, podPort, "the pod")
		toPod := p.addCheck(kindBaseline, "pod on "+endpointNode.name, tcp, podTarget,
			expectAnswerFrom(endpointNode, backendPod, sourceRuleAny))
		toHost := p.addHostBaseline(endpointNode, endpointNode.hostIPs)
		p.addClusterIPChecks(endpointNode, toPod, toHost)
		p.addExternalAddrChecks(endpointNode, toPod)
	}

	p.addSharedClusterIPChecks()
	for _, node := range p.nodeAndNeighbor(p.clientNode) {
		addrs := p.nodePortAddrs(node, p.family)
		for _, endpointNode := range p.nodeAndNeighbor(p.clientNode) {
			baseline := p.findCheck(kindBaseline, "node "+endpointNode.name)
			p.addNodePortChecks(node, addrs, endpointNode, p.masqueradedSourceRule(), baseline)
			p.addLocalNodePortCheck(node, addrs, endpointNode, p.expectPolicyLocal(node, endpointNode))
		}
	}

	homeAddrs := p.nodePortAddrs(p.clientNode, p.family)
	p.addSecondaryAddrChecks(p.family.firstAddr(homeAddrs))
	if !p.isPod {
		p.addNoEndpointsNodePortCheck(p.clientNode, homeAddrs)
		p.addHealthChecks(p.clientNode, homeAddrs)
	}

	// For the real load balancer with policy Local, expect an answer but do not check the source IP.
	local := p.expectPolicyLocal(p.clientNode, p.balancerEndpointNode())
	p.addBalancerAndIngressChecks(expectation{inconclusiveReason: local.inconclusiveReason})
	p.addDNSChecks()
	return p.checks
}

// preservedSourceRule returns the expected source IP for a connection that kube-proxy does not masquerade. The rule is
// strict only for a pod, and only without --masquerade-all.
func (p *insidePlanner) preservedSourceRule() sourceRule {
	if p.isPod && !p.proxy.MasqueradeAll {
		return sourceRulePreserved
	}
	return sourceRuleAny
}

// masqueradedSourceRule returns the expected source IP for a connection that kube-proxy masquerades. If the client is a
// node, any source is accepted, because the masqueraded IP may be that node's own.
func (p *insidePlanner) masqueradedSourceRule() sourceRule {
	if p.isPod {
		return sourceRuleMasqueraded
	}
	return sourceRuleAny
}

// addClusterIPChecks adds the probes of the ClusterIPs whose endpoint is on endpointNode. toPod and toHost are the
// baselines: direct connections to that node's backend pod and hostNetwork pod.
func (p *insidePlanner) addClusterIPChecks(endpointNode *testNode, toPod, toHost *check) {
	e := expectAnswerFrom(endpointNode, backendPod, p.preservedSourceRule())
	e.baseline = toPod

	// Check that externalTrafficPolicy Local does not apply to the ClusterIP.
	p.addCheck(kindClusterIP, "ClusterIP, external policy Local, endpoint on "+endpointNode.name, tcp,
		p.clusterIPTarget(endpointNode.objectName(externalLocalService)), e)
	for _, network := range []string{tcp, udp} {
		p.addCheck(kindClusterIP, "ClusterIP, endpoint on "+endpointNode.name, network,
			p.clusterIPTarget(endpointNode.objectName(clusterPolicyService)), e)
	}

	// With internalTrafficPolicy Local, an endpoint on another node must not be reached.
	if endpointNode != p.clientNode {
		e.acceptedFailures = expectDropped().acceptedFailures
	}
	p.addCheck(kindClusterIP, "ClusterIP, policy Local, endpoint on "+endpointNode.name, tcp,
		p.clusterIPTarget(endpointNode.objectName(internalLocalService)), e)

	e = expectAnswerFrom(endpointNode, hostPod, sourceRuleAny)
	e.baseline = toHost
	p.addCheck(kindClusterIP, "ClusterIP, hostNetwork endpoint on "+endpointNode.name, tcp,
		p.requireHostEndpoint(endpointNode, p.clusterIPTarget(endpointNode.objectName(hostNetworkService))), e)
}

// addSharedClusterIPChecks adds the probes of hairpinning, balancing, session affinity and a Service without endpoints.
func (p *insidePlanner) addSharedClusterIPChecks() {
	if p.isPod {
		for _, network := range []string{tcp, udp} {
			p.addCheck(kindClusterIP, "ClusterIP, the pod itself", network,
				p.clusterIPTarget(p.clientNode.objectName(hairpinService)),
				expectAnswerFrom(p.clientNode, clientPod, sourceRuleMasqueraded))
		}
	}

	spread := p.addCheck(kindClusterIP, "ClusterIP, two endpoints", tcp, p.clusterIPTarget(twoEndpointService),
		expectation{answers: p.sharedPodNames(), source: sourceRuleVariable})
	spread.probe.Count = balancingConnections

	affinity := p.addCheck(kindClusterIP, "ClusterIP, session affinity", tcp, p.clusterIPTarget(affinityService),
		expectation{answers: p.sharedPodNames(), wantsSingleAnswer: true, source: sourceRuleVariable})
	affinity.probe.Count = balancingConnections

	for _, network := range []string{tcp, udp} {
		p.addCheck(kindClusterIP, "ClusterIP, no endpoints", network, p.clusterIPTarget(noEndpointsService), expectRejected())
	}
}

// addExternalAddrChecks adds probes of the LoadBalancer IPs and externalIPs that the run has made up. They need not be
// routable, because the client's own node translates them to an endpoint.
func (p *insidePlanner) addExternalAddrChecks(endpointNode *testNode, toPod *check) {
	e := expectAnswerFrom(endpointNode, backendPod, p.masqueradedSourceRule())
	e.mayLackRoute = !p.isPod
	p.addCheck(kindLoadBalancer, "LoadBalancer, endpoint on "+endpointNode.name, tcp,
		p.loadBalancerTarget(endpointNode.objectName(clusterPolicyService)), e)

	e.source = sourceRuleAny // IPVS preserves a pod's source address, and iptables does not
	externalIP := p.serviceTarget(endpointNode.objectName(externalIPService), func(svc *corev1.Service) target {
		return p.addrTarget(parseAddrs(svc.Spec.ExternalIPs), svc.Spec.Ports[0].Port, "the Service")
	})
	p.addCheck(kindExternalIP, "externalIP, endpoint on "+endpointNode.name, tcp, externalIP, e)

	e = p.expectPolicyLocal(p.clientNode, endpointNode)
	e.answers = []string{endpointNode.objectName(backendPod)}
	e.mayLackRoute = !p.isPod
	e.baseline = toPod
	p.addCheck(kindLoadBalancer, "LoadBalancer, policy Local, endpoint on "+endpointNode.name, tcp,
		p.loadBalancerTarget(endpointNode.objectName(externalLocalService)), e)
}

// expectPolicyLocal returns the expected result of connecting to a Service with externalTrafficPolicy Local through
// node, when its only endpoint is on endpointNode. The policy applies to external clients only, so a node lets its own
// pods and processes reach endpoints on any node.
func (p *insidePlanner) expectPolicyLocal(node, endpointNode *testNode) expectation {
	e := expectation{source: p.preservedSourceRule(), baseline: p.findCheck(kindBaseline, "pod on "+endpointNode.name)}
	switch {
	case node != p.clientNode && node == endpointNode:
		return expectation{} // the other node has a local endpoint, so expect an answer with any source IP
	case node != p.clientNode && p.isPod:
		return expectation{inconclusiveReason: "depends on whether the pod network masquerades connections to nodes"}
	case node != p.clientNode:
		return expectDropped()
	case node != endpointNode && p.proxy.Mode == "ipvs":
		return expectation{inconclusiveReason: "depends on the version of kube-proxy in the mode ipvs"}
	case node != endpointNode && p.isPod && !p.proxy.detectsPodTraffic(p.family):
		return expectation{inconclusiveReason: "kube-proxy has no clusterCIDR, so it takes pods for clients outside"}
	}
	return e
}

// addSecondaryAddrChecks adds NodePort probes on the non-primary addresses of the client's own node.
func (p *insidePlanner) addSecondaryAddrChecks(primary netip.Addr) {
	var addrs []netip.Addr
	dns, _ := netip.ParseAddrPort(p.nameserver) // a node-local DNS cache may have added its address to an interface
	for _, link := range p.clientNode.interfaceAddrs {
		if a := link.Address; a != primary && a != dns.Addr() && familyOf(a) == p.family {
			addrs = append(addrs, a)
		}
	}

	slices.SortFunc(addrs, netip.Addr.Compare)
	addrs = slices.Compact(addrs)
	for _, a := range addrs[:min(len(addrs), maxSecondaryAddrs)] {
		p.addSecondaryAddrCheck(p.clientNode, a, reasonNodePortAddresses)
	}
}
