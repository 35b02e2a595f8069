package verify

import (
	"net/netip"
	"slices"

	corev1 "k8s.io/api/core/v1"
)

// planInside plans the probes from the pods and from the nodes.
func planInside(l *layout) (all []*check) {
	for _, s := range l.sites {
		for _, kind := range []string{clientPod, hostPod} {
			pod := s.object(kind)
			name := map[string]string{clientPod: fromPod, hostPod: fromNode}[kind] + s.name
			if why := l.missing[pod]; why != "" {
				all = append(all, skipped(name, "everything", "", why))
				continue
			}

			for _, f := range l.families() {
				p := insider{planner{layout: l, family: f, from: name, pod: pod}, s, kind == clientPod}
				if !f.first(s.client).IsValid() || (!p.isPod && len(s.host) > 0 && !f.first(s.host).IsValid()) {
					all = append(all, skipped(name, "everything, "+string(f), "",
						"the node or its pods have no "+string(f)+" address"))
					continue
				}
				all = append(all, p.plan()...)
			}
		}
	}

	if len(l.sites) == 1 {
		all = append(all, skipped(fromPod+l.sites[0].name, "endpoints on other nodes", "", "only one node is Ready"))
	}
	return all
}

// insider plans for a pod or for a node.
type insider struct {
	planner
	home  *site
	isPod bool
}

func (p *insider) plan() []*check {
	for _, s := range p.near(p.home) {
		toPod := p.add(kindNetwork, "pod on "+s.name, tcp, p.at(s.backend, podPort, "the pod"),
			from(s, backendPod, anySource))
		toHost := p.direct(s, s.host)
		p.clusterIPs(s, toPod, toHost)
		p.externalAddresses(s, toPod)
	}

	p.sharedClusterIPs()
	for _, node := range p.near(p.home) {
		at := p.entrances(node, p.family)
		for _, s := range p.near(p.home) {
			p.nodePorts(node, at, s, p.masqueraded(), p.find(kindNetwork, "node "+s.name))
			p.localNodePort(node, at, s, p.policyLocal(node, s))
		}
	}

	own := p.entrances(p.home, p.family)
	p.otherAddresses(p.family.first(own))
	if !p.isPod {
		p.emptyNodePort(p.home, own)
		p.healthChecks(p.home, own)
	}

	p.frontDoors(expectation{open: p.policyLocal(p.home, p.balanced()).open})
	p.names()
	return p.checks
}

// kept is the rule for a connection that kube-proxy does not masquerade if it comes from a pod.
func (p *insider) kept() sourceRule {
	if p.isPod && !p.proxy.MasqueradeAll {
		return keptSource
	}
	return anySource
}

// masqueraded is the rule for a connection that kube-proxy masquerades. A node may get its own address again.
func (p *insider) masqueraded() sourceRule {
	if p.isPod {
		return masqueradedSource
	}
	return anySource
}

func (p *insider) clusterIPs(s *site, toPod, toHost *check) {
	e := from(s, backendPod, p.kept())
	e.direct = toPod

	// The Service with externalTrafficPolicy Local shows that this policy does not apply to the ClusterIP.
	p.add(kindClusterIP, "ClusterIP, external policy Local, endpoint on "+s.name, tcp,
		p.clusterIP(s.object(localService)), e)
	for _, network := range []string{tcp, udp} {
		p.add(kindClusterIP, "ClusterIP, endpoint on "+s.name, network, p.clusterIP(s.object(clusterService)), e)
	}

	if s != p.home {
		e.failures = dropped().failures
	}

	p.add(kindClusterIP, "ClusterIP, policy Local, endpoint on "+s.name, tcp, p.clusterIP(s.object(internalService)), e)
	e = from(s, hostPod, anySource)
	e.direct = toHost
	p.add(kindClusterIP, "ClusterIP, hostNetwork endpoint on "+s.name, tcp,
		p.toHost(s, p.clusterIP(s.object(hostService))), e)
}

func (p *insider) sharedClusterIPs() {
	if p.isPod {
		for _, network := range []string{tcp, udp} {
			p.add(kindClusterIP, "ClusterIP, the pod itself", network, p.clusterIP(p.home.object(selfService)),
				from(p.home, clientPod, masqueradedSource))
		}
	}
	p.add(kindClusterIP, "ClusterIP, two endpoints", tcp, p.clusterIP(spreadService),
		expectation{answers: p.sharedPods(), source: changingSource}).probe.Count = manyConnections
	p.add(kindClusterIP, "ClusterIP, session affinity", tcp, p.clusterIP(affinityService),
		expectation{answers: p.sharedPods(), oneOf: true, source: changingSource}).probe.Count = manyConnections
	for _, network := range []string{tcp, udp} {
		p.add(kindClusterIP, "ClusterIP, no endpoints", network, p.clusterIP(emptyService), rejected())
	}
}

// externalAddresses adds the invented addresses. The client's own node translates them, so they need no route.
func (p *insider) externalAddresses(s *site, toPod *check) {
	e := from(s, backendPod, p.masqueraded())
	e.invented = !p.isPod
	p.add(kindLoadBalancer, "LoadBalancer, endpoint on "+s.name, tcp, p.balancer(s.object(clusterService)), e)
	e.source = anySource // IPVS keeps the address of a pod, and iptables does not
	p.add(kindExternalIP, "externalIP, endpoint on "+s.name, tcp,
		p.of(s.object(externalService), func(svc *corev1.Service) target {
			return p.at(addresses(svc.Spec.ExternalIPs), svc.Spec.Ports[0].Port, "the Service")
		}), e)
	e = p.policyLocal(p.home, s)
	e.answers = []string{s.object(backendPod)}
	e.invented = !p.isPod
	e.direct = toPod
	p.add(kindLoadBalancer, "LoadBalancer, policy Local, endpoint on "+s.name, tcp, p.balancer(s.object(localService)), e)
}

// policyLocal is what happens at an external address of a node with externalTrafficPolicy Local, if the endpoint is on
// s. The policy is for clients outside, so a node lets its own pods and programs reach all endpoints.
func (p *insider) policyLocal(node, s *site) expectation {
	e := expectation{source: p.kept(), direct: p.find(kindNetwork, "pod on "+s.name)}
	switch {
	case node != p.home && node == s:
		return expectation{}
	case node != p.home && p.isPod:
		return expectation{open: "depends on whether the pod network masquerades connections to nodes"}
	case node != p.home:
		return dropped()
	case node != s && p.proxy.Mode == "ipvs":
		return expectation{open: "depends on the version of kube-proxy in the mode ipvs"}
	case node != s && p.isPod && !p.proxy.detectsPods(p.family):
		return expectation{open: "kube-proxy has no clusterCIDR, so it takes pods for clients outside"}
	}
	return e
}

// otherAddresses adds the NodePorts at the other addresses of the client's own node.
func (p *insider) otherAddresses(primary netip.Addr) {
	var all []netip.Addr
	dns, _ := netip.ParseAddrPort(p.nameserver) // a DNS server on the node may have put its address on a link
	for _, link := range p.home.links {
		if a := link.Address; a != primary && a != dns.Addr() && familyOf(a) == p.family {
			all = append(all, a)
		}
	}
	slices.SortFunc(all, netip.Addr.Compare)
	all = slices.Compact(all)
	for _, a := range all[:min(len(all), mostLinks)] {
		p.otherAddress(p.home, a, dependsOnAddresses)
	}
}
