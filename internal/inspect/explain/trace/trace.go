package trace

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"

	"minato/internal/dns"
	"minato/internal/inspect/explain"
	"minato/internal/inspect/explain/cause"
	"minato/internal/inspect/explain/lookup"
	"minato/internal/inspect/explain/policy"
	"minato/internal/model"
)

// trace follows one connection from its client to an address.
type trace struct {
	*cause.Cluster
	from      client
	to        explain.Destination
	result    *explain.Result
	endpoints cause.Endpoints // endpoints of the Service that is being traced

	// targetPortService is the Service whose targetPort determines the backends' port. It is nil if the client connects
	// to the backends directly.
	targetPortService    *model.Service
	triedExternalAddress bool           // keeps followExternalAddress from running twice
	reachedProxyService  *model.Service // Service through which the connection reached an Ingress proxy; may be nil
	controllerService    *model.Service // the Ingress controller's Service, if the path to it was skipped
	// backendGroups says which Service each backend belongs to. It is set only for Gateway and Traefik routes, which can
	// have several backend Services.
	backendGroups []backendGroup
	// evidenceOfSuccess describes evidence that the connection works although the trace says that it fails.
	evidenceOfSuccess  string
	backendHop         explain.Hop   // the last hop of the request, which reaches the backends
	redirectLocation   string        // Location header of the proxy's redirect, if any
	certificateProblem model.Finding // why clients reject the proxy's certificate

	// recordProbeTarget copies these fields to explain.ClientTarget.
	signInLoop         model.Finding
	sourceRangeDenial  model.Finding
	backendDeclaresH2C bool

	err           error // set if the query is invalid
	kernelQueried bool  // the node's nftables rules were read

	evaluator  *policy.Evaluator     // created on first use
	hopCount   int                   // number of nodes that the connection has passed already
	hopResults map[nodeHop]hopResult // cache for followNodeHop, shared by all traces of a query
}

// traceNextConnection traces a follow-up connection, such as the hop to another node, and returns its separate result.
func (t *trace) traceNextConnection(from client, to netip.AddrPort, p model.Protocol) (*explain.Result, error) {
	next := &trace{
		Cluster:    t.Cluster,
		from:       from,
		result:     &explain.Result{From: from.Origin, Protocol: p.String()},
		to:         explain.Destination{Addr: to.Addr(), Port: fmt.Sprint(to.Port()), Protocol: p},
		hopCount:   t.hopCount + 1,
		hopResults: t.hopResults,
	}
	return next.result, next.followAddress(to.Addr())
}

// followName resolves the destination's name and continues at its address. If an external client uses the host name of
// a cloud load balancer, the trace continues at that load balancer's Service.
func (t *trace) followName() error {
	for s := range t.Snapshot.Services() {
		if t.from.Kind != explain.FromLAN {
			break
		}
		if slices.Contains(s.LoadBalancerHosts, t.to.Name) {
			if done, err := t.followExternalAddress(s); done {
				return err
			}
		}
	}

	addr, headless, err := lookup.Resolve(t.Cluster, t.to, t.result)
	t.checkExternalNamePorts(t.Snapshot.Service(explain.ParseObjectName(t.result.Service)))
	switch {
	case err != nil:
		return err
	case headless != nil:
		t.followHeadless(headless)
	case addr.IsValid():
		return t.followAddress(addr)
	case !t.BulkMode:
		return t.fallBackToGateway()
	}
	return nil
}

// checkExternalNamePorts adds a doubt if an ExternalName Service maps the port to a different targetPort, which has no
// effect. The Service may be nil.
func (t *trace) checkExternalNamePorts(s *model.Service) {
	if s == nil || s.Type != model.TypeExternalName {
		return
	}

	for _, p := range s.Ports {
		target := explain.ParsePort(p.TargetPort)
		if p.Port == explain.ParsePort(t.to.Port) && target != 0 && target != p.Port {
			finding := model.SettingIgnored.Findingf(
				"the targetPort of Service %s has no effect, so the connection goes to port %d", s.Name, p.Port)
			t.result.AddDoubt(finding.Fixf(
				"an ExternalName Service is only an alias in DNS, and translates no ports: connect to "+
					"port %d", target))
		}
	}
}

