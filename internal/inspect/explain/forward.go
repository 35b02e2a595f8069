package explain

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"minato/internal/model"
)

// forward follows the connection through a frontend of a Service.
func (t *trace) forward(s *model.Service, f model.Frontend) {
	t.r.Service, t.r.Kind, t.r.Port = s.Name.String(), f.Kind.String(), f.PortName
	t.endpoints = t.endpointsOf(s, t.r)
	t.addShareEndpoints(s, f)
	t.unallocated(s)
	if f.Kind == model.ClusterIP && t.from.unrouted() {
		t.noWay(t.r, "a ClusterIP")
		t.r.adviseOutside(s)
		return
	}
	if t.LocalDNS && s.Name == t.DNS && t.from.Node != "" {
		t.r.Node = t.from.Node
		t.r.end(Delivered, "%s itself answers at this address, nothing is translated", t.from.Node)
		return
	}
	if n := t.from.enters; t.LocalDNS && s.Name == t.DNS && n != nil {
		t.r.Node = n.Name
		t.r.end(Delivered, "%s itself answers at this address, nothing is translated", n.Name)
		return
	}
	t.noteAgents(f)
	n := t.node(s, f)
	if n == nil {
		if t.r.Verdict == "" {
			t.r.end(Dropped, "no node is known that would answer at %s", t.r.Addr)
			t.r.advise("`kubectl get nodes` shows all nodes")
		}
		approach{t}.throughGateway(s, f)
		return
	}
	scope := model.Outside
	if t.from.startsOn(n) {
		scope = model.Inside
	}
	t.r.Node, t.r.Scope = n.Name, scope.String()
	if !t.allowed(s, f) {
		return
	}
	t.choose(s, f, n, scope)
	t.compare(s, f, n, scope)
	t.translating = translator(s, f)
	if (approach{t}).throughGateway(s, f) || !t.isFront(s) {
		return
	}
	t.through = s
	masqueraded := slices.ContainsFunc(t.r.Backends, func(c Choice) bool { return c.SourceWhy != unchanged })
	if f.Kind == model.LoadBalancer || masqueraded || t.r.Verdict != Delivered ||
		t.from.passesProxyRanges(t.r, t.class()) {
		if !t.followStream(s, f) {
			t.followRequest()
		}
	}
}

// choose selects the backends with the same function as the dataplane of every node.
func (t *trace) choose(s *model.Service, f model.Frontend, n *model.Node, scope model.Scope) {
	sel := model.Select(s, f, n, scope)
	t.r.Policy = sel.Policy.String()
	for _, b := range sel.Backends {
		c := t.endpoints.choice(b.Addr, b)
		c.Source, c.SourceWhy = t.from.source(s, f, n, b.Addr.Addr())
		c.Verdict, c.Beyond = t.onward(n, b, c.SourceWhy == unchanged)
		c.passesOn = c.Verdict == Delivered && c.Beyond != ""
		if a := b.Addr.Addr(); t.from.Kind == fromPod && a == t.from.Addr && c.SourceWhy == unchanged {
			c.Verdict, c.Beyond = Dropped, fmt.Sprintf("it is the client itself, and drops packets from its own address; "+
				"%s masquerades them only for its own endpoints", n.Name)
			t.r.notef("kube-proxy's nftables mode drops a pod's connection to itself here too; its iptables mode delivers it")
			t.r.advise("set `nodeName: %s` for %s in EndpointSlice %s", t.from.Node, a, c.Slice)
		}
		t.r.Backends = append(t.r.Backends, c)
	}
	t.r.even()
	for _, l := range sel.LeftOut {
		t.r.LeftOut = append(t.r.LeftOut, t.endpoints.leftOut(l))
	}
	for _, node := range s.Silent {
		if slices.ContainsFunc(sel.Backends, func(b *model.Backend) bool { return b.NodeName == node }) {
			t.r.notef("no heartbeats come from %s, so its backends may not answer", node)
		}
	}
	if sel.Fallback {
		t.r.notef("no backend is ready, so terminating backends that still serve are used")
	}
	if s.HasShares(f.PortName) {
		t.concludeShares(s, f, n)
		return
	}
	t.conclude(s, f, n, sel)
}

