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

// followFrontend follows the connection through a frontend of a Service. It finds the node that translates the
// connection and selects the backends. If these are Gateway or Ingress proxies, it follows the request further.
func (t *trace) followFrontend(svc *model.Service, frontend model.Frontend) {
	t.result.Service = svc.Name.String()
	t.result.FrontendKind = frontend.Kind.String()
	t.result.PortName = frontend.PortName
	t.endpoints = t.ServiceEndpoints(svc, t.result)
	t.addBackendRefEndpoints(svc, frontend)
	t.notePendingAddress(svc)

	if frontend.Kind == model.ClusterIP && t.from.lacksRouteToCluster() {
		t.failClusterInternalAddress("a ClusterIP")
		adviseExternalAddresses(t.result, svc)
		return
	}

	if t.FromManifests && svc.IsInternalGatewayService() {
		t.followManifestGateway(svc, frontend)
		return
	}

	// With node-local DNS, the first node that the query reaches answers it.
	if t.HasNodeLocalDNS && svc.Name == t.DNSService && (t.from.Node != "" || t.from.entryNode != nil) {
		t.result.Node = t.from.Node
		if t.result.Node == "" {
			t.result.Node = t.from.entryNode.Name
		}
		t.result.Deliver("%s itself answers at this address, nothing is translated", t.result.Node)
		return
	}

	t.noteNodesWithoutAgent(frontend)
	node := t.translatingNode(svc, frontend)
	// The connection reaches no node. If the Service belongs to a Gateway, an invalid listener may be the reason.
	if node == nil {
		if t.result.Verdict == "" {
			t.result.Drop(model.NodeUnavailable, "no node is known that would answer at %s", t.result.Addr)
			t.result.Advise("%s", t.KubectlAdvice("`kubectl get nodes` shows all nodes"))
		}
		t.followGatewayService(svc, frontend)
		return
	}

	if !t.APIOnly && t.Snapshot.LacksAgent(node.Name) { // with APIOnly, a node without minato may run kube-proxy
		t.result.Drop(model.NodeUnavailable, "node %s is only an object in the API, so nothing forwards connections there",
			node.Name)
		t.result.Advise("use one of the nodes that `minato node list` shows")
		return
	}

	scope := model.Outside
	if t.from.startsOn(node) {
		scope = model.Inside
	}

	t.result.Node = node.Name
	t.result.Scope = scope.String()
	if !t.passesSourceRanges(svc, frontend, node) {
		return
	}

	t.queryDSR(svc, frontend, node)
	if t.result.UsesDSR() {
		t.followDSRShares(svc, frontend)
	} else {
		t.selectBackends(svc, frontend, node, scope)
		t.compareWithKernelRules(svc, frontend, node, scope)
	}

	// The connection has reached the backends. If they are Gateway or Ingress proxies, follow the request further.
	t.targetPortService = targetPortService(svc, frontend)
	if t.BulkMode || t.followGatewayService(svc, frontend) || !t.Ingresses().IsProxyService(svc) {
		return
	}

	t.reachedProxyService = svc
	masqueraded := slices.ContainsFunc(t.result.Backends,
		func(c explain.Backend) bool { return c.SourceReason != explain.SourceUnchanged })
	// Where the kernel does not enforce the source ranges, the proxy does, but only if it sees the client's own IP.
	reachesProxyWithOwnIP := !masqueraded && t.result.Verdict == explain.Delivered
	proxyChecksSource := len(svc.SourceFilter(frontend, node).Ranges) == 0 && reachesProxyWithOwnIP
	if proxyChecksSource && !t.from.passesProxySourceRanges(t.result, t.reachedIngressClass()) {
		return
	}
	if !t.followTCPUDPServicePort(svc, frontend) {
		t.followRequest()
	}
}

