package policy

import (
	"cmp"
	"fmt"
	"net/netip"

	"minato/internal/inspect/explain"
	"minato/internal/model"
	"minato/internal/model/netpol"
)

// flow is a connection to one backend.
type flow struct {
	from, to flowPeer
	port     uint16
	protocol model.Protocol

	// These fields describe the Service or hostPort that the connection passes, if any.
	natNode         string         // the node that translates the destination
	originalDest    netip.AddrPort // the destination before translation
	masqueraded     bool
	viaNodePort     bool           // originalDest is a NodePort
	externalService *model.Service // the Service, if originalDest is its NodePort or external address

	viaL4Route  bool // forwarded by a TCPRoute or UDPRoute whose entry node is unknown
	toAPIServer bool // the backend is the API server
}

func (p *policyCheck) newFlow(from flowPeer, r *explain.Result, backend explain.Backend, protocol model.Protocol) flow {
	f := flow{
		from:     p.withAddress(from, backend.Addr.Addr().Is6()),
		to:       p.backendPeer(backend),
		port:     backend.Addr.Port(),
		protocol: protocol,
	}
	f.toAPIServer = r.Service == "default/kubernetes"
	f.viaNodePort = r.FrontendKind == model.NodePort.String()
	// Manifests do not say where the API server runs, so it may have any address.
	if p.FromManifests && f.toAPIServer {
		f.to = flowPeer{Endpoint: netpol.Endpoint{AddrRange: allAddresses(backend.Addr.Addr().Is6())}, name: "the API server"}
	}

	f.to.Entities.APIServer = netpol.FromBool(f.toAPIServer)
	// Cilium's toFQDNs rules match by DNS name, so keep the name of an external host unless it is a CNAME.
	if r.Lookup != nil && r.Lookup.CNAME == "" && r.Service == "" {
		f.to.DNSName = r.Lookup.Name
	}
	if r.FrontendKind != "" && r.FrontendKind != model.ClusterIP.String() {
		f.externalService = p.Snapshot.Service(explain.ParseObjectName(r.Service))
	}

	// The backend's address differs from the requested one, so a node translates the destination.
	if r.Node != "" && r.Addr != backend.Addr {
		f.originalDest = r.Addr
		if !from.isAPIServer { // the API server may run on several nodes, so r.Node may be wrong
			f.natNode = r.Node
			f.masqueraded = backend.SourceReason != explain.SourceUnchanged
		}
		if r.UsesDSR() {
			f.natNode = backend.Node
		}
	}
	return f
}

// isDNATedOnOtherNode reports whether DNAT happens on a node other than the client's, as with a remote NodePort.
func (f flow) isDNATedOnOtherNode() bool {
	return f.natNode != "" && f.from.node != "" && f.natNode != f.from.node
}

// engineView is the source, destination and port that a NetworkPolicy engine sees for a flow. They depend on whether
// the engine filters before or after NAT, so a flow can have several views. The first is the most likely one: that of
// an engine such as kube-router, which works alongside kube-proxy.
type engineView struct {
	from, to   flowPeer
	port       uint16
	condition  string // when this view applies, in words; empty for the first view
	fromTunnel bool   // the source is the node's address on an overlay tunnel
}

// egressViews returns the ways in which the policy engine on the client's node may see a flow, the most likely first.
func (p *policyCheck) egressViews(f flow) []engineView {
	views := []engineView{{from: f.from, to: f.to, port: f.port}}
	if p.usesCilium() {
		return views
	}
	// DNAT happens on another node, so the client's node most likely sees that node as the destination.
	if f.isDNATedOnOtherNode() {
		views[0].condition = "the pod network translates the NodePorts of other nodes at the client"
		natNode := p.nodePeerAt(f.natNode, f.originalDest.Addr())
		beforeNAT := engineView{from: f.from, to: natNode, port: f.originalDest.Port()}
		return append([]engineView{beforeNAT}, views...)
	}
	if f.to.withoutHostNetwork != nil {
		views = append(views, engineView{
			from:      f.from,
			to:        *f.to.withoutHostNetwork,
			port:      f.port,
			condition: hostNetworkCondition,
		})
	}
	return views
}

