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

// flow is a connection to one backend.
type flow struct {
	from, to party
	port     uint16
	protocol model.Protocol

	// These fields describe the Service or hostPort that the connection passes, if any.
	via         string         // the node that translates the destination
	asked       netip.AddrPort // the destination before translation
	masqueraded bool
	nodePort    bool           // originalDest is a NodePort
	external    *model.Service // the Service, if originalDest is its NodePort or external address

	routed bool // forwarded by a TCPRoute or UDPRoute whose entry node is unknown
	toAPI  bool // the backend is the API server
}

// flowTo returns the flow to a backend of a result.
func (p *policyCheck) flowTo(from party, r *explain.Result, b explain.Backend, protocol model.Protocol) flow {
	w := flow{from: p.inFamily(from, b.Addr.Addr().Is6()), to: p.server(b), port: b.Addr.Port(), protocol: protocol}
	w.toAPI = r.Service == "default/kubernetes"
	w.nodePort = r.Kind == model.NodePort.String()
	if p.FromManifests && w.toAPI {
		w.to = party{Endpoint: netpol.Endpoint{Addrs: anyAddr(b.Addr.Addr().Is6())}, name: "the API server"}
	}

	w.to.Entities.APIServer = netpol.FromBool(w.toAPI)
	if r.Lookup != nil && r.Lookup.CNAME == "" && r.Service == "" {
		w.to.Name = r.Lookup.Name
	}
	if r.Kind != "" && r.Kind != model.ClusterIP.String() {
		w.external = p.Snapshot.Service(explain.ParseObjectName(r.Service))
	}

	if r.Node != "" && r.Addr != b.Addr {
		w.asked = r.Addr
		if !from.api { // the API server's flows are evaluated once for each place where it may run
			w.via = r.Node
			w.masqueraded = b.SourceReason != explain.SourceUnchanged
		}
		if r.UsesDSR() {
			w.via = b.Node
		}
	}
	return w
}

// isTranslatedRemotely reports whether the connection leaves the client's node before it is translated.
func (w flow) detour() bool { return w.via != "" && w.from.node != "" && w.via != w.from.node }

// view is a flow as a policy engine may see it; engines differ in whether they filter before or after NAT. The first
// view of a flow is that of an engine that filters forwarded packets alongside kube-proxy, as kube-router does.
type view struct {
	from, to party
	port     uint16
	when     string // the condition under which this view applies; empty for the first view
	tunnel   bool   // the source is a node's tunnel address, which is so common that the suggested policy allows it too
}

// egressViews returns the views of a flow that the engine on the client's node may have.
func (p *policyCheck) egressViews(w flow) []view {
	views := []view{{from: w.from, to: w.to, port: w.port}}
	if p.cilium() {
		return views
	}
	if w.detour() {
		views[0].when = "the pod network translates the NodePorts of other nodes at the client"
		return append([]view{{from: w.from, to: p.nodeAt(w.via, w.asked.Addr()), port: w.asked.Port()}}, views...)
	}
	if w.to.host != nil {
		views = append(views, view{from: w.from, to: *w.to.host, port: w.port, when: matchesHostNetwork})
	}
	return views
}

const matchesHostNetwork = "pods with hostNetwork count by their labels"

// ingressViews returns the views of a flow that the engine on the backend's node may have. A node filters before it
// masquerades, so policies for its own pods see the original source. There is no view if the source is the pod's own
// node, which is always allowed.
func (f *Evaluator) ingressViews(w flow) (views []view) {
	if f.world.PolicyEngine != nil {
		return f.ownIngressView(w)
	}

	ipv6 := w.to.Addrs.Addr().Is6()
	add := func(from party, when string) {
		views = append(views, view{from: from, to: w.to, port: w.port, when: when})
	}

	addNode := func(from party) {
		tunnel, network, ok := f.tunnel(from.node, ipv6)
		if ok && f.world.FlannelVXLAN[from.node] {
			tunnel.name += fmt.Sprintf(" (its tunnel, %s)", tunnel.Addrs.Addr())
			add(tunnel, "")
		} else {
			add(from, "")
			if ok {
				add(tunnel, fmt.Sprintf("%s sends through a tunnel with an address of its own, such as %s's %s", from.node,
					network, tunnel.Addrs.Addr()))
				views[1].tunnel = true
			}
		}
	}

	switch {
	case f.cilium() && (!w.from.isNode() || w.from.node != w.to.node || f.world.FromManifests):
		return []view{{from: w.from, to: w.to, port: w.port}}
	case f.cilium():
		return nil
	case w.masqueraded && w.via != w.to.node:
		addNode(f.nodeIn(w.via, ipv6))
		add(w.from, "the pod network keeps the client's identity when it masquerades")
	case w.detour() && w.from.Pod != nil:
		add(f.nodeIn(w.from.node, ipv6), "")
		add(w.from, "the pod network does not masquerade the connections of pods to other nodes")
	case w.from.isNode() && w.from.node == w.to.node && !w.detour() && !f.world.FromManifests:
		return nil
	case w.from.isNode() && !w.detour():
		addNode(w.from)
	default:
		add(w.from, "")
		n := f.world.Snapshot.NodeByName(w.via)
		if n != nil && w.masqueraded && w.from.node == "" && !w.nodePort {
			add(party{Endpoint: netpol.Endpoint{Addrs: single(n.Addr(ipv6))}},
				"the connection enters at another node, which masquerades it")
		}
	}

	if w.from.host != nil {
		add(*w.from.host, matchesHostNetwork)
	}
	return views
}