// selectBackends adds the backends that node n chooses from, and sets the verdict. It uses model.Select, as the
// dataplane does.
func (t *trace) selectBackends(svc *model.Service, frontend model.Frontend, n *model.Node, scope model.Scope) {
	sel := model.Select(svc, frontend, n, scope)
	t.result.TrafficPolicy = sel.Policy.String()
	if t.BulkMode {
		sel.Backends = sampleBackends(sel.Backends)
		sel.Excluded = nil
	}

	for _, b := range sel.Backends {
		backend := t.endpoints.DescribeBackend(b.Addr, b)
		backend.Source, backend.SourceReason = t.from.sourceAtBackend(svc, frontend, n, b.Addr.Addr())
		backend.Verdict, backend.OnwardPath = t.followEndpoint(n, b, backend.SourceReason == explain.SourceUnchanged)
		backend.ForwardsToService = backend.Verdict == explain.Delivered && backend.OnwardPath != ""

		// A pod that reaches itself without masquerading gets packets from its own address, and drops them.
		addr := b.Addr.Addr()
		isClient := t.from.Kind == explain.FromPod && addr == t.from.Addr
		if isClient && backend.SourceReason == explain.SourceUnchanged {
			backend.Verdict = explain.Dropped
			backend.OnwardPath = fmt.Sprintf(
				"it is the client itself, and drops packets from its own "+
					"address; "+
					"%s masquerades them only for its own endpoints", n.Name)
			t.result.Notef(
				"kube-proxy's nftables mode drops a pod's connection to itself here too; its iptables mode delivers it")
			t.result.Advise("set `nodeName: %s` for %s in EndpointSlice %s", t.from.Node, addr, backend.Slice)
		}
		t.result.Backends = append(t.result.Backends, backend)
	}

	t.result.EqualizeProbabilities()
	for _, excluded := range sel.Excluded {
		t.result.Excluded = append(t.result.Excluded, t.endpoints.DescribeExcluded(excluded))
	}

	for _, node := range svc.DeadNodes {
		if slices.ContainsFunc(sel.Backends, func(b *model.Backend) bool { return b.NodeName == node }) {
			t.result.Notef("no heartbeats come from %s, so its backends may not answer", node)
		}
	}

	if sel.UsesTerminating {
		t.result.Notef("no backend is ready, so terminating backends that still serve are used")
	}
	if svc.HasShares(frontend.PortName) {
		t.setWeightedVerdict(svc, frontend, n)
		return
	}
	t.setSelectionVerdict(svc, frontend, n, sel)
}

// setSelectionVerdict turns the dataplane's verdict for a frontend into the verdict of the result, with advice.
func (t *trace) setSelectionVerdict(svc *model.Service, f model.Frontend, node *model.Node, sel model.Selection) {
	switch sel.Verdict {
	case model.Forward:
		t.result.Verdict = explain.Delivered
		t.result.FailIfNoBackendAnswers()
	case model.Reject:
		t.result.Refuse(model.NoEndpoints, "Service %s has no ready backend for port %d/%s",
			svc.Name, t.result.Addr.Port(), f.Protocol)
		t.result.SetRootCause(t.DiagnoseNoBackends(svc, &f, t.endpoints, t.result))
	case model.Drop:
		field := "internalTrafficPolicy"
		if f.Kind.IsExternal() {
			field = "externalTrafficPolicy"
		}
		t.result.Drop(model.NoLocalEndpoint, "%s is Local, and no backend is on %s", field, node.Name)
		if where := otherNodesWithBackends(sel.Excluded); len(where) > 0 && f.Kind.IsExternal() {
			t.result.Advise("connect to a node that has one: %s", strings.Join(where, ", "))
		}
		t.result.Advise("set %s: Cluster, to use the backends of all nodes", field)
	}
}