const hostNetworkCondition = "pods with hostNetwork count by their labels"

// ingressViews returns the ways in which the policy engine on the backend's node may see a flow, the most likely first.
// If that same node masquerades the flow, the engine still sees the original source, because filtering comes first.
// Traffic from the backend's own node is always allowed, and yields no view.
func (e *Evaluator) ingressViews(fl flow) (views []engineView) {
	if e.cluster.PolicyEngine != nil {
		return e.builtinIngressViews(fl)
	}

	ipv6 := fl.to.AddrRange.Addr().Is6()
	add := func(from flowPeer, when string) {
		views = append(views, engineView{from: from, to: fl.to, port: fl.port, condition: when})
	}

	// addNode adds a node as the source. With flannel's VXLAN, the source is the node's tunnel address. With other plugins
	// it may be either the node's own address or the tunnel's, so both are added.
	addNode := func(from flowPeer) {
		tunnel, network, ok := e.tunnelPeer(from.node, ipv6)
		if ok && e.cluster.FlannelVXLAN[from.node] {
			tunnel.name += fmt.Sprintf(" (its tunnel, %s)", tunnel.AddrRange.Addr())
			add(tunnel, "")
		} else {
			add(from, "")
			if ok {
				add(tunnel, fmt.Sprintf("%s sends through a tunnel with an address of its own, such as %s's %s", from.node,
					network, tunnel.AddrRange.Addr()))
				views[1].fromTunnel = true
			}
		}
	}

	switch {
	// Cilium keeps a pod's identity across SNAT, and always allows the pod's own node. For external clients, see
	// doubtCiliumSNAT.
	case e.usesCilium() && (!fl.from.isNode() || fl.from.node != fl.to.node || e.cluster.FromManifests):
		return []engineView{{from: fl.from, to: fl.to, port: fl.port}}
	case e.usesCilium():
		return nil
	// Another node masquerades the connection, so that node appears as the source.
	case fl.masqueraded && fl.natNode != fl.to.node:
		addNode(e.nodePeer(fl.natNode, ipv6))
		add(fl.from, "the pod network keeps the client's identity when it masquerades")
	// A pod connects to a NodePort of another node. The pod's node usually masquerades such a connection.
	case fl.isDNATedOnOtherNode() && fl.from.Pod != nil:
		add(e.nodePeer(fl.from.node, ipv6), "")
		add(fl.from, "the pod network does not masquerade the connections of pods to other nodes")
	case fl.from.isNode() && fl.from.node == fl.to.node && !fl.isDNATedOnOtherNode() && !e.cluster.FromManifests:
		return nil
	case fl.from.isNode() && !fl.isDNATedOnOtherNode():
		addNode(fl.from)
	default:
		add(fl.from, "")
		// An external client may also enter at another node, which then appears as the source.
		n := e.cluster.Snapshot.NodeByName(fl.natNode)
		if n != nil && fl.masqueraded && fl.from.node == "" && !fl.viaNodePort {
			add(flowPeer{Endpoint: netpol.Endpoint{AddrRange: hostPrefix(n.Addr(ipv6))}},
				"the connection enters at another node, which masquerades it")
		}
	}

	if fl.from.withoutHostNetwork != nil {
		add(*fl.from.withoutHostNetwork, hostNetworkCondition)
	}
	return views
}

// evaluation is the result of applying the policies to one direction of a flow.
type evaluation struct {
	netpol.Decision
	engineView
	direction        netpol.Direction
	candidates       []model.NetworkPolicy // may select the pod; Decision.Policies are those that do
	doubts           []string
	overridingPolicy model.ObjectRef // a policy with an unsupported rule that may reverse the decision
	viewsToAllow     []engineView    // the views that a new policy must allow
}

func (v engineView) connection(protocol model.Protocol) netpol.Connection {
	return netpol.Connection{
		From:     v.from.endpointSeenFrom(v.to),
		To:       v.to.endpointSeenFrom(v.from),
		Port:     v.port,
		Protocol: protocol,
	}
}