// evaluation is the result of applying the policies to one direction of a flow.
type judgement struct {
	netpol.Decision
	view
	direction  netpol.Direction
	policies   []model.NetworkPolicy // the candidates; Decision.Policies has the ones that select the pod
	doubts     []string
	overruling model.ObjectRef // a policy with an unevaluated rule that may reverse the decision, if any
	needed     []view          // the views that a new policy must allow
}

func (v view) connection(protocol model.Protocol) netpol.Connection {
	return netpol.Connection{From: v.from.end(v.to), To: v.to.end(v.from), Port: v.port, Protocol: protocol}
}

// evaluateDirection applies the policies of the subject pod to the first view. It records a doubt for each other view
// or engine that gives the opposite result.
func (p *policyCheck) decide(d netpol.Direction, subject party, views []view, protocol model.Protocol) judgement {
	j := judgement{Decision: netpol.Decision{Allowed: netpol.Yes}, direction: d}
	if len(views) == 0 || subject.Pod == nil || subject.standIn {
		return j
	}

	j.view = views[0]
	j.policies = p.policiesOf(subject.Pod)
	j.Decision = netpol.Decide(j.policies, d, j.connection(protocol))
	if other, ok := netpol.OverridingPolicy(j.policies, d, j.connection(protocol), j.Allowed); ok {
		j.overruling = other.Ref()
	}
	if j.Allowed == netpol.Unknown || len(j.Policies) == 0 {
		return j
	}
	if p.PolicyEngine != nil || p.cilium() || p.Brief {
		j.needed = views[:1]
		return j
	}

	verb := "allows"
	if j.Allowed == netpol.Yes {
		verb = "blocks"
	}
	opposite := fmt.Sprintf("%s this %s", verb, d)

	for i, v := range views {
		c := v.connection(protocol)
		allowed := netpol.Decide(j.policies, d, c).Allowed
		if allowed != j.Allowed && allowed != netpol.Unknown {
			j.doubts = append(j.doubts, fmt.Sprintf("if %s, the engine %s", v.when, opposite))
		}
		if i > 0 && !v.tunnel {
			continue
		}

		j.needed = append(j.needed, v)
		if why := netpol.KubeRouterDeviation(j.policies, d, c, p.podsIn); why != "" && allowed == j.Allowed {
			j.doubts = append(j.doubts, fmt.Sprintf("kube-router %s, unlike the specification: %s", opposite, why))
		}
	}

	j.doubtAddresses(protocol)
	return j
}

// remotePeer returns the peer that the rules must match: the server for egress, the client for ingress. It also returns
// a pointer to that peer's endpoint in c.
func (j judgement) peer(c *netpol.Connection) (party, *netpol.Endpoint) {
	if j.direction == netpol.Egress {
		return j.to, &c.To
	}
	return j.from, &c.From
}

// addIPBlockDoubts records the cases in which engines treat the addresses of pods and nodes differently.
func (j *judgement) doubtAddresses(protocol model.Protocol) {
	c := j.connection(protocol)
	peer, end := j.peer(&c)
	end.Addrs = netip.Prefix{}
	end.AssumedRange = netpol.Anywhere

	switch {
	case j.Allowed == netpol.No && j.direction == netpol.Egress && peer.isNode() && peer.node == j.from.node:
		j.doubts = append(j.doubts, "some engines always let a pod reach its own node")
	case j.Allowed == netpol.Yes && (peer.Pod != nil || peer.isNode()) &&
		netpol.Decide(j.policies, j.direction, c).Allowed == netpol.No:
		j.doubts = append(j.doubts, fmt.Sprintf("only an ipBlock allows this %s, and some engines, such as Cilium, do "+
			"not apply ipBlocks to pods and nodes", j.direction))
	}
}

