package policy

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"

	"minato/internal/inspect/explain"
	"minato/internal/model"
	"minato/internal/model/netpol"
)

// fixBuilder collects the changes that allow the denied flows of one client, without allowing any other client.
type fixBuilder struct {
	*Evaluator
	policyBuilder             netpol.PolicyBuilder
	serviceNeedingLocalPolicy string // a Service that needs externalTrafficPolicy: Local to preserve client addresses
	noFixReason               string // why no safe change exists, and what to do instead
}

const cannotListPodsAdvice = "ask with the right to list the pods of namespace %s, " +
	"to see for which others a rule would hold"

// declineFix records that no safe fix can be suggested. Only the first reason is kept.
func (fb *fixBuilder) declineFix(format string, args ...any) {
	fb.noFixReason = cmp.Or(fb.noFixReason, fmt.Sprintf(format, args...))
}

// addRules adds the rules that allow one denied direction of a flow, or records why no safe rule exists.
func (fb *fixBuilder) addRules(f flow, eval evaluation) {
	views := eval.viewsToAllow
	peer, _ := eval.remotePeer(new(netpol.Connection))
	switch {
	case fb.ciliumMayLoseClientIP(f) && peer.AddrRange.IsSingleIP():
		fb.declineFix("%s, and add an ingress rule with from%s to a CiliumNetworkPolicy, for port %d",
			localPolicyAdvice(f.externalService.Name.String()), ciliumPeerYAML(peer, eval.direction), eval.port)
	case fb.usesCilium() && peer.Pod == nil:
		fb.declineFix("add an %s rule with %s%s to a CiliumNetworkPolicy, for port %d",
			eval.direction, eval.direction.PeerField(), ciliumPeerYAML(peer, eval.direction), eval.port)
	case eval.direction == netpol.Ingress:
		views = fb.ingressViewsToAllow(f, eval)
	case peer.AssumedRange == netpol.Public || (peer.DNSName != "" && !peer.AddrRange.IsSingleIP()):
		fb.declineFix("add an ipBlock for port %d with the addresses of %s, which are not known here", eval.port, peer.name)
	}

	for _, v := range views {
		c := v.connection(f.protocol)
		denied := netpol.Decide(eval.candidates, eval.direction, c)
		pod, port := fb.proxyListeners().Lookup(netip.AddrPortFrom(c.To.AddrRange.Addr(), c.Port), c.Protocol)
		if pod != nil {
			// The destination is the built-in proxy. Select it by labels, because node addresses change when nodes are added.
			c.To = netpol.Endpoint{Pod: pod}
			c.Port = port
		}

		otherNames, labels := fb.otherDeniedWorkloads(v, eval, f.protocol)
		collision := fb.policyBuilder.Add(eval.direction, c, denied, labels...)
		// The new rule selects the client by its labels. Refuse the fix if they are unknown, or may match other pods.
		switch {
		case v.from.pod != nil && !v.from.Pod.Labels.HasStableLabel():
			fb.declineFix("give %s a label: without one, a rule for it would also hold for other pods", v.from.name)
		case v.from.Pod != nil && !v.from.Pod.Labels.Complete && !v.from.isAnyPodInNamespace:
			fb.declineFix("add a rule for the labels of %s, which are not known here", v.from.name)
		case v.from.pod != nil && len(fb.podsIn(v.from.pod.Namespace)) == 0:
			fb.declineFix(cannotListPodsAdvice, v.from.pod.Namespace)
		case collision >= 0: // another denied workload matches the client's labels
			fb.declineFix("give %s a label of its own: a rule for its labels would also hold for %s",
				v.from.name, otherNames[collision])
		}
	}
}