// evaluateDirection applies the policies of the subject pod to the most likely view of a flow, views[0]. It adds a
// doubt for each case in which another policy engine would decide the opposite.
func (p *policyCheck) evaluateDirection(
	direction netpol.Direction, subject flowPeer, views []engineView, protocol model.Protocol,
) evaluation {
	eval := evaluation{Decision: netpol.Decision{Allowed: netpol.Yes}, direction: direction}
	if len(views) == 0 || subject.Pod == nil || subject.isBuiltinServer {
		return eval
	}

	eval.engineView = views[0]
	eval.candidates = p.candidatePolicies(subject.Pod)
	eval.Decision = netpol.Decide(eval.candidates, direction, eval.connection(protocol))
	if other, ok := netpol.OverridingPolicy(eval.candidates, direction, eval.connection(protocol), eval.Allowed); ok {
		eval.overridingPolicy = other.Ref()
	}
	if eval.Allowed == netpol.Unknown || len(eval.Policies) == 0 {
		return eval
	}
	// Comparing engines is pointless if the cluster's engine is known, and too much detail for BulkMode.
	if p.PolicyEngine != nil || p.usesCilium() || p.BulkMode {
		eval.viewsToAllow = views[:1]
		return eval
	}

	verb := "allows"
	if eval.Allowed == netpol.Yes {
		verb = "blocks"
	}
	opposite := fmt.Sprintf("%s this %s", verb, direction)

	for i, v := range views {
		c := v.connection(protocol)
		allowed := netpol.Decide(eval.candidates, direction, c).Allowed
		if allowed != eval.Allowed && allowed != netpol.Unknown {
			eval.doubts = append(eval.doubts, fmt.Sprintf("if %s, the engine %s", v.condition, opposite))
		}
		// A suggested policy allows the most likely source, and also the node's tunnel address, since tunnels are common.
		if i > 0 && !v.fromTunnel {
			continue
		}

		eval.viewsToAllow = append(eval.viewsToAllow, v)
		if why := netpol.KubeRouterDeviation(eval.candidates, direction, c, p.podsIn); why != "" && allowed == eval.Allowed {
			eval.doubts = append(eval.doubts, fmt.Sprintf("kube-router %s, unlike the specification: %s", opposite, why))
		}
	}

	eval.addIPBlockDoubts(protocol)
	return eval
}

// remotePeer returns the peer that the rules must match: the server for egress, the client for ingress. It also returns
// a pointer to that peer's endpoint in c.
func (ev evaluation) remotePeer(c *netpol.Connection) (flowPeer, *netpol.Endpoint) {
	if ev.direction == netpol.Egress {
		return ev.to, &c.To
	}
	return ev.from, &c.From
}

// addIPBlockDoubts adds doubts for two cases in which engines disagree: a pod that connects to its own node, and a pod
// or node that only an ipBlock allows.
func (ev *evaluation) addIPBlockDoubts(protocol model.Protocol) {
	// Remove the peer's address from a copy of the connection. If the copy is denied, only an ipBlock allowed the peer.
	c := ev.connection(protocol)
	peer, end := ev.remotePeer(&c)
	end.AddrRange = netip.Prefix{}
	end.AssumedRange = netpol.Anywhere

	switch {
	case ev.Allowed == netpol.No && ev.direction == netpol.Egress && peer.isNode() && peer.node == ev.from.node:
		ev.doubts = append(ev.doubts, "some engines always let a pod reach its own node")
	case ev.Allowed == netpol.Yes && (peer.Pod != nil || peer.isNode()) &&
		netpol.Decide(ev.candidates, ev.direction, c).Allowed == netpol.No:
		ev.doubts = append(ev.doubts, fmt.Sprintf("only an ipBlock allows this %s, and some engines, such as Cilium, do "+
			"not apply ipBlocks to pods and nodes", ev.direction))
	}
}

// denial describes why NetworkPolicies block a flow.
type denial struct {
	flow
	blockedBy   string // names the blocking policies
	reason      string
	hints       []string
	mistake     model.Finding // a likely error in a rule; any field may be empty
	evaluations []evaluation
}

