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
	endpoints cause.Endpoints // of the current Service
	// targetPortService is the Service whose targetPort has chosen the port of the backends; nil if the client has.
	targetPortService   *model.Service
	usedExternalAddress bool           // followExternalAddress has chosen the address
	reachedProxyService *model.Service // in front of the Ingress proxy that the connection has reached; may be nil
	controllerService   *model.Service // of another controller, if the path to it was not followed; may be nil
	// backendGroups takes the place of translating if the rule of a Gateway has chosen the Services.
	backendGroups []backendGroup
	// contradiction is a sign that a connection that fails by the calculation works all the same.
	contradiction      string
	hop                explain.Hop   // from the proxy to its backends, unless the parts have their own
	redirectLocation   string        // to which the proxy redirects
	certificateProblem model.Finding // why clients reject that of the proxy
	signInLoop         model.Finding // see explain.ClientTarget
	forbidden          model.Finding // the same
	h2c                bool          // the same

	err           error // a mistake in the question
	kernelQueried bool  // the node that chooses the backend was asked for its rules

	evaluator  *policy.Evaluator     // nil until they are needed
	hops       int                   // number of nodes that the connection has passed already
	hopResults map[nodeHop]hopResult // shared by all traces of a question
}

// traceNextConnection follows a further connection to an address.
func (t *trace) traceNextConnection(from client, to netip.AddrPort, p model.Protocol) (*explain.Result, error) {
	next := &trace{
		Cluster:    t.Cluster,
		from:       from,
		result:     &explain.Result{From: from.Origin, Protocol: p.String()},
		to:         explain.Destination{Addr: to.Addr(), Port: fmt.Sprint(to.Port()), Protocol: p},
		hops:       t.hops + 1,
		hopResults: t.hopResults,
	}
	return next.result, next.followAddress(to.Addr())
}

// followName continues where the name leads.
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
	case !t.Brief:
		return t.fallBackToGateway()
	}
	return nil
}

// checkExternalNamePorts says that an ExternalName Service does not translate the port, if it seems to be meant to. s may be nil.
func (t *trace) checkExternalNamePorts(s *model.Service) {
	if s == nil || s.Type != model.TypeExternalName {
		return
	}
	for _, p := range s.Ports {
		if target := explain.ParsePort(p.TargetPort); p.Port == explain.ParsePort(t.to.Port) &&
			target != 0 && target != p.Port {
			t.result.AddDoubt(model.SettingIgnored.Findingf(
				"the targetPort of Service %s has no effect, so the connection goes to port %d", s.Name,
				p.Port).Fixf("an ExternalName Service is only an alias in DNS, and translates no ports: connect to "+
				"port %d", target))
		}
	}
}