// followService traces a destination of the form svc/NAME, which needs no DNS lookup.
func (t *trace) followService() error {
	svc := t.Snapshot.Service(t.to.Service)
	// dns.Explain provides the advice for a missing Service, or for an ExternalName that points at one.
	why, broken := dns.Explain(t.Snapshot, t.Zone, t.ServiceFQDN(t.to.Service))
	switch {
	case !t.IsNamespaceVisible(t.to.Service.Namespace):
		return explain.HiddenNamespaceError(t.to.Service.Namespace)
	case svc == nil:
		t.result.FailLookup(model.NameMissing, "there is no Service %s", t.to.Service)
		t.result.ObjectAtFault = explain.ServiceRef(t.to.Service)
		t.result.Advice = why.Advice
		if len(t.result.Advice) > 0 {
			t.result.Code = model.NameMistaken
		} else {
			t.result.Advise("%s", t.KubectlAdvice("`kubectl get services -A` lists all Services"))
		}
	case svc.Type == model.TypeExternalName && lookup.UsesClusterDNS(t.World, t.from.Origin): // a DNS alias
		t.result.Service = svc.Name.String()
		t.to.Name = t.ServiceFQDN(svc.Name) + "."
		return t.followName()
	case svc.Type == model.TypeExternalName:
		t.result.Service = svc.Name.String()
		t.result.Deliver("an ExternalName Service is only a name for %s", svc.ExternalName)
		if broken {
			t.result.FailLookup(model.AliasBroken, "%s", why.Text)
			t.result.ObjectAtFault = explain.ServiceRef(why.MissingService)
			t.result.Advice = why.Advice
		}
	case svc.Headless:
		t.followHeadless(svc)
	case len(svc.ClusterIPs) == 0:
		t.result.FailLookup(model.AddressMissing, "Service %s has no address yet", svc.Name)
		t.result.Advise("`kubectl -n %s describe service %s` says what happened to it", svc.Name.Namespace, svc.Name.Name)
	default:
		if t.from.Kind == explain.FromLAN {
			if done, err := t.followExternalAddress(svc); done {
				return err
			}
		}
		return t.followAddress(svc.ClusterIPs[0])
	}
	return nil
}

// followAddress traces the connection to an IP address. The destination's port may still be a name, or missing.
func (t *trace) followAddress(addr netip.Addr) error {
	port, err := t.resolvePort(addr)
	if err != nil {
		return err
	}

	if internalAddr, ok := t.NodeAddrByExternalIP[addr]; ok && t.ServiceByAddr(addr) == nil {
		t.result.Notef("%s is the external address of the node with the address %s", addr, internalAddr)
		addr = internalAddr
	}

	addr = t.translateLoopbackNodePort(addr, port)
	t.result.Addr = netip.AddrPortFrom(addr, port)
	if port == 0 {
		t.result.Deliver("the name resolves to %s; to follow the connection, add a port, as in %s:80", addr, t.result.To)
		return nil
	}

	origin := t.from
	if origin.Kind == explain.FromLAN && origin.Addr.IsValid() && t.LANClient.BlocksClient(origin.Addr, addr) {
		t.result.Drop(model.HostBlocks,
			"the machine that runs minato lets only itself connect to the cluster, and %s is another one", origin.Addr)
		t.result.Advise("let other machines in: `minato up --replace --lan-access`")
		return nil
	}

	if n := t.routedEntryNode(addr); n != nil && t.from.entryNode == nil {
		t.from.entryNode = n
		t.result.Notef("this machine has a route to %s through %s", addr, n.Name)
	}
	// For a pod or node, loopback means the client itself. For an external client it may be a Service, because `minikube
	// tunnel` gives Services the address 127.0.0.1.
	if addr.IsLoopback() && t.from.Kind != explain.FromLAN {
		t.followLoopback()
		return nil
	}

	svc, frontend, ok := t.FrontendAt(t.result.Addr, t.to.Protocol)
	if !ok && t.to.ProtocolGuessed {
		if svc, frontend, ok = t.FrontendAt(t.result.Addr, model.UDP); ok {
			t.to.Protocol = model.UDP
			t.result.Protocol = "udp"
		}
	}

	// A load balancer with ipMode Proxy has no frontend on the nodes. It connects to a NodePort or to the pods.
	owner := t.ServiceByAddr(addr)
	behindExternalBalancer := owner != nil && owner.Proxied && hasIPModeProxy(owner, addr)
	if !ok && t.APIOnly && t.hopCount == 0 && behindExternalBalancer {
		if done, err := t.followExternalAddress(owner); done {
			return err
		}
	}

	if ok {
		t.followFrontend(svc, frontend)
	} else if !t.followGatewayAddress() {
		t.followWithoutFrontend()
	}

	t.noteAddressConflicts(svc)
	return nil
}

// hasIPModeProxy reports whether an address belongs to a load balancer that connects to NodePorts (ipMode Proxy).
func hasIPModeProxy(s *model.Service, a netip.Addr) bool {
	return slices.Contains(s.LoadBalancerAddrs, a) &&
		!slices.ContainsFunc(s.Frontends, func(f model.Frontend) bool { return f.Kind == model.LoadBalancer })
}

