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

// fix collects the changes that let the denied flows of one client through, and those of no other client.
type fix struct {
	*Evaluator
	allowance netpol.PolicyBuilder
	local     string // the Service that has to keep the addresses of its clients
	none      string // why there is no such change, and what to do instead
}

const unlisted = "ask with the right to list the pods of namespace %s, to see for which others a rule would hold"

func (x *fix) refuse(format string, v ...any) { x.none = cmp.Or(x.none, fmt.Sprintf(format, v...)) }

func (x *fix) add(w flow, j judgement) {
	views := j.needed
	switch peer, _ := j.peer(new(netpol.Connection)); {
	case x.cilium() && peer.Pod == nil:
		x.refuse("add an %s rule with %s%s to a CiliumNetworkPolicy, for port %d", j.direction, j.direction.PeerField(),
			ciliumPeer(peer, j.direction), j.port)
	case j.direction == netpol.Ingress:
		views = x.sources(w, j)
	case peer.AssumedRange == netpol.Public || (peer.Name != "" && !peer.Addrs.IsSingleIP()):
		x.refuse("add an ipBlock for port %d with the addresses of %s, which are not known here", j.port, peer.name)
	}

	for _, v := range views {
		c := v.connection(w.protocol)
		denied := netpol.Decide(j.policies, j.direction, c)
		if pod, port := x.entrances().Lookup(netip.AddrPortFrom(c.To.Addrs.Addr(), c.Port), c.Protocol); pod != nil {
			// unlike today's nodes, this outlasts `minato node add`
			c.To = netpol.Endpoint{Pod: pod}
			c.Port = port
		}

		others, labels := x.strangers(v, j, w.protocol)
		switch twin := x.allowance.Add(j.direction, c, denied, labels...); {
		case v.from.pod != nil && !v.from.Pod.Labels.HasStableLabel():
			x.refuse("give %s a label: without one, a rule for it would also hold for other pods", v.from.name)
		case v.from.Pod != nil && !v.from.Pod.Labels.Complete && !v.from.anyPod:
			x.refuse("add a rule for the labels of %s, which are not known here", v.from.name)
		case v.from.pod != nil && len(x.podsIn(v.from.pod.Namespace)) == 0:
			x.refuse(unlisted, v.from.pod.Namespace)
		case twin >= 0:
			x.refuse("give %s a label of its own: a rule for its labels would also hold for %s", v.from.name, others[twin])
		}
	}
}

// ciliumPeer returns the end of the field that allows a peer which is no pod, with its value.
func ciliumPeer(p party, d netpol.Direction) string {
	switch e := p.end(party{}).Entities; {
	case e.APIServer == netpol.Yes:
		return "Entities: [kube-apiserver]"
	case e.Ingress == netpol.Yes:
		return "Entities: [ingress]"
	case e.Node == netpol.Yes:
		return "Entities: [host, remote-node]"
	case p.Name != "" && d == netpol.Egress:
		return "FQDNs: [{matchName: " + p.Name + "}]"
	case p.Addrs.IsSingleIP():
		return "CIDR: [" + p.Addrs.String() + "]"
	}
	return "Entities: [world]"
}

// strangers returns the pods of other workloads in the client's namespace that are denied too.
func (x *fix) strangers(v view, j judgement, protocol model.Protocol) (names []string, labels []netpol.Labels) {
	client := v.from.pod
	if client == nil {
		return nil, nil
	}
	for _, pod := range x.workloadsIn(client.Namespace) {
		v.from = x.inFamily(x.ofPod(&pod), v.to.Addrs.Addr().Is6())
		if pod.Workload() != client.Workload() &&
			netpol.Decide(j.policies, j.direction, v.connection(protocol)).Allowed != netpol.Yes {
			names, labels = append(names, v.from.name), append(labels, v.from.Pod.Labels)
		}
	}
	return names, labels
}