// ciliumPeerYAML returns the part of a CiliumNetworkPolicy rule that allows a peer other than a pod, such as "Entities:
// [world]". The caller prepends "to" or "from".
func ciliumPeerYAML(p flowPeer, d netpol.Direction) string {
	entities := p.endpointSeenFrom(flowPeer{}).Entities
	switch {
	case entities.APIServer == netpol.Yes:
		return "Entities: [kube-apiserver]"
	case entities.Ingress == netpol.Yes:
		return "Entities: [ingress]"
	case entities.Node == netpol.Yes:
		return "Entities: [host, remote-node]"
	case p.DNSName != "" && d == netpol.Egress:
		return "FQDNs: [{matchName: " + p.DNSName + "}]"
	case p.AddrRange.IsSingleIP():
		return "CIDR: [" + p.AddrRange.String() + "]"
	}
	return "Entities: [world]"
}

// otherDeniedWorkloads returns the names and labels of the other workloads in the client's namespace that the policies
// also deny. A suggested rule must not let them in by accident.
func (fb *fixBuilder) otherDeniedWorkloads(
	v engineView, eval evaluation, protocol model.Protocol,
) (names []string, labels []netpol.Labels) {
	client := v.from.pod
	if client == nil {
		return nil, nil
	}

	for _, pod := range fb.workloadsIn(client.Namespace) {
		v.from = fb.withAddress(fb.podPeer(&pod), v.to.AddrRange.Addr().Is6())
		if pod.Workload() == client.Workload() {
			continue
		}
		if netpol.Decide(eval.candidates, eval.direction, v.connection(protocol)).Allowed != netpol.Yes {
			names = append(names, v.from.name)
			labels = append(labels, v.from.Pod.Labels)
		}
	}
	return names, labels
}

// ingressViewsToAllow returns the sources that a new ingress rule should allow. It declines to suggest a rule if the
// source is unknown. It also declines if the source is a node's address, because that would admit every client that the
// node masquerades.
func (fb *fixBuilder) ingressViewsToAllow(f flow, eval evaluation) []engineView {
	const noNarrowRule = "no narrow rule exists: the pods see the address of a node, which stands for all clients"
	views := eval.viewsToAllow
	fromOutside := f.from.Pod == nil && f.from.node == ""
	sourceReplaced := eval.from.isNode() && (!f.from.isNode() || eval.from.node != f.from.node)

	// A client that enters at the backend's node is masqueraded as soon as the load balancer IP moves to another node.
	entryMayMove := fromOutside && f.masqueraded && !f.viaNodePort && fb.hasMultipleNodes()
	hidesExternalClient := (sourceReplaced || entryMayMove) && fromOutside && f.externalService != nil

	switch {
	case f.viaL4Route, hidesExternalClient && len(f.externalService.Shares) > 0:
		fb.declineFix("%s of a TCPRoute or UDPRoute; use a LoadBalancer Service with externalTrafficPolicy: Local",
			noNarrowRule)
	// With externalTrafficPolicy Local the pods would see the client's own address, so allow that address.
	case hidesExternalClient:
		fb.serviceNeedingLocalPolicy = f.externalService.Name.String()
		views = []engineView{{from: f.from, to: eval.to, port: eval.port}}
	case sourceReplaced && !fromOutside && f.externalService != nil:
		fb.declineFix("%s that enter there; connect to the ClusterIP of the pods' own Service", noNarrowRule)
	case sourceReplaced:
		fb.declineFix("%s that it masquerades", noNarrowRule)
	case eval.from.isNode() && len(fb.podsIn(eval.to.Pod.Namespace)) == 0:
		fb.declineFix(cannotListPodsAdvice, eval.to.Pod.Namespace)
	// The client is the node itself. Allowing its address would also admit every client that it masquerades.
	case eval.from.isNode():
		if s := fb.findMasqueradingService(eval.to, eval.port, f.protocol); s != nil {
			fb.declineFix("%s of Service %s too", noNarrowRule, s.Name)
		}
	}

	// A rule can name the client only if it is a pod in a known namespace, or has a single known address.
	from := views[0].from
	switch {
	case from.Pod != nil && from.Pod.Namespace == "":
		fb.declineFix("add a rule for the namespace and the labels of %s, which are not known here", from.name)
	case from.Pod != nil || from.AddrRange.IsSingleIP():
	case from.isAPIServer || from.isNode():
		fb.declineFix("add an ipBlock for port %d with the addresses of %s, which are not known here", eval.port, from.name)
	case fb.serviceNeedingLocalPolicy != "":
		fb.declineFix("%s, and allow the client's address; --from ADDRESS prints that policy",
			localPolicyAdvice(fb.serviceNeedingLocalPolicy))
	default:
		fb.declineFix("allow the client's address with an ipBlock; --from ADDRESS prints that policy")
	}
	return views
}

