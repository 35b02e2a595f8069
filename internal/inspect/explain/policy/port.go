package policy

import (
	"fmt"
	"slices"

	"minato/internal/inspect/explain"
	"minato/internal/model"
	"minato/internal/model/netpol"
	"minato/internal/text/typo"
)

// Outage describes connections that NetworkPolicies deny although they are needed, such as those from an Ingress proxy
// to its backends. The zero value means no outage.
type Outage struct {
	model.Finding
	Certain    bool // provided that policies are enforced and no third-party policy allows it
	IsAdvisory bool // see check.Entry
}

func newOutage(code model.Code, certain bool, cause, fix string) Outage {
	return Outage{Finding: code.Finding(cause, fix), Certain: certain}
}

// Values for the certain argument of newOutage.
const (
	outageCertain = true
	outageLikely  = false
)

// ServicePort checks which clients NetworkPolicies admit to the pods behind one port of a Service.
type ServicePort struct {
	*Evaluator
	service   *model.Service
	port      model.Port
	backends  []engineView // empty unless policies restrict ingress to every backend
	isStandIn bool         // the only backend is the stand-in for pods that are not in the files
}

// ServicePort returns the checks for one port of a Service. It reads the backend pods only if the namespace has
// policies.
func (e *Evaluator) ServicePort(s *model.Service, port model.Port) ServicePort {
	p := ServicePort{Evaluator: e, service: s, port: port}
	if len(e.policiesIn(s.Name.Namespace)) == 0 {
		return p
	}

	if v, ok := e.standInView(s, port); ok {
		p.backends = []engineView{v}
		p.isStandIn = true
		return p
	}

	e.preferPodsOf(s)
	var backends []engineView
	// If any backend is not a pod or has no ingress policy, it admits every client. Return without backends then, so that
	// no check reports an outage.
	for b := range s.Backends(port.Name, port.Protocol) {
		if b.Pod == "" || b.Addr.Port() == 0 {
			return p
		}

		v := engineView{to: e.podPeerByName(b.Pod, b.NodeName), port: b.Addr.Port()}
		v.to.AddrRange = hostPrefix(b.Addr.Addr())
		if v.to.Pod == nil || len(p.admitsAnyClient(v, v.port).Policies) == 0 {
			return p
		}
		backends = append(backends, v)
	}

	p.backends = backends
	return p
}

func (p ServicePort) admitsAnyClient(v engineView, port uint16) netpol.Decision {
	return netpol.AdmitsAnyClient(p.candidatePolicies(v.to.Pod), v.to.Pod, port, p.port.Protocol)
}

// reasonIfAllBackendsDenied returns ", because of POLICIES" if decide denies every backend, and "" otherwise.
func (p ServicePort) reasonIfAllBackendsDenied(decide func(engineView) netpol.Decision) (because string) {
	var last netpol.Decision
	for _, v := range p.backends {
		last = decide(v)
		if last.Allowed != netpol.No {
			return ""
		}
	}
	if len(p.backends) == 0 {
		return ""
	}
	return ", because of " + describePolicies(last.Policies)
}

// reasonIfClientDenied is like reasonIfAllBackendsDenied, for the connections of one client.
func (p ServicePort) reasonIfClientDenied(client flowPeer) (because string) {
	return p.reasonIfAllBackendsDenied(func(v engineView) netpol.Decision { return p.decideIngress(client, v) })
}

// decideIngress decides whether a client may reach a backend. Policy engines may see different source addresses, so the
// client counts as denied only if all of these are denied.
func (p ServicePort) decideIngress(client flowPeer, v engineView) netpol.Decision {
	views := p.ingressViews(flow{from: p.withAddress(client, v.to.AddrRange.Addr().Is6()), to: v.to, port: v.port})
	d := netpol.Decision{Allowed: netpol.Yes}
	for _, v := range views {
		d = netpol.Decide(p.candidatePolicies(v.to.Pod), netpol.Ingress, v.connection(p.port.Protocol))
		if d.Allowed != netpol.No {
			break
		}
	}
	return d
}

func (p ServicePort) targetPort() string { return p.backends[len(p.backends)-1].formatPort() }

// IsStandIn reports whether the checks use the stand-in for pods that are not in the files.
func (p ServicePort) IsStandIn() bool { return p.isStandIn }

func (p ServicePort) describeTarget() string {
	return fmt.Sprintf("port %s of the pods of Service %s", p.targetPort(), p.service.Name)
}

func (p ServicePort) formatExplainCommand(from string) string {
	return fmt.Sprintf("`minato explain svc/%s:%d --from %s`", p.service.Name, p.port.Port, from)
}