// translateLoopbackNodePort translates a loopback address that serves a NodePort to the node's own address. It returns
// other addresses unchanged.
func (t *trace) translateLoopbackNodePort(a netip.Addr, port uint16) netip.Addr {
	n := t.Snapshot.NodeByName(t.from.Node)
	onNodeLoopback := a.IsLoopback() && t.from.Kind == explain.FromNode && n != nil
	if !onNodeLoopback || t.to.Protocol != model.TCP || !n.ServesNodePortsAt(a) {
		return a
	}

	for _, nodeAddr := range n.NodePortAddrs(a.Is6()) {
		if _, f, ok := t.FrontendAt(netip.AddrPortFrom(nodeAddr, port), model.TCP); ok && f.Kind == model.NodePort {
			t.result.Notef("what answers at the loopback of %s passes the connection on to %s", n.Name, nodeAddr)
			return nodeAddr
		}
	}
	return a
}

// noteAddressConflicts notes Services that ask for this address but do not get it, because another one has it.
func (t *trace) noteAddressConflicts(s *model.Service) {
	for _, c := range t.Snapshot.Conflicts() {
		switch {
		case c.Addr == t.result.Addr && c.Protocol == t.to.Protocol:
			t.result.Notef("Service %s asks for this address and does not get it: %s", c.Loser, c)
		case s != nil && c.Loser == s.Name:
			t.result.Notef("Service %s does not get another of its addresses: %s", c.Loser, c)
		}
	}
}

// resolvePort returns the port number. If the port is a name or missing, it comes from the Service that has the
// address. The result is 0 if the query is only a name, and no Service provides a port.
func (t *trace) resolvePort(addr netip.Addr) (uint16, error) {
	if n := explain.ParsePort(t.to.Port); n != 0 {
		return n, nil
	}

	svc := t.ServiceByAddr(addr)
	if svc == nil || len(svc.Ports) == 0 {
		if t.to.Port == "" && t.to.Name != "" {
			return 0, nil
		}
		if svc != nil {
			return 0, explain.InvalidQueryf("Service %s has no ports; add one to its spec.ports", svc.Name)
		}
		if t.to.Port != "" {
			return 0, explain.InvalidQueryf("no Service has the address %s, so a port can only be a number there, not %q", addr,
				t.to.Port)
		}
		return 0, explain.InvalidQueryf(
			"give a port, as in %s: no Service has the address %s, so there is none to take it from",
			netip.AddrPortFrom(addr, 80), addr)
	}
	return t.resolveServicePort(svc)
}

// resolveServicePort returns the number of the Service port that the query means. svc must have ports. If the query has
// no port, the first port with a matching protocol is used. If the query has no protocol, the trace adopts the port's.
func (t *trace) resolveServicePort(svc *model.Service) (uint16, error) {
	if n := explain.ParsePort(t.to.Port); n != 0 {
		return n, nil
	}

	if t.to.Port == "" {
		matchesProtocol := func(p model.Port) bool { return t.to.ProtocolGuessed || p.Protocol == t.to.Protocol }
		i := slices.IndexFunc(svc.Ports, matchesProtocol)
		if i < 0 {
			return svc.Ports[0].Port, nil
		}

		p := svc.Ports[i]
		t.to.Protocol = p.Protocol
		t.result.Protocol = p.Protocol.String()
		if len(svc.Ports) > 1 {
			t.result.Notef("no port was given: this is the first of %s", explain.FormatPorts(svc))
		}
		return p.Port, nil
	}

	for _, p := range svc.Ports {
		if p.Name == t.to.Port {
			if t.to.ProtocolGuessed {
				t.to.Protocol = p.Protocol
				t.result.Protocol = p.Protocol.String()
			}
			return p.Port, nil
		}
	}

	return 0, explain.InvalidQueryf("Service %s has no port named %q: it has %s", svc.Name,
		t.to.Port, explain.FormatPorts(svc))
}

// proxyNode returns the node whose proxy the connection has reached.
func (t *trace) proxyNode() string {
	if len(t.result.Backends) > 0 {
		return t.result.Backends[0].Node
	}
	return t.result.Node
}

// addUncheckedAssumptions adds to NotChecked whatever had to be assumed about an object when it was read.
func (t *trace) addUncheckedAssumptions(o model.ObjectRef) {
	t.result.NotChecked.Add(model.Unchecked.Findings(t.Assumptions[o].Unchecked...)...)
}

// nodeListens reports whether a process on a node listens at one of the node's addresses. known is false if the node's
// sockets cannot be read.
func (t *trace) nodeListens(n *model.Node, a netip.AddrPort) (listens, known bool) {
	listens, err := t.Nodes.IsListening(n.Name, a, t.to.Protocol)
	if err != nil && !errors.Is(err, explain.ErrNotVisible) {
		t.result.Uncheckedf("the listening programs of %s: %v", n.Name, err)
	}
	return listens, err == nil
}
