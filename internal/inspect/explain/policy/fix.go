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
type fix struct {
	*Evaluator
	allowance netpol.PolicyBuilder
	local     string // a Service that needs externalTrafficPolicy: Local to preserve client addresses
	none      string // why no safe change exists, and what to do instead
}

const unlisted = "ask with the right to list the pods of namespace %s, to see for which others a rule would hold"

// refuse records that no safe fix can be suggested. Only the first reason is kept.
func (x *fix) refuse(format string, v ...any) {
	x.none = cmp.Or(x.none, fmt.Sprintf(format, v...))
}

// addRules adds the rules that allow one denied direction of a flow, or records why no safe rule exists.
func (x *fix) add(w flow, j judgement) {
	views := j.needed
	peer, _ := j.peer(new(netpol.Connection))
	switch {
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
		pod, port := x.entrances().Lookup(netip.AddrPortFrom(c.To.Addrs.Addr(), c.Port), c.Protocol)
		if pod != nil {
			// Select the proxy by its labels: a list of node addresses would be outdated after `minato node add`.
			c.To = netpol.Endpoint{Pod: pod}
			c.Port = port
		}

		others, labels := x.strangers(v, j, w.protocol)
		twin := x.allowance.Add(j.direction, c, denied, labels...)
		switch {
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

// ciliumPeer returns the CiliumNetworkPolicy field and value that allow a peer that is not a pod. The caller adds the
// field's "to" or "from" prefix.
func ciliumPeer(p party, d netpol.Direction) string {
	e := p.end(party{}).Entities
	switch {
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

// otherDeniedWorkloads returns the names and labels of the other workloads in the client's namespace that are not
// allowed either. A suggested rule must not select them.
func (x *fix) strangers(v view, j judgement, protocol model.Protocol) (names []string, labels []netpol.Labels) {
	client := v.from.pod
	if client == nil {
		return nil, nil
	}

	for _, pod := range x.workloadsIn(client.Namespace) {
		v.from = x.inFamily(x.ofPod(&pod), v.to.Addrs.Addr().Is6())
		if pod.Workload() == client.Workload() {
			continue
		}
		if netpol.Decide(j.policies, j.direction, v.connection(protocol)).Allowed != netpol.Yes {
			names = append(names, v.from.name)
			labels = append(labels, v.from.Pod.Labels)
		}
	}
	return names, labels
}

// ingressViewsToAllow returns the views that a new ingress rule should allow. It refuses the fix if the source is
// unknown, or is a node address that all masqueraded clients share.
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

	from := views[0].from
	switch {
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

// findMasqueradingService returns a Service through which other clients reach a pod's port from a node's address, or
// nil if there is none.
func (f *Evaluator) masquerading(to party, port uint16, protocol model.Protocol) *model.Service {
	at := netip.AddrPortFrom(to.Addrs.Addr(), port)
	if f.doors == nil {
		f.doors = f.indexMasqueradedPorts()
	}

	for _, pod := range f.podsIn(to.Pod.Namespace) { // a policy for this pod also selects pods with the same labels
		s := f.doors[door{netip.AddrPortFrom(pod.AddrOfFamily(at.Addr().Is6()), port), protocol}]
		if s != nil && to.Pod.Labels.MaySelect(pod.Labels) {
			return s
		}
	}
	return f.doors[door{at, protocol}]
}

// indexMasqueradedPorts maps each backend port that receives masqueraded connections to its Service. CNI plugins other
// than minato's also masquerade pods that connect to a Service with externalTrafficPolicy Local.
func (f *Evaluator) indexMasqueradedPorts() map[door]*model.Service {
	services := map[door]*model.Service{}
	for svc := range f.world.Snapshot.Services() {
		for _, port := range svc.Ports {
			preservesSource := f.world.PolicyEngine != nil && svc.ExternalTrafficPolicy == model.Local &&
				!svc.HasShares(port.Name)
			if !f.world.MasqueradesAll() && (!isExternal(svc) || preservesSource) {
				continue
			}
			for b := range svc.ReachableBackends(port.Name, port.Protocol) {
				services[door{b.Addr, port.Protocol}] = svc
			}
		}
	}
	return services
}

// podPort identifies a port of a pod.
type door struct {
	at       netip.AddrPort
	protocol model.Protocol
}

func isExternal(s *model.Service) bool {
	return s.Type == model.TypeLoadBalancer ||
		slices.ContainsFunc(s.Frontends, func(f model.Frontend) bool { return f.Kind.IsExternal() })
}

// writeReport adds the fix to a report. It returns advice for the user, or "" if nothing was denied.
func (x *fix) write(r *explain.PolicyReport) (advice string) {
	r.NoFixReason = x.none
	if x.none != "" {
		return x.none
	}

	r.SuggestedYAML = x.allowance.YAML()
	r.SuggestedPolicies = x.allowance.Policies()
	r.NeedsLocalPolicy = x.local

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