// DeniesAll returns an Outage if no client may reach any backend at this port.
func (p ServicePort) DeniesAll() Outage {
	because := p.reasonIfAllBackendsDenied(func(v engineView) netpol.Decision { return p.admitsAnyClient(v, v.port) })
	if because == "" {
		return Outage{}
	}

	fix := fmt.Sprintf("add an ingress rule for port %s/%s; %s prints one", p.targetPort(), p.port.Protocol,
		p.formatExplainCommand("pod/NAMESPACE/NAME"))
	backend := p.backends[0]
	admitsAnyClient := func(policies []model.NetworkPolicy) bool {
		return netpol.AdmitsAnyClient(policies, backend.to.Pod, backend.port, p.port.Protocol).Allowed == netpol.Yes
	}
	if finding := p.diagnoseUnmatchedPolicy(netpol.Ingress, backend.to.Pod, admitsAnyClient); finding.Text != "" {
		because += "; " + finding.Text
		fix = finding.Fix
	}

	text := fmt.Sprintf("port %d/%s: no client may connect to port %s of its pods%s",
		p.port.Port, p.port.Protocol, p.targetPort(), because)
	return newOutage(model.PolicyBlocks, outageLikely, text, p.fixForWrongPort(fix))
}

// fixForWrongPort returns advice to change the port if the rules allow the Service's port instead of the targetPort.
// Otherwise it returns fix unchanged.
func (p ServicePort) fixForWrongPort(fix string) string {
	v := p.backends[0]
	if p.admitsAnyClient(v, v.port).Allowed != netpol.No || p.admitsAnyClient(v, p.port.Port).Allowed != netpol.Yes {
		return fix
	}
	return fmt.Sprintf("a rule allows the Service's port %d, but NetworkPolicies see the pods' port: change it to %s",
		p.port.Port, p.targetPort())
}

// anyClientOutsideNamespace returns a peer that represents every pod in another namespace, and every address.
func anyClientOutsideNamespace() flowPeer {
	return flowPeer{Endpoint: netpol.Endpoint{Pod: &netpol.Pod{Namespace: "another one"}}, isAnyClient: true}
}

// DeniesExistingPods returns an Outage if the rules for this port admit only pods that do not exist. In a live cluster
// such pods may appear later, for example from a CronJob. There it reports an Outage only if the selector looks like a
// typo for an existing pod's label.
func (p ServicePort) DeniesExistingPods() Outage {
	// An operator's pods often admit only other pods of that operator.
	if p.isStandIn || p.reasonIfClientDenied(anyClientOutsideNamespace()) == "" {
		return Outage{}
	}

	v := p.backends[0]
	pods := p.workloadsIn(p.service.Name.Namespace)
	var peers []model.PolicyPeer
	for _, backend := range p.backends {
		peers = append(peers, netpol.IngressPeers(p.candidatePolicies(backend.to.Pod), backend.to.Pod, backend.port,
			p.port.Protocol)...)
	}

	anyPeerSelectsPod := func(selects func(model.Selector, map[string]string) bool) bool {
		return slices.ContainsFunc(peers, func(peer model.PolicyPeer) bool {
			return slices.ContainsFunc(pods, func(pod model.Pod) bool { return selects(peer.Pods, pod.Labels) })
		})
	}
	if anyPeerSelectsPod(model.Selector.Matches) || (!p.cluster.FromManifests && !anyPeerSelectsPod(nearlySelects)) {
		return Outage{}
	}

	policies := p.admitsAnyClient(v, v.port).Policies
	return newOutage(model.PolicyPeerMissing, outageLikely,
		fmt.Sprintf("no existing pod may connect to port %d of its pods: %s allows "+
			"ingress only %s", v.port, describePolicies(policies),
			explain.JoinFirstThree(netpol.DescribeRules(policies[0], netpol.Ingress), ", or ")),
		"compare that podSelector with the labels of the clients; those in another namespace need "+p.namespaceSelectorHint())
}

// nearlySelects reports whether a selector requires a label value that is similar to the pod's, but not equal.
func nearlySelects(s model.Selector, labels map[string]string) bool {
	return slices.ContainsFunc(s, func(r model.Requirement) bool {
		value := labels[r.Key]
		if len(r.Values) != 1 || value == "" || value == r.Values[0] {
			return false
		}
		return typo.IsSimilar(value, r.Values[0]) || typo.ContainsWords(value, r.Values[0])
	})
}