// translatingNode returns the node that chooses the backend, or nil if the connection reaches none. For a connection
// from inside the cluster this is the client's own node, unless it goes to a NodePort of another node. For an external
// connection to a load balancer address, it also records the BGP routing in the result.
func (t *trace) translatingNode(svc *model.Service, f model.Frontend) *model.Node {
	if t.from.Kind == explain.FromLAN && f.Kind == model.LoadBalancer {
		t.result.BGP = t.LoadBalancers().BGPRouting(t.AnnouncePlan().Lookup(f.Addr.Addr()))
	}
	if t.from.entryNode != nil {
		return t.from.entryNode
	}

	owner := t.Snapshot.NodeByAddr(t.result.Addr.Addr())
	if f.Kind == model.NodePort || (owner != nil && t.from.Kind == explain.FromLAN) {
		return owner
	}
	if t.from.Node != "" {
		return t.Snapshot.NodeByName(t.from.Node)
	}
	return t.arrivalNode(svc, f)
}

// passesSourceRanges drops the connection if the Service's source ranges exclude the client at frontend f of node n.
func (t *trace) passesSourceRanges(svc *model.Service, f model.Frontend, n *model.Node) bool {
	filter := svc.SourceFilter(f, n)
	isNodeOrPod := t.from.Kind == explain.FromNode || t.from.Kind == explain.FromPod
	if len(filter.Ranges) == 0 || (filter.AdmitsCluster && isNodeOrPod) {
		return true
	}

	setting := svc.SourceRangesSetting()
	ranges := svc.SourceFilter(f, nil).Ranges // without the Service's own address, which the user has not written
	ipv6 := f.Addr.Addr().Is6()
	admitsNoClient := ranges[0] == model.NoClientRange(ipv6) && len(ranges) == 1
	from := t.from.ownAddr(ipv6)
	switch {
	case from.IsValid() && filter.Admits(from, t.Snapshot.ClusterSourceCIDRs(n)):
		return true
	case admitsNoClient:
		t.result.Drop(model.SourceDenied, "%s of Service %s lists no client in the IP family of %s", setting, svc.Name,
			t.result.Addr.Addr())
	case !from.IsValid():
		t.result.Notef("%s lets only %s in: --from ADDRESS says whether somebody is", setting, explain.Join(ranges))
		return true
	default:
		t.result.Drop(model.SourceDenied, "%s of Service %s lets only %s in, and %s is not in there", setting, svc.Name,
			explain.Join(ranges), from)
	}

	if from.IsValid() {
		t.result.Advise("add %s to %s", netip.PrefixFrom(from, from.BitLen()), setting)
	} else {
		t.result.Advise("add a range of that family to %s", setting)
	}
	if svc.GatewayUID != "" {
		t.result.Advise("if its Gateway has the annotation load-balancer-source-ranges, add it there instead")
	}
	return false
}

// addDirectBackend adds a backend that the client connects to directly, such as a pod of a headless Service. An address
// outside the pod CIDRs may belong to another Service, so the trace continues there.
func (t *trace) addDirectBackend(addr netip.AddrPort, b *model.Backend) {
	backend := t.endpoints.DescribeBackend(addr, b)
	backend.Source = t.from.describeAddr(addr.Addr().Is6())
	backend.SourceReason = explain.SourceUnchanged

	// Only the first connection of a query (hopCount 0) is traced further, which prevents endless recursion.
	if !t.InPodRange(addr.Addr()) && addr.Port() != 0 && t.hopCount == 0 {
		canReadSockets, _ := t.Nodes.CanReadSockets()
		next, err := t.traceNextConnection(client{Origin: t.from.Origin, cluster: t.Cluster}, addr, t.to.Protocol)
		// Use the outcome of that trace, unless the backend is a hostNetwork pod whose sockets cannot be read.
		if err == nil && (b.Pod == "" || next.Service != "" || canReadSockets) {
			backend.Verdict = next.Verdict
			backend.OnwardPath = next.Reason
			delivered := backend.Verdict == explain.Delivered
			// An ordinary delivery to a pod or an external machine needs no explanation.
			if delivered && next.Service == "" && (b.Pod != "" || t.IsOutsideCluster(addr.Addr())) {
				backend.OnwardPath = ""
			}
			if delivered && next.Service != "" {
				backend.ForwardsToService = true
				backend.OnwardPath = "goes on through Service " + next.Service + ", " + next.ArrivalText()
			}
		}

		if n := t.Snapshot.NodeByName(t.from.Node); n != nil && t.IsOutsideCluster(addr.Addr()) {
			backend.Source, backend.SourceReason = t.from.sourceOutsideCluster(n, addr.Addr())
		}
	}

	t.result.Backends = append(t.result.Backends, backend)
}