// sources returns the views that an ingress rule may allow. A node's address stands for all clients that the node
// masquerades.
func (x *fix) sources(w flow, j judgement) []view {
	const all = "no narrow rule exists: the pods see the address of a node, which stands for all clients"
	views := j.needed
	outside := w.from.Pod == nil && w.from.node == ""
	replaced := j.from.isNode() && (!w.from.isNode() || j.from.node != w.from.node)

	// The address of a load balancer may move away from the backend's node.
	moves := outside && w.masqueraded && !w.nodePort && x.severalNodes()
	switch {
	case w.routed, (replaced || moves) && outside && w.external != nil && len(w.external.Shares) > 0:
		x.refuse("%s of a TCPRoute or UDPRoute; use a LoadBalancer Service with externalTrafficPolicy: Local", all)
	case (replaced || moves) && outside && w.external != nil:
		x.local = w.external.Name.String()
		views = []view{{from: w.from, to: j.to, port: j.port}}
	case replaced && !outside && w.external != nil:
		x.refuse("%s that enter there; connect to the ClusterIP of the pods' own Service", all)
	case replaced:
		x.refuse("%s that it masquerades", all)
	case j.from.isNode() && len(x.podsIn(j.to.Pod.Namespace)) == 0:
		x.refuse(unlisted, j.to.Pod.Namespace)
	case j.from.isNode():
		if s := x.masquerading(j.to, j.port, w.protocol); s != nil {
			x.refuse("%s of Service %s too", all, s.Name)
		}
	}

	switch from := views[0].from; {
	case from.Pod != nil && from.Pod.Namespace == "":
		x.refuse("add a rule for the namespace and the labels of %s, which are not known here", from.name)
	case from.Pod != nil || from.Addrs.IsSingleIP():
	case from.api || from.isNode():
		x.refuse("add an ipBlock for port %d with the addresses of %s, which are not known here", j.port, from.name)
	case x.local != "":
		x.refuse("%s, and allow the client's address; --from ADDRESS prints that policy", keepAddresses(x.local))
	default:
		x.refuse("allow the client's address with an ipBlock; --from ADDRESS prints that policy")
	}
	return views
}

func keepAddresses(service string) string {
	return "set externalTrafficPolicy: Local in Service " + service
}

// masquerading returns a Service through which other clients reach a port of a pod from the address of a node, or nil.
// Other pod networks than minato's also masquerade the pods that connect to a Service with the policy Local.
func (f *Evaluator) masquerading(to party, port uint16, protocol model.Protocol) *model.Service {
	at := netip.AddrPortFrom(to.Addrs.Addr(), port)
	if f.doors == nil {
		f.doors = map[door]*model.Service{}
		for s := range f.world.Snapshot.Services() {
			for _, p := range s.Ports {
				if f.world.MasqueradesAll() || (isExternal(s) &&
					(f.world.PolicyEngine == nil || s.ExternalTrafficPolicy != model.Local || s.HasShares(p.Name))) {
					for b := range s.ReachableBackends(p.Name, p.Protocol) {
						f.doors[door{b.Addr, p.Protocol}] = s
					}
				}
			}
		}
	}

	for _, pod := range f.podsIn(to.Pod.Namespace) { // a policy for this pod selects its like too
		s := f.doors[door{netip.AddrPortFrom(pod.AddrOfFamily(at.Addr().Is6()), port), protocol}]
		if s != nil && to.Pod.Labels.MaySelect(pod.Labels) {
			return s
		}
	}
	return f.doors[door{at, protocol}]
}

// door is a port of a pod.
type door struct {
	at       netip.AddrPort
	protocol model.Protocol
}

func isExternal(s *model.Service) bool {
	return s.Type == model.TypeLoadBalancer ||
		slices.ContainsFunc(s.Frontends, func(f model.Frontend) bool { return f.Kind.IsExternal() })
}

// write adds the fix to a report. It returns what the user has to do; empty if nothing was denied.
func (x *fix) write(r *explain.PolicyReport) (advice string) {
	r.NoFixReason = x.none
	if x.none != "" {
		return x.none
	}

	r.SuggestedYAML, r.SuggestedPolicies, r.NeedsLocalPolicy = x.allowance.YAML(),
		x.allowance.Policies(), x.local
	switch {
	case r.NeedsLocalPolicy != "" && r.SuggestedYAML != "":
		return keepAddresses(r.NeedsLocalPolicy) + ", and apply the YAML below"
	case r.NeedsLocalPolicy != "":
		return keepAddresses(r.NeedsLocalPolicy)
	case r.SuggestedYAML != "":
		return "apply the YAML below"
	}
	return ""
}