// denial describes why NetworkPolicies block a flow.
type denial struct {
	flow
	by         string // names the blocking policies
	reason     string
	hints      []string
	mistake    model.Finding // a likely mistake in a rule of the first denied direction; any field may be empty
	judgements []judgement
}

// diagnosis names the mistake in a rule if there is one, and otherwise what the policies allow instead.
func (d *denial) diagnosis() model.Finding {
	j := d.judgements[0]
	var rules []string
	for _, policy := range j.Policies {
		rules = append(rules, netpol.DescribeRules(policy, j.direction)...)
	}

	allowed := fmt.Sprintf("no rule allows any %s", j.direction)
	if len(rules) > 0 {
		allowed = fmt.Sprintf("%s is allowed only %s", j.direction, explain.JoinFirst(rules, ", or "))
	}

	subject, _ := j.direction.Endpoints(j.connection(d.protocol))
	return model.Finding{
		Code:  d.mistake.Code,
		Text:  d.by + ": " + cmp.Or(d.mistake.Text, allowed),
		Fix:   cmp.Or(d.mistake.Fix, fmt.Sprintf("allow this %s at port %d", j.direction, j.port)),
		Cause: model.ObjectRef{Kind: "Pod", ObjectName: model.ObjectName{Namespace: subject.Pod.Namespace}},
	}
}

// evaluateFlow evaluates egress and ingress for a flow, and records the decisions. It returns nil unless one of them
// denies the connection.
func (p *policyCheck) judge(step string, w flow) (d *denial) {
	itself := w.from.Pod != nil && w.from.name == w.to.name && !w.detour()
	if itself && (w.via == "" || p.PolicyEngine != nil) {
		return nil // the packets stay in the pod, or minato's engine allows hairpin traffic
	}

	both := []judgement{
		p.decide(netpol.Egress, w.from, p.egressViews(w), w.protocol),
		p.decide(netpol.Ingress, w.to, p.ingressViews(w), w.protocol),
	}
	p.doubtHostNetwork(w)

	for i, j := range both {
		if itself && j.Allowed == netpol.No && both[1-i].Allowed != netpol.No {
			j.Allowed = netpol.Unknown
			j.doubts = append(j.doubts, "the pod reaches itself through the Service: some "+
				"engines block that unless both directions are allowed")
		}

		p.record(step, j, w.protocol)
		if j.Allowed != netpol.No {
			p.doubtAllowed(step, j, w.protocol)
			continue
		}

		hints, mistake := w.hints(j)
		c := j.connection(w.protocol)
		if mistake.Text == "" {
			subject, _ := j.direction.Endpoints(c)
			mistake = p.unselected(j.direction, subject.Pod, func(one []model.NetworkPolicy) bool {
				return netpol.Decide(one, j.direction, c).Allowed == netpol.Yes
			})
		}

		if d == nil {
			d = &denial{flow: w, by: named(j.Policies), reason: j.reason(w.protocol), mistake: mistake}
		}
		d.judgements = append(d.judgements, j)
		d.hints = append(d.hints, hints...)
	}
	return d
}

// doubtHostNetwork reports the policies that would block a flow if they applied to pods with hostNetwork.
func (p *policyCheck) doubtHostNetwork(w flow) {
	for i, end := range []party{w.from, w.to} {
		if end.host == nil || !p.PoliciesEnforced || p.PolicyEngine != nil || p.cilium() {
			continue
		}

		d := netpol.Egress
		v := view{from: *end.host, to: w.to, port: w.port}
		if i == 1 {
			d = netpol.Ingress
			v.from, v.to = w.from, *end.host
		}

		j := netpol.Decide(p.policies(end.host.Pod.Namespace), d, v.connection(w.protocol))
		if j.Allowed == netpol.No {
			p.r.NotChecked.Add(model.UncheckedPolicy.Findingf("%s would block this %s, but most engines do not apply "+
				"policies to pods with hostNetwork",
				named(j.Policies), d))
		}
	}
}

func (j judgement) reason(protocol model.Protocol) string {
	verb := "blocks"
	if len(policyNames(j.Policies)) > 1 {
		verb = "block"
	}
	return fmt.Sprintf("%s %s %s from %s to %s at %d/%s", named(j.Policies), verb, j.direction, j.from.name,
		j.to.name, j.port, protocol)
}

const notTheAPI = "no rule allows the address of the API server, which no podSelector or namespaceSelector matches"