// otherNodesWithBackends returns the sorted names of the nodes whose ready backends were excluded for not being local.
func otherNodesWithBackends(excluded []model.ExcludedBackend) []string {
	var names []string
	for _, e := range excluded {
		if e.Reason == model.OtherNode && e.Backend.Ready && !slices.Contains(names, e.Backend.NodeName) {
			names = append(names, e.Backend.NodeName)
		}
	}
	slices.Sort(names)
	return names
}

// adviseExternalAddresses lists the addresses at which a Service can be reached from outside the cluster.
func adviseExternalAddresses(r *explain.Result, s *model.Service) {
	if s.IsInternalGatewayService() {
		adviseInternalGateway(r)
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

// addBackendRefEndpoints adds the endpoints of the backendRefs of a TCPRoute or UDPRoute, if s is the Service of a
// Gateway. The kernel forwards such a port straight to those endpoints.
func (t *trace) addBackendRefEndpoints(s *model.Service, f model.Frontend) {
	for _, share := range s.Shares[f.PortName] {
		if share.Target != nil {
			t.endpoints = maps.Clone(t.endpoints) // the map may be shared with other queries
			maps.Copy(t.endpoints, t.ServiceEndpoints(share.Target, t.result))
		}
	}
}

// setWeightedVerdict sets the verdict and each backend's probability for a TCPRoute or UDPRoute, whose traffic the
// kernel splits by weight.
func (t *trace) setWeightedVerdict(svc *model.Service, f model.Frontend, node *model.Node) {
	r := t.result
	failedFraction := 0.0
	firstProblem := ""
	probability := map[string]float64{}
	var rootCause model.Finding
	for _, share := range model.SelectShares(svc, f, node) {
		for _, b := range share.Backends {
			probability[b.Addr.String()] += share.Fraction / float64(len(share.Backends))
		}

		// If a backendRef has a weight but no endpoints, its fraction of the traffic fails.
		if len(share.Backends) > 0 || share.Weight == 0 {
			continue
		}

		failedFraction += share.Fraction
		if share.Target == nil {
			firstProblem = cmp.Or(firstProblem, share.Problem)
			continue
		}

		firstProblem = cmp.Or(firstProblem, fmt.Sprintf("Service %s has no ready backend", share.Service))
		port := &model.Frontend{PortName: share.PortName, Protocol: f.Protocol}
		rootCause = cmp.Or(rootCause, t.DiagnoseNoBackends(share.Target, port, t.endpoints, t.result))
	}

	for i, backend := range r.Backends {
		r.Backends[i].Probability = probability[backend.Addr.String()]
	}

	why := cmp.Or(firstProblem, "no backend has a weight")
	switch {
	case len(r.Backends) == 0 && model.NoBackendVerdict(f.Protocol) == model.Reject:
		r.Refuse(model.NoEndpoints, "%s", why)
	case len(r.Backends) == 0:
		r.Drop(model.NoEndpoints, "%s", why)
	default:
		r.Verdict = explain.Delivered
		r.FailIfNoBackendAnswers()
		if failedFraction > 0 {
			r.Doubt = fmt.Sprintf("%s of the traffic fails: %s", route.FormatPercent(failedFraction), firstProblem)
			rootCause.Code = cmp.Or(rootCause.Code, model.BackendInvalid)
		}
	}
	r.SetRootCause(rootCause)
}

// targetPortService returns the Service whose targetPort determines the port of a frontend's backends. For a Gateway
// port, this is the first backend Service with a weight.
func targetPortService(s *model.Service, f model.Frontend) *model.Service {
	for _, share := range s.Shares[f.PortName] {
		if share.Target != nil && share.Weight > 0 {
			return share.Target
		}
	}
	return s
}