// diagnosis returns the root cause of the denial. That is the mistake in a rule, if one was found, and otherwise a list
// of what the policies do allow.
func (d *denial) diagnosis() model.Finding {
	eval := d.evaluations[0]
	var rules []string
	for _, policy := range eval.Policies {
		rules = append(rules, netpol.DescribeRules(policy, eval.direction)...)
	}

	allowed := fmt.Sprintf("no rule allows any %s", eval.direction)
	if len(rules) > 0 {
		allowed = fmt.Sprintf("%s is allowed only %s", eval.direction, explain.JoinFirstThree(rules, ", or "))
	}

	subject, _ := eval.direction.Endpoints(eval.connection(d.protocol))
	return model.Finding{
		Code:  d.mistake.Code,
		Text:  d.blockedBy + ": " + cmp.Or(d.mistake.Text, allowed),
		Fix:   cmp.Or(d.mistake.Fix, fmt.Sprintf("allow this %s at port %s", eval.direction, eval.formatPort())),
		Cause: model.ObjectRef{Kind: "Pod", ObjectName: model.ObjectName{Namespace: subject.Pod.Namespace}},
	}
}

// evaluateFlow evaluates egress and ingress for a flow, and records the decisions. It returns nil unless one of them
// denies the connection.
func (p *policyCheck) evaluateFlow(step string, f flow) (d *denial) {
	// In a hairpin connection, a pod reaches itself.
	isHairpin := f.from.Pod != nil && f.from.name == f.to.name && !f.isDNATedOnOtherNode()
	if isHairpin && (f.natNode == "" || p.PolicyEngine != nil) {
		return nil // the packets stay in the pod, or minato's engine allows hairpin traffic
	}

	directions := []evaluation{
		p.evaluateDirection(netpol.Egress, f.from, p.egressViews(f), f.protocol),
		p.evaluateDirection(netpol.Ingress, f.to, p.ingressViews(f), f.protocol),
	}
	p.noteHostNetworkPolicies(f)

	for i, eval := range directions {
		// If only one direction denies a hairpin connection, some engines block it and others do not.
		if isHairpin && eval.Allowed == netpol.No && directions[1-i].Allowed != netpol.No {
			eval.Allowed = netpol.Unknown
			eval.doubts = append(eval.doubts, "the pod reaches itself through the Service: some "+
				"engines block that unless both directions are allowed")
		}

		p.recordDecision(step, eval, f.protocol)
		if eval.Allowed != netpol.No {
			p.recordPossibleDenial(step, eval, f.protocol)
			continue
		}

		hints, mistake := f.findMistakes(eval)
		c := eval.connection(f.protocol)
		if mistake.Text == "" {
			subject, _ := eval.direction.Endpoints(c)
			mistake = p.diagnoseUnmatchedPolicy(eval.direction, subject.Pod, func(policies []model.NetworkPolicy) bool {
				return netpol.Decide(policies, eval.direction, c).Allowed == netpol.Yes
			})
		}

		// If both egress and ingress deny the flow, the reason describes egress.
		if d == nil {
			d = &denial{
				flow:      f,
				blockedBy: describePolicies(eval.Policies),
				reason:    eval.denialReason(f.protocol),
				mistake:   mistake,
			}
		}
		d.evaluations = append(d.evaluations, eval)
		d.hints = append(d.hints, hints...)
	}
	return d
}

// noteHostNetworkPolicies reports the policies that would block a flow if they applied to pods with hostNetwork.
func (p *policyCheck) noteHostNetworkPolicies(f flow) {
	for i, end := range []flowPeer{f.from, f.to} {
		if end.withoutHostNetwork == nil || !p.PoliciesEnforced || p.PolicyEngine != nil || p.usesCilium() {
			continue
		}

		direction := netpol.Egress
		v := engineView{from: *end.withoutHostNetwork, to: f.to, port: f.port}
		if i == 1 {
			direction = netpol.Ingress
			v.from, v.to = f.from, *end.withoutHostNetwork
		}

		eval := netpol.Decide(p.policiesIn(end.withoutHostNetwork.Pod.Namespace), direction, v.connection(f.protocol))
		if eval.Allowed == netpol.No {
			p.result.NotChecked.Add(model.UncheckedPolicy.Findingf("%s would block this %s, but most engines do not apply "+
				"policies to pods with hostNetwork",
				describePolicies(eval.Policies), direction))
		}
	}
}