// followService starts from svc/NAME, without a DNS lookup.
func (t *trace) followService() error {
	svc := t.Snapshot.Service(t.to.Service)
	why, broken := dns.Explain(t.Snapshot, t.Zone, t.ServiceFQDN(t.to.Service))
	switch {
	case !t.IsNamespaceVisible(t.to.Service.Namespace):
		return explain.HiddenNamespaceError(t.to.Service.Namespace)
	case svc == nil:
		t.result.FailLookup(model.NameMissing, "there is no Service %s", t.to.Service)
		t.result.Object, t.result.Advice = explain.ServiceRef(t.to.Service), why.Advice
		if len(t.result.Advice) > 0 {
			t.result.Code = model.NameMistaken
		} else {
			t.result.Advise("%s", t.KubectlAdvice("`kubectl get services -A` lists all Services"))
		}
	case svc.Type == model.TypeExternalName && lookup.UsesClusterDNS(t.World, t.from.Origin): // it has only its name
		t.result.Service = svc.Name.String()
		t.to.Name = t.ServiceFQDN(svc.Name) + "."
		return t.followName()
	case svc.Type == model.TypeExternalName:
		t.result.Service = svc.Name.String()
		t.result.Deliver("an ExternalName Service is only a name for %s", svc.ExternalName)
		if broken {
			t.result.FailLookup(model.AliasBroken, "%s", why.Text)
			t.result.Object, t.result.Advice = explain.ServiceRef(why.MissingService), why.Advice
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

// followAddress continues at an address. The port may still be a name, or missing.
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

	if origin := t.from; origin.Kind == explain.FromLAN && origin.Addr.IsValid() && t.LANClient.BlocksClient(origin.Addr, addr) {
		t.result.Drop(model.HostBlocks,
			"the machine that runs minato lets only itself connect to the cluster, and %s is another one", origin.Addr)
		t.result.Advise("let other machines in: `minato up --replace --lan-access`")
		return nil
	}

	if n := t.routedEntryNode(addr); n != nil && t.from.entryNode == nil {
		t.from.entryNode = n
		t.result.Notef("this machine has a route to %s through %s", addr, n.Name)
	}
	if addr.IsLoopback() && t.from.Kind != explain.FromLAN { // `minikube tunnel` gives this address to Services
		t.followLoopback()
		return nil
	}

	s, f, ok := t.FrontendAt(t.result.Addr, t.to.Protocol)
	if !ok && t.to.ProtocolGuessed {
		if s, f, ok = t.FrontendAt(t.result.Addr, model.UDP); ok {
			t.to.Protocol = model.UDP
			t.result.Protocol = "udp"
		}
	}

	if owner := t.ServiceByAddr(addr); !ok && t.APIOnly && t.hops == 0 && owner != nil &&
		owner.Proxied && isProxyModeAddress(owner, addr) {
		if done, err := t.followExternalAddress(owner); done {
			return err
		}
	}

	if ok {
		t.followFrontend(s, f)
	} else if !t.followGatewayAddress() {
		t.followWithoutFrontend()
	}

	t.noteAddressConflicts(s)
	return nil
}

// isProxyModeAddress reports whether an address belongs to a load balancer that connects to NodePorts (ipMode Proxy).
func isProxyModeAddress(s *model.Service, a netip.Addr) bool {
	return slices.Contains(s.LoadBalancerAddrs, a) &&
		!slices.ContainsFunc(s.Frontends, func(f model.Frontend) bool { return f.Kind == model.LoadBalancer })
}

// translateLoopbackNodePort translates a loopback address that serves a NodePort to the node's own address. It returns other addresses
// unchanged.
func (t *trace) translateLoopbackNodePort(a netip.Addr, port uint16) netip.Addr {
	n := t.Snapshot.NodeByName(t.from.Node)
	if !a.IsLoopback() || t.from.Kind != explain.FromNode || n == nil || t.to.Protocol != model.TCP ||
		!n.ServesNodePortsAt(a) {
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

// resolvePort returns the port number. If the port is a name or missing, it comes from the Service that has the address.
func (t *trace) resolvePort(a netip.Addr) (uint16, error) {
	if n := explain.ParsePort(t.to.Port); n != 0 {
		return n, nil
	}

	s := t.ServiceByAddr(a)
	if s == nil || len(s.Ports) == 0 {
		if t.to.Port == "" && t.to.Name != "" {
			return 0, nil
		}
		if t.to.Port != "" {
			return 0, explain.InvalidQueryf("no Service has the address %s, so a port can only be a number there, not %q", a,
				t.to.Port)
		}
		return 0, explain.InvalidQueryf(
			"give a port, as in %s: no Service has the address %s, so there is none to take it from",
			netip.AddrPortFrom(a, 80), a)
	}
	return t.resolveServicePort(s)
}

// resolveServicePort returns the number of the destination's port in a Service that has ports.
func (t *trace) resolveServicePort(s *model.Service) (uint16, error) {
	if n := explain.ParsePort(t.to.Port); n != 0 {
		return n, nil
	}

	if t.to.Port == "" {
		matchesProtocol := func(p model.Port) bool { return t.to.ProtocolGuessed || p.Protocol == t.to.Protocol }
		if !slices.ContainsFunc(s.Ports, matchesProtocol) {
			return s.Ports[0].Port, nil
		}
		p := s.Ports[slices.IndexFunc(s.Ports, matchesProtocol)]
		t.to.Protocol, t.result.Protocol = p.Protocol, p.Protocol.String()
		if len(s.Ports) > 1 {
			t.result.Notef("no port was given: this is the first of %s", explain.FormatPorts(s))
		}
		return p.Port, nil
	}

	for _, p := range s.Ports {
		if p.Name == t.to.Port {
			if t.to.ProtocolGuessed {
				t.to.Protocol, t.result.Protocol = p.Protocol, p.Protocol.String()
			}
			return p.Port, nil
		}
	}

	return 0, explain.InvalidQueryf("Service %s has no port named %q: it has %s", s.Name,
		t.to.Port, explain.FormatPorts(s))
}

// proxyNode returns the node whose proxy the connection has reached.
func (t *trace) proxyNode() string {
	if len(t.result.Backends) > 0 {
		return t.result.Backends[0].Node
	}
	return t.result.Node
}

// addAssumptions lists what the reader of the cluster has taken for granted about an object.
func (t *trace) addAssumptions(o model.ObjectRef) {
	t.result.NotChecked.Add(model.Unchecked.Findings(t.Assumptions[o].Unchecked...)...)
}

// nodeListens reports whether a program on a node listens at one of its addresses. known is false if that cannot be
// determined.
func (t *trace) nodeListens(n *model.Node, a netip.AddrPort) (listens, known bool) {
	listens, err := t.Nodes.IsListening(n.Name, a, t.to.Protocol)
	if err != nil && !errors.Is(err, explain.ErrNotVisible) {
		t.result.Uncheckedf("the listening programs of %s: %v", n.Name, err)
	}
	return listens, err == nil
}