// findMistakes looks for the reason why a rule misses a flow, such as naming the port or address from before NAT. It
// returns hints for the user. A hint also counts as the mistake if the flow would otherwise be allowed.
func (w flow) hints(j judgement) (hints []string, mistake model.Finding) {
	decide := func(from, to netpol.Endpoint, port uint16) netpol.Tristate {
		return netpol.Decide(j.policies, j.direction,
			netpol.Connection{From: from, To: to, Port: port, Protocol: w.protocol}).Allowed
	}

	from := j.from.end(j.to)
	to := j.to.end(j.from)
	asked := w.asked.Port()
	if j.direction == netpol.Ingress && j.from.isNode() && (w.from.Pod != nil || j.from.node != w.from.node) {
		hints = append(hints, fmt.Sprintf("the connection is masqueraded, so NetworkPolicies see %s as its source, not "+
			"the client", j.from.name))
		if w.from.node == "" && w.external != nil && len(w.external.Shares) == 0 {
			hints[0] += "; externalTrafficPolicy: Local keeps the client's address"
		}
		if decide(w.from.end(w.to), to, j.port) != netpol.No {
			mistake.Text = hints[0]
		}
	}

	if hint := j.standInHint(); hint != "" {
		hints = append(hints, hint)
	}

	var found model.Finding
	switch {
	case asked != 0 && decide(from, to, asked) == netpol.Yes:
		portKind := "Service's port"
		if w.nodePort {
			portKind = "NodePort"
		}
		found.Text = fmt.Sprintf("a rule allows the %s %d, but NetworkPolicies see the backend's port %d",
			portKind, asked, j.port)
		found.Fix = fmt.Sprintf("change port %d to %d in that rule", asked, j.port)
	case w.from.api:
		return hints, model.Finding{Text: notTheAPI}
	case j.direction != netpol.Egress:
	case w.via != "" && decide(from, netpol.Endpoint{Addrs: single(w.asked.Addr())}, asked) == netpol.Yes:
		found.Text = fmt.Sprintf("a rule allows the Service's address %s, but NetworkPolicies see the backend's address",
			w.asked.Addr())
	case w.toAPI && to.Pod == nil:
		return hints, model.Finding{
			Text: notTheAPI,
			Fix:  fmt.Sprintf("allow it with an ipBlock at port %d", j.port),
		}
	}

	if found.Text != "" {
		hints = append(hints, found.Text)
		found.Code = model.PolicyMismatch
	}
	return hints, cmp.Or(mistake, found, j.missingLabel(w.protocol), j.wrongKey(w.protocol), j.misspelledPeer(w.protocol))
}

// recordDecision adds an evaluation to the report, unless no policy selects the pod. Backends with the same decision
// share one entry.
func (p *policyCheck) record(step string, j judgement, protocol model.Protocol) {
	if len(j.Policies) == 0 || p.Brief {
		return
	}

	d := explain.PolicyDecision{
		Step:         step,
		Direction:    string(j.direction),
		From:         j.from.name,
		Port:         j.port,
		Protocol:     protocol.String(),
		Policies:     policyNames(j.Policies),
		PoliciesText: named(j.Policies),
		Doubts:       j.doubts,
		Verdict: map[netpol.Tristate]string{
			netpol.Yes:     explain.PolicyAllowed,
			netpol.No:      explain.PolicyDenied,
			netpol.Unknown: explain.PolicyUnknown,
		}[j.Allowed],
	}

	key := fmt.Sprintf("%#v", d)
	i, ok := p.index[key]
	if !ok {
		for _, policy := range j.Policies {
			d.Rules = append(d.Rules, netpol.DescribeRules(policy, j.direction)...)
		}
		i = len(p.report.Decisions)
		p.index[key] = i
		p.report.Decisions = append(p.report.Decisions, d)
	}

	entry := &p.report.Decisions[i]
	if len(entry.To) == 0 || entry.To[len(entry.To)-1] != j.to.name {
		entry.To = append(entry.To, j.to.name)
		entry.DeniedPackets += p.deniedPackets(j, protocol)
	}
}

// policyNames returns the sorted names of policies, without duplicates. Only third-party policies include their kind.
func policyNames(policies []model.NetworkPolicy) (names []string) {
	for _, p := range policies {
		names = append(names, p.Namespace+"/"+p.Name)
		if p.Kind != "" {
			names[len(names)-1] = p.Ref().String()
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// describePolicies names policies for use in a sentence, including their kind.
func named(policies []model.NetworkPolicy) string {
	names := policyNames(policies)
	switch {
	case len(names) == 1:
		return policies[0].Ref().String()
	case slices.ContainsFunc(policies, func(p model.NetworkPolicy) bool { return p.Kind != "" }):
		return "the policies " + explain.JoinFirst(names, ", ")
	default:
		return "NetworkPolicies " + explain.JoinFirst(names, ", ")
	}
}