func (ev evaluation) denialReason(protocol model.Protocol) string {
	verb := "blocks"
	if len(policyNames(ev.Policies)) > 1 {
		verb = "block"
	}
	return fmt.Sprintf("%s %s %s from %s to %s at %s/%s", describePolicies(ev.Policies), verb, ev.direction, ev.from.name,
		ev.to.name, ev.formatPort(), protocol)
}

const apiServerNotAllowedText = "no rule allows the address of the API server, " +
	"which no podSelector or namespaceSelector matches"

// findMistakes looks for the reason why no rule matches a denied flow, such as a rule with the port or address from
// before NAT. hints are notes for the user. mistake is the most likely cause, and is empty if none is found.
func (f flow) findMistakes(eval evaluation) (hints []string, mistake model.Finding) {
	decide := func(from, to netpol.Endpoint, port uint16) netpol.Tristate {
		return netpol.Decide(eval.candidates, eval.direction,
			netpol.Connection{From: from, To: to, Port: port, Protocol: f.protocol}).Allowed
	}

	from := eval.from.endpointSeenFrom(eval.to)
	to := eval.to.endpointSeenFrom(eval.from)
	originalTo := netpol.Endpoint{AddrRange: hostPrefix(f.originalDest.Addr())}
	originalPort := f.originalDest.Port()
	// The backend sees a node's address instead of the client's. If the policies would allow the client's own address,
	// masquerading is the cause.
	if eval.direction == netpol.Ingress && eval.from.isNode() && (f.from.Pod != nil || eval.from.node != f.from.node) {
		hints = append(hints, fmt.Sprintf("the connection is masqueraded, so NetworkPolicies see %s as its source, not "+
			"the client", eval.from.name))
		if f.from.node == "" && f.externalService != nil && len(f.externalService.Shares) == 0 {
			hints[0] += "; externalTrafficPolicy: Local keeps the client's address"
		}
		if decide(f.from.endpointSeenFrom(f.to), to, eval.port) != netpol.No {
			mistake.Text = hints[0]
		}
	}

	if hint := eval.builtinServerLabelsHint(); hint != "" {
		hints = append(hints, hint)
	}

	// Test whether a rule would match the port or the address from before NAT.
	var mismatch model.Finding
	switch {
	case originalPort != 0 && decide(from, to, originalPort) == netpol.Yes:
		portKind := "Service's port"
		if f.viaNodePort {
			portKind = "NodePort"
		}
		mismatch.Text = fmt.Sprintf("a rule allows the %s %d, but NetworkPolicies see the backend's port %d",
			portKind, originalPort, eval.port)
		mismatch.Fix = fmt.Sprintf("change port %d to %d in that rule", originalPort, eval.port)
	case f.from.isAPIServer:
		return hints, model.Finding{Text: apiServerNotAllowedText}
	case eval.direction != netpol.Egress: // the remaining mistakes occur only in egress rules
	case f.natNode != "" && decide(from, originalTo, originalPort) == netpol.Yes:
		mismatch.Text = fmt.Sprintf("a rule allows the Service's address %s, but NetworkPolicies see the backend's address",
			f.originalDest.Addr())
	case f.toAPIServer && to.Pod == nil:
		return hints, model.Finding{
			Text: apiServerNotAllowedText,
			Fix:  fmt.Sprintf("allow it with an ipBlock at port %d", eval.port),
		}
	}

	if mismatch.Text != "" {
		hints = append(hints, mismatch.Text)
		mismatch.Code = model.PolicyMismatch
	}
	return hints, cmp.Or(
		mistake,
		mismatch,
		eval.diagnoseNamespaceLabel(f.protocol),
		eval.diagnoseWrongLabelKey(f.protocol),
		eval.diagnoseMisspelledPeer(f.protocol),
	)
}
