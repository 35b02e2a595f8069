package trace

import (
	"cmp"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"

	"minato/internal/inspect/explain"
	"minato/internal/model"
	"minato/internal/route"
)

// forward follows the connection through a frontend of a Service.
func (t *trace) forward(s *model.Service, f model.Frontend) {
	t.r.Service, t.r.Kind, t.r.Port = s.Name.String(), f.Kind.String(), f.PortName
	t.endpoints = t.EndpointsOf(s, t.r)
	t.addShareEndpoints(s, f)
	t.unallocated(s)
	if f.Kind == model.ClusterIP && t.from.unrouted() {
		t.endUnrouted("a ClusterIP")
		adviseOutside(t.r, s)
		return
	}
	if t.Planned && s.IsInternalFront() {
		t.toPlannedGateway(s, f)
		return
	}
	if t.LocalDNS && s.Name == t.DNS && (t.from.Node != "" || t.from.enters != nil) {
		if t.r.Node = t.from.Node; t.r.Node == "" {
			t.r.Node = t.from.enters.Name
		}
		t.r.Deliver("%s itself answers at this address, nothing is translated", t.r.Node)
		return
	}
	t.noteAgents(f)
	n := t.translatingNode(s, f)
	if n == nil {
		if t.r.Verdict == "" {
			t.r.Drop(model.NodeUnavailable, "no node is known that would answer at %s", t.r.Addr)
			t.r.Advise("%s", t.Kubectl("`kubectl get nodes` shows all nodes"))
		}
		t.throughGateway(s, f)
		return
	}
	if !t.Foreign && t.Snapshot.LacksAgent(n.Name) { // on a cluster, another proxy may run there
		t.r.Drop(model.NodeUnavailable, "node %s is only an object in the API, so nothing forwards connections there", n.Name)
		t.r.Advise("use one of the nodes that `minato node list` shows")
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
	t.askDirect(s, f, n)
	if t.r.Spreads() {
		t.spread(s, f)
	} else {
		t.choose(s, f, n, scope)
		t.compareKernel(s, f, n, scope)
	}
	t.translating = translator(s, f)
	if t.Brief || t.throughGateway(s, f) || !t.Ingresses().IsFront(s) {
		return
	}
	t.through = s
	masqueraded := slices.ContainsFunc(t.r.Backends,
		func(c explain.Choice) bool { return c.SourceWhy != explain.Unchanged })
	if f.Kind == model.LoadBalancer || masqueraded || t.r.Verdict != explain.Delivered ||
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
	if t.Brief {
		sel.Backends, sel.LeftOut = sample(sel.Backends), nil
	}
	for _, b := range sel.Backends {
		c := t.endpoints.Choice(b.Addr, b)
		c.Source, c.SourceWhy = t.from.source(s, f, n, b.Addr.Addr())
		c.Verdict, c.Beyond = t.onward(n, b, c.SourceWhy == explain.Unchanged)
		c.PassesOn = c.Verdict == explain.Delivered && c.Beyond != ""
		if a := b.Addr.Addr(); t.from.Kind == explain.FromPod && a == t.from.Addr && c.SourceWhy == explain.Unchanged {
			c.Verdict, c.Beyond = explain.Dropped, fmt.Sprintf("it is the client itself, and drops packets from its own "+
				"address; "+
				"%s masquerades them only for its own endpoints", n.Name)
			t.r.Notef("kube-proxy's nftables mode drops a pod's connection to itself here too; its iptables mode delivers it")
			t.r.Advise("set `nodeName: %s` for %s in EndpointSlice %s", t.from.Node, a, c.Slice)
		}
		t.r.Backends = append(t.r.Backends, c)
	}
	t.r.Even()
	for _, l := range sel.LeftOut {
		t.r.LeftOut = append(t.r.LeftOut, t.endpoints.LeftOut(l))
	}
	for _, node := range s.Silent {
		if slices.ContainsFunc(sel.Backends, func(b *model.Backend) bool { return b.NodeName == node }) {
			t.r.Notef("no heartbeats come from %s, so its backends may not answer", node)
		}
	}
	if sel.Fallback {
		t.r.Notef("no backend is ready, so terminating backends that still serve are used")
	}
	if s.HasShares(f.PortName) {
		t.concludeShares(s, f, n)
		return
	}
	t.concludeBackends(s, f, n, sel)
}

func (t *trace) concludeBackends(s *model.Service, f model.Frontend, n *model.Node, sel model.Selection) {
	switch sel.Verdict {
	case model.Forward:
		t.r.Verdict = explain.Delivered
		t.r.Unanswered()
	case model.Reject:
		t.r.Refuse(model.NoEndpoints, "Service %s has no ready backend for port %d/%s", s.Name, t.r.Addr.Port(), f.Protocol)
		t.r.Blame(t.Diagnose(s, &f, t.endpoints, t.r))
	case model.Drop:
		field := "internalTrafficPolicy"
		if f.Kind.External() {
			field = "externalTrafficPolicy"
		}
		t.r.Drop(model.NoLocalEndpoint, "%s is Local, and no backend is on %s", field, n.Name)
		if where := nodesOf(sel.LeftOut); len(where) > 0 && f.Kind.External() {
			t.r.Advise("connect to a node that has one: %s", strings.Join(where, ", "))
		}
		t.r.Advise("set %s: Cluster, to use the backends of all nodes", field)
	}
}

// translatingNode returns the node that chooses the backend. For a connection from inside the cluster this is the
// origin's own node. Only a NodePort at another node's address is different: the packet travels to that node
// untranslated.
func (t *trace) translatingNode(s *model.Service, f model.Frontend) *model.Node {
	if t.from.Kind == explain.FromLAN && f.Kind == model.LoadBalancer {
		t.r.BGP = t.Balancers().Routing(t.Announcements().Of(f.Addr.Addr()))
	}
	if t.from.enters != nil {
		return t.from.enters
	}
	owner := t.Snapshot.LocalNode(t.r.Addr.Addr())
	if f.Kind == model.NodePort || owner != nil && t.from.Kind == explain.FromLAN {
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
		t.r.Notef("spec.loadBalancerSourceRanges lets only %s in: --from ADDRESS says whether somebody is",
			explain.Join(ranges))
		return true
	}
	if model.Within(ranges, from) {
		return true
	}
	t.r.Drop(model.SourceDenied, "spec.loadBalancerSourceRanges of Service %s lets only %s in, and %s is not in there",
		s.Name,
		explain.Join(ranges), from)
	t.r.Advise("add %s to spec.loadBalancerSourceRanges", netip.PrefixFrom(from, from.BitLen()))
	if s.GatewayUID != "" {
		t.r.Advise("if its Gateway has the annotation load-balancer-source-ranges, add it there instead")
	}
	return false
}

// direct adds a backend that is reached without a frontend of its own Service. If its address belongs to no pod, direct
// follows the connection further, since another Service may answer there.
func (t *trace) direct(a netip.AddrPort, b *model.Backend) {
	c := t.endpoints.Choice(a, b)
	c.Source, c.SourceWhy = t.from.address(a.Addr().Is6()), explain.Unchanged
	if !t.OfPods(a.Addr()) && a.Port() != 0 && t.hops == 0 {
		seen, _ := t.Nodes.SeesSockets()
		if r, err := t.next(client{Origin: t.from.Origin, world: t.Cluster}, a, t.to.Protocol); err == nil &&
			(b.Target == "" || r.Service != "" || seen) { // else only a guess about a pod in its node's network
			c.Verdict, c.Beyond = r.Verdict, r.Reason
			if r.Service == "" && c.Verdict == explain.Delivered && (b.Target != "" || t.OutsideCluster(a.Addr())) {
				c.Beyond = ""
			}
			if r.Service != "" && c.Verdict == explain.Delivered {
				c.PassesOn, c.Beyond = true, "goes on through Service "+r.Service+", "+r.Arrival()
			}
		}
		if n := t.Snapshot.NodeNamed(t.from.Node); n != nil && t.OutsideCluster(a.Addr()) {
			c.Source, c.SourceWhy = t.from.outward(n, a.Addr())
		}
	}
	t.r.Backends = append(t.r.Backends, c)
}

func nodesOf(left []model.LeftOut) []string {
	var names []string
	for _, l := range left {
		if l.Reason == model.OtherNode && l.Backend.Ready && !slices.Contains(names, l.Backend.NodeName) {
			names = append(names, l.Backend.NodeName)
		}
	}
	slices.Sort(names)
	return names
}

// adviseOutside lists the addresses at which a Service can be reached from outside the cluster.
func adviseOutside(r *explain.Result, s *model.Service) {
	if s.IsInternalFront() {
		adviseInternal(r)
		return
	}
	for _, f := range s.Frontends {
		switch f.Kind {
		case model.NodePort:
			r.Advise("from outside it answers at port %d/%s of every node", f.Addr.Port(), f.Protocol)
		case model.LoadBalancer, model.ExternalIP:
			r.Advise("from outside it answers at %s/%s", f.Addr, f.Protocol)
		}
	}
	if len(r.Advice) == 0 {
		r.Advise("to let others in, make it `type: NodePort` or `type: LoadBalancer`")
	}
}

// addShareEndpoints adds the EndpointSlices of the Services to which the kernel forwards a port of a Gateway.
func (t *trace) addShareEndpoints(s *model.Service, f model.Frontend) {
	for _, share := range s.Shares[f.PortName] {
		if share.Target != nil {
			t.endpoints = maps.Clone(t.endpoints) // other questions may have them too
			maps.Copy(t.endpoints, t.EndpointsOf(share.Target, t.r))
		}
	}
}

// concludeShares weighs the backends of such a port, and gives the verdict.
func (t *trace) concludeShares(s *model.Service, f model.Frontend, n *model.Node) {
	r, failed, first := t.r, 0.0, ""
	probability := map[string]float64{}
	var root model.Finding
	for _, share := range model.SelectShares(s, f, n) {
		for _, b := range share.Backends {
			probability[b.Addr.String()] += share.Fraction / float64(len(share.Backends))
		}
		if len(share.Backends) > 0 || share.Weight == 0 {
			continue
		}
		failed += share.Fraction
		if share.Target == nil {
			first = cmp.Or(first, share.Problem)
			continue
		}
		first = cmp.Or(first, fmt.Sprintf("Service %s has no ready backend", share.Service))
		port := &model.Frontend{PortName: share.PortName, Protocol: f.Protocol}
		root = cmp.Or(root, t.Diagnose(share.Target, port, t.endpoints, t.r))
	}
	for i, c := range r.Backends {
		r.Backends[i].Probability = probability[c.Addr.String()]
	}
	switch why := cmp.Or(first, "no backend has a weight"); {
	case len(r.Backends) == 0 && model.Unserved(f.Protocol) == model.Reject:
		r.Refuse(model.NoEndpoints, "%s", why)
	case len(r.Backends) == 0:
		r.Drop(model.NoEndpoints, "%s", why)
	default:
		r.Verdict = explain.Delivered
		if r.Unanswered(); failed > 0 {
			r.Doubt = fmt.Sprintf("%s of the traffic fails: %s", route.Percent(failed), first)
			root.Code = cmp.Or(root.Code, model.BackendInvalid)
		}
	}
	r.Blame(root)
}

// translator returns the Service whose targetPort has chosen the port of a frontend's backends.
func translator(s *model.Service, f model.Frontend) *model.Service {
	for _, share := range s.Shares[f.PortName] {
		if share.Target != nil && share.Weight > 0 {
			return share.Target
		}
	}
	return s
}