func (t *trace) conclude(s *model.Service, f model.Frontend, n *model.Node, sel model.Selection) {
	switch sel.Verdict {
	case model.Forward:
		t.r.Verdict = Delivered
		t.r.unanswered()
	case model.Reject:
		t.r.end(Refused, "Service %s has no ready backend for port %d/%s", s.Name, t.r.Addr.Port(), f.Protocol)
		t.diagnosis(s, &f).run()
	case model.Drop:
		field := "internalTrafficPolicy"
		if f.Kind.External() {
			field = "externalTrafficPolicy"
		}
		t.r.end(Dropped, "%s is Local, and no backend is on %s", field, n.Name)
		if where := nodesOf(sel.LeftOut); len(where) > 0 && f.Kind.External() {
			t.r.advise("connect to a node that has one: %s", strings.Join(where, ", "))
		}
		t.r.advise("set %s: Cluster, to use the backends of all nodes", field)
	}
}

// node returns the node that chooses the backend. For a connection from inside the cluster this is the origin's own
// node. Only a NodePort at another node's address is different: the packet travels to that node untranslated.
func (t *trace) node(s *model.Service, f model.Frontend) *model.Node {
	if t.from.Kind == fromLAN && f.Kind == model.LoadBalancer {
		t.r.BGP = t.routing(t.announcements().Of(f.Addr.Addr()))
	}
	if t.from.enters != nil {
		return t.from.enters
	}
	owner := t.Snapshot.LocalNode(t.r.Addr.Addr())
	if f.Kind == model.NodePort || owner != nil && t.from.Kind == fromLAN {
		return owner
	}
	if t.from.Node != "" {
		return t.Snapshot.NodeNamed(t.from.Node)
	}
	return t.arrival(s, f)
}

// allowed applies loadBalancerSourceRanges. They protect load balancer addresses only, but from all clients, inside and
// outside.
func (t *trace) allowed(s *model.Service, f model.Frontend) bool {
	ranges := s.Clients(f, nil)
	if len(ranges) == 0 {
		return true
	}
	from := t.from.own(f.Addr.Addr().Is6())
	if !from.IsValid() {
		t.r.notef("spec.loadBalancerSourceRanges lets only %s in: --from ADDRESS says whether somebody is", join(ranges))
		return true
	}
	if model.Within(ranges, from) {
		return true
	}
	t.r.end(Dropped, "spec.loadBalancerSourceRanges of Service %s lets only %s in, and %s is not in there", s.Name,
		join(ranges), from)
	t.r.advise("add %s to spec.loadBalancerSourceRanges", netip.PrefixFrom(from, from.BitLen()))
	if s.GatewayUID != "" {
		t.r.advise("if its Gateway has the annotation load-balancer-source-ranges, add it there instead")
	}
	return false
}

// direct adds a backend that is reached without a frontend of its own Service. If its address belongs to no pod, direct
// follows the connection further, since another Service may answer there.
func (t *trace) direct(a netip.AddrPort, b *model.Backend) {
	c := t.endpoints.choice(a, b)
	c.Source, c.SourceWhy = t.from.address(a.Addr().Is6()), unchanged
	if !t.ofPods(a.Addr()) && a.Port() != 0 && t.hops == 0 {
		if r, err := t.next(t.World, client{Origin: t.from.Origin, world: t.World}, a); err == nil &&
			(b.Target == "" || r.Service != "" || t.Listens != nil) { // else only a guess about a pod in its node's network
			c.Verdict, c.Beyond = r.Verdict, r.Reason
			if r.Service == "" && c.Verdict == Delivered && (b.Target != "" || t.outsideCluster(a.Addr())) {
				c.Beyond = ""
			}
			if r.Service != "" && c.Verdict == Delivered {
				c.passesOn, c.Beyond = true, "goes on through Service "+r.Service+", "+r.arrival()
			}
		}
		if n := t.Snapshot.NodeNamed(t.from.Node); n != nil && t.outsideCluster(a.Addr()) {
			c.Source, c.SourceWhy = t.from.outward(n, a.Addr())
		}
	}
	t.r.Backends = append(t.r.Backends, c)
}
