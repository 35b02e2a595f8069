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
	t.endpoints = t.ServiceEndpoints(s, t.r)
	t.addShareEndpoints(s, f)
	t.unallocated(s)
	if f.Kind == model.ClusterIP && t.from.unrouted() {
		t.endUnrouted("a ClusterIP")
		adviseOutside(t.r, s)
		return
	}

	if t.FromManifests && s.IsInternalGatewayService() {
		t.toPlannedGateway(s, f)
		return
	}

	if t.LocalDNS && s.Name == t.DNSService && (t.from.Node != "" || t.from.enters != nil) {
		t.r.Node = t.from.Node
		if t.r.Node == "" {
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
			t.r.Advise("%s", t.KubectlAdvice("`kubectl get nodes` shows all nodes"))
		}
		t.throughGateway(s, f)
		return
	}

	if !t.APIOnly && t.Snapshot.LacksAgent(n.Name) { // on a cluster, another proxy may run there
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
	if t.r.UsesDSR() {
		t.spread(s, f)
	} else {
		t.choose(s, f, n, scope)
		t.compareKernel(s, f, n, scope)
	}

	t.translating = translator(s, f)
	if t.Brief || t.throughGateway(s, f) || !t.Ingresses().IsProxyService(s) {
		return
	}

	t.through = s
	masqueraded := slices.ContainsFunc(t.r.Backends,
		func(c explain.Backend) bool { return c.SourceReason != explain.SourceUnchanged })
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
		sel.Backends = sample(sel.Backends)
		sel.Excluded = nil
	}

	for _, b := range sel.Backends {
		c := t.endpoints.DescribeBackend(b.Addr, b)
		c.Source, c.SourceReason = t.from.source(s, f, n, b.Addr.Addr())
		c.Verdict, c.OnwardPath = t.onward(n, b, c.SourceReason == explain.SourceUnchanged)
		c.ForwardsToService = c.Verdict == explain.Delivered && c.OnwardPath != ""
		if a := b.Addr.Addr(); t.from.Kind == explain.FromPod && a == t.from.Addr &&
			c.SourceReason == explain.SourceUnchanged {
			c.Verdict, c.OnwardPath = explain.Dropped, fmt.Sprintf("it is the client itself, and drops packets from its own "+
				"address; "+
				"%s masquerades them only for its own endpoints", n.Name)
			t.r.Notef("kube-proxy's nftables mode drops a pod's connection to itself here too; its iptables mode delivers it")
			t.r.Advise("set `nodeName: %s` for %s in EndpointSlice %s", t.from.Node, a, c.Slice)
		}
		t.r.Backends = append(t.r.Backends, c)
	}

	t.r.EqualizeProbabilities()
	for _, l := range sel.Excluded {
		t.r.Excluded = append(t.r.Excluded, t.endpoints.DescribeExcluded(l))
	}

	for _, node := range s.DeadNodes {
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
		t.r.FailIfNoBackendAnswers()
	case model.Reject:
		t.r.Refuse(model.NoEndpoints, "Service %s has no ready backend for port %d/%s", s.Name, t.r.Addr.Port(), f.Protocol)
		t.r.SetRootCause(t.DiagnoseNoBackends(s, &f, t.endpoints, t.r))
	case model.Drop:
		field := "internalTrafficPolicy"
		if f.Kind.IsExternal() {
			field = "externalTrafficPolicy"
		}
		t.r.Drop(model.NoLocalEndpoint, "%s is Local, and no backend is on %s", field, n.Name)
		if where := nodesOf(sel.Excluded); len(where) > 0 && f.Kind.IsExternal() {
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
		t.r.BGP = t.LoadBalancers().BGPRouting(t.AnnouncePlan().Lookup(f.Addr.Addr()))
	}
	if t.from.enters != nil {
		return t.from.enters
	}

	owner := t.Snapshot.NodeByAddr(t.r.Addr.Addr())
	if f.Kind == model.NodePort || (owner != nil && t.from.Kind == explain.FromLAN) {
		return owner
	}
	if t.from.Node != "" {
		return t.Snapshot.NodeByName(t.from.Node)
	}
	return t.arrival(s, f)
}

// allowed applies loadBalancerSourceRanges. They protect load balancer addresses only, but from all clients, inside and
// outside.
func (t *trace) allowed(s *model.Service, f model.Frontend) bool {
	ranges := s.AllowedSourceRanges(f, nil)
	if len(ranges) == 0 {
		return true
	}

	from := t.from.own(f.Addr.Addr().Is6())
	if !from.IsValid() {
		t.r.Notef("spec.loadBalancerSourceRanges lets only %s in: --from ADDRESS says whether somebody is",
			explain.Join(ranges))
		return true
	}

	if model.PrefixesContain(ranges, from) {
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
	c := t.endpoints.DescribeBackend(a, b)
	c.Source = t.from.address(a.Addr().Is6())
	c.SourceReason = explain.SourceUnchanged
	if !t.InPodRange(a.Addr()) && a.Port() != 0 && t.hops == 0 {
		seen, _ := t.Nodes.CanReadSockets()
		if r, err := t.next(client{Origin: t.from.Origin, world: t.Cluster}, a, t.to.Protocol); err == nil &&
			(b.Pod == "" || r.Service != "" || seen) { // else only a guess about a pod in its node's network
			c.Verdict = r.Verdict
			c.OnwardPath = r.Reason
			if r.Service == "" && c.Verdict == explain.Delivered && (b.Pod != "" || t.IsOutsideCluster(a.Addr())) {
				c.OnwardPath = ""
			}
			if r.Service != "" && c.Verdict == explain.Delivered {
				c.ForwardsToService, c.OnwardPath = true, "goes on through Service "+r.Service+", "+r.ArrivalText()
			}
		}

		if n := t.Snapshot.NodeByName(t.from.Node); n != nil && t.IsOutsideCluster(a.Addr()) {
			c.Source, c.SourceReason = t.from.outward(n, a.Addr())
		}
	}
	t.r.Backends = append(t.r.Backends, c)
}

func nodesOf(left []model.ExcludedBackend) []string {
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
	if s.IsInternalGatewayService() {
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
			maps.Copy(t.endpoints, t.ServiceEndpoints(share.Target, t.r))
		}
	}
}

// concludeShares weighs the backends of such a port, and gives the verdict.
func (t *trace) concludeShares(s *model.Service, f model.Frontend, n *model.Node) {
	r := t.r
	failed := 0.0
	first := ""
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
		root = cmp.Or(root, t.DiagnoseNoBackends(share.Target, port, t.endpoints, t.r))
	}

	for i, c := range r.Backends {
		r.Backends[i].Probability = probability[c.Addr.String()]
	}

	switch why := cmp.Or(first, "no backend has a weight"); {
	case len(r.Backends) == 0 && model.NoBackendVerdict(f.Protocol) == model.Reject:
		r.Refuse(model.NoEndpoints, "%s", why)
	case len(r.Backends) == 0:
		r.Drop(model.NoEndpoints, "%s", why)
	default:
		r.Verdict = explain.Delivered
		r.FailIfNoBackendAnswers()
		if failed > 0 {
			r.Doubt = fmt.Sprintf("%s of the traffic fails: %s", route.FormatPercent(failed), first)
			root.Code = cmp.Or(root.Code, model.BackendInvalid)
		}
	}
	r.SetRootCause(root)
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