// DeniesProxy returns an Outage if the policies keep the Ingress or Gateway proxy from reaching the backends. Outside
// `minato up`, the proxy's labels are unknown, so it reports an Outage only if all other namespaces are denied and
// mayShareNamespace rules out that the proxy runs in the Service's own.
func (p ServicePort) DeniesProxy(mayShareNamespace func() bool) Outage {
	if p.cluster.PolicyEngine != nil {
		if because := p.reasonIfClientDenied(p.builtinProxy("")); because != "" {
			return newOutage(model.PolicyBlocks, outageCertain, "the proxy may not connect to "+p.describeTarget()+because,
				"`minato explain` with one of its URLs prints a policy that admits the proxy")
		}
		return Outage{}
	}

	because := p.reasonIfClientDenied(anyClientOutsideNamespace())
	// If all clients are denied, DeniesAll reports that instead.
	if because == "" || p.DeniesAll().Code != "" || mayShareNamespace() {
		return Outage{}
	}
	return newOutage(model.PolicyBlocks, outageLikely,
		"no controller in another namespace may connect to "+p.describeTarget()+because,
		"add an ingress rule with "+p.namespaceSelectorHint()+" for the controller's namespace")
}

// DeniesAPIServer returns an Outage if the port serves a webhook that the API server may not reach.
func (p ServicePort) DeniesAPIServer() Outage {
	if len(p.backends) == 0 || p.port.Protocol != model.TCP {
		return Outage{}
	}

	for _, hook := range p.cluster.Pods.Webhooks(p.service.Name) {
		if hook.Port != p.port.Port {
			continue
		}
		for i, origin := range p.cluster.APIServerOrigins() {
			if because := p.reasonIfClientDenied(p.clientPeer(origin)); because != "" {
				// The outage is certain only for the most likely origin, and for a webhook that is not optional.
				return newOutage(model.PolicyBlocksWebhook, i == 0 && !hook.IgnoresFailure,
					fmt.Sprintf("%s may not connect to the webhook %s at port %s of its pods%s", p.clientPeer(origin).name, hook.Name,
						p.targetPort(), because),
					p.fixForWrongPort("allow the API server's address with an ipBlock, since no selector matches it; see "+
						p.formatExplainCommand(explain.FromAPIServer)))
			}
		}
	}
	return Outage{}
}

// DeniesExternalClients returns an Outage if the port is exposed outside the cluster, but its pods admit no external
// client. routed says that a TCPRoute or UDPRoute exposes the port. Otherwise it needs a load balancer or a NodePort.
func (p ServicePort) DeniesExternalClients(routed bool) Outage {
	if len(p.backends) == 0 || (!routed && !isExposedExternally(p.service)) {
		return Outage{}
	}

	masqueraded := routed || p.service.ExternalTrafficPolicy != model.Local
	fix := "allow the clients with an ipBlock"
	if routed {
		fix = "allow the nodes with an ipBlock, which admits every client; to admit only some, use a LoadBalancer " +
			"Service with externalTrafficPolicy: Local"
	} else if masqueraded {
		fix = localPolicyAdvice(p.service.Name.String()) + ", and " + fix
	}

	// The zero flowPeer stands for any address outside the cluster.
	if because := p.reasonIfClientDenied(flowPeer{}); because != "" {
		return newOutage(model.PolicyBlocksOutside, routed || len(p.service.Ports) == 1,
			"no client outside of the cluster may connect to "+p.describeTarget()+because, fix)
	}
	if masqueraded && !routed && p.usesCilium() {
		return p.ciliumSNATOutage()
	}
	if !masqueraded || p.cluster.FromManifests || p.usesCilium() {
		return Outage{}
	}

	// The policies allow some external address. But after SNAT the pods see a node's address, which may be denied.
	because := p.reasonIfAllBackendsDenied(func(v engineView) netpol.Decision {
		for n := range p.cluster.Snapshot.Nodes() { // checking one other node is enough
			if n.Name != v.to.node {
				return p.decideIngress(flowPeer{node: n.Name}, v)
			}
		}
		return netpol.Decision{Allowed: netpol.Yes}
	})
	if because == "" {
		return Outage{}
	}

	text := "clients that enter at another node get its address, which may not connect to " + p.describeTarget()
	return newOutage(model.PolicyBlocksOutside, outageLikely, text+because, fix)
}

// hasMultipleNodes reports whether a connection may enter at a node other than its backend's.
func (e *Evaluator) hasMultipleNodes() bool {
	return e.cluster.FromManifests || len(slices.Collect(e.cluster.Snapshot.Nodes())) > 1
}