func localPolicyAdvice(service string) string {
	return "set externalTrafficPolicy: Local in Service " + service
}

// findMasqueradingService returns a Service whose clients are masqueraded on their way to this pod and port, so that
// they appear to come from a node. It returns nil if there is none.
func (e *Evaluator) findMasqueradingService(to flowPeer, port uint16, protocol model.Protocol) *model.Service {
	addr := netip.AddrPortFrom(to.AddrRange.Addr(), port)
	if e.masqueradedPorts == nil {
		e.masqueradedPorts = e.indexMasqueradedPorts()
	}

	for _, pod := range e.podsIn(to.Pod.Namespace) { // a rule for this pod also applies to pods with the same labels
		s := e.masqueradedPorts[podPort{netip.AddrPortFrom(pod.AddrOfFamily(addr.Addr().Is6()), port), protocol}]
		if s != nil && to.Pod.Labels.GeneratedSelectorMatches(pod.Labels) {
			return s
		}
	}
	return e.masqueradedPorts[podPort{addr, protocol}]
}

// indexMasqueradedPorts maps each pod port that receives masqueraded connections to the Service that causes this.
// Services with externalTrafficPolicy: Local count too if the CNI plugin is not minato's, because other plugins still
// masquerade clients that are pods.
func (e *Evaluator) indexMasqueradedPorts() map[podPort]*model.Service {
	services := map[podPort]*model.Service{}
	for svc := range e.cluster.Snapshot.Services() {
		for _, port := range svc.Ports {
			preservesSource := e.cluster.PolicyEngine != nil && svc.ExternalTrafficPolicy == model.Local &&
				!svc.HasShares(port.Name)
			if !e.cluster.MasqueradesAll() && (!isExposedExternally(svc) || preservesSource) {
				continue
			}
			for b := range svc.ReachableBackends(port.Name, port.Protocol) {
				services[podPort{b.Addr, port.Protocol}] = svc
			}
		}
	}
	return services
}

type podPort struct {
	addr     netip.AddrPort
	protocol model.Protocol
}

func isExposedExternally(s *model.Service) bool {
	return s.Type == model.TypeLoadBalancer ||
		slices.ContainsFunc(s.Frontends, func(f model.Frontend) bool { return f.Kind.IsExternal() })
}

// writeReport adds the fix to a report. It returns advice for the user, or "" if nothing was denied.
func (fb *fixBuilder) writeReport(r *explain.PolicyReport) (advice string) {
	r.NoFixReason = fb.noFixReason
	if fb.noFixReason != "" {
		return fb.noFixReason
	}

	r.SuggestedYAML = fb.policyBuilder.YAML()
	r.SuggestedPolicies = fb.policyBuilder.Policies()
	r.ServiceNeedingLocalPolicy = fb.serviceNeedingLocalPolicy

	switch {
	case r.ServiceNeedingLocalPolicy != "" && r.SuggestedYAML != "":
		return localPolicyAdvice(r.ServiceNeedingLocalPolicy) + ", and apply the YAML below"
	case r.ServiceNeedingLocalPolicy != "":
		return localPolicyAdvice(r.ServiceNeedingLocalPolicy)
	case r.SuggestedYAML != "":
		return "apply the YAML below"
	}
	return ""
}
