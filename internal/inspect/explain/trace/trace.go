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
	r         *explain.Result
	endpoints cause.Endpoints // of the current Service
	// translating is the Service whose targetPort has chosen the port of the backends; nil if the client has.
	translating *model.Service
	redirected  bool           // fromOutside has chosen the address
	through     *model.Service // in front of the Ingress proxy that the connection has reached; may be nil
	front       *model.Service // of another controller, if the path to it was not followed; may be nil
	// parts takes the place of translating if the rule of a Gateway has chosen the Services.
	parts []part
	// contradiction is a sign that a connection that fails by the calculation works all the same.
	contradiction string
	hop           explain.Hop   // from the proxy to its backends, unless the parts have their own
	location      string        // to which the proxy redirects
	certificate   model.Finding // why clients reject that of the proxy
	signInLoop    model.Finding // see explain.ClientTarget
	forbidden     model.Finding // the same
	h2c           bool          // the same

	err         error // a mistake in the question
	kernelAsked bool  // the node that chooses the backend was asked for its rules

	facts    *policy.Evaluator // nil until they are needed
	hops     int               // number of nodes that the connection has passed already
	followed map[hop]outcome   // shared by all traces of a question
}

// next follows a further connection to an address.
func (t *trace) next(from client, to netip.AddrPort, p model.Protocol) (*explain.Result, error) {
	next := &trace{
		Cluster:  t.Cluster,
		from:     from,
		r:        &explain.Result{From: from.Origin, Protocol: p.String()},
		to:       explain.Destination{Addr: to.Addr(), Port: fmt.Sprint(to.Port()), Protocol: p},
		hops:     t.hops + 1,
		followed: t.followed,
	}
	return next.r, next.address(to.Addr())
}

// name continues where the name leads.
func (t *trace) name() error {
	for s := range t.Snapshot.Services() {
		if t.from.Kind != explain.FromLAN {
			break
		}
		if slices.Contains(s.LoadBalancerHosts, t.to.Name) {
			if done, err := t.fromOutside(s); done {
				return err
			}
		}
	}

	addr, headless, err := lookup.Resolve(t.Cluster, t.to, t.r)
	t.aliasPorts(t.Snapshot.Service(explain.ParseObjectName(t.r.Service)))
	switch {
	case err != nil:
		return err
	case headless != nil:
		t.headless(headless)
	case addr.IsValid():
		return t.address(addr)
	case !t.Brief:
		return t.nameToGateway()
	}
	return nil
}

// aliasPorts says that an ExternalName Service does not translate the port, if it seems to be meant to. s may be nil.
func (t *trace) aliasPorts(s *model.Service) {
	if s == nil || s.Type != model.TypeExternalName {
		return
	}
	for _, p := range s.Ports {
		if target := explain.ParsePort(p.TargetPort); p.Port == explain.ParsePort(t.to.Port) &&
			target != 0 && target != p.Port {
			t.r.AddDoubt(model.SettingIgnored.Findingf(
				"the targetPort of Service %s has no effect, so the connection goes to port %d", s.Name,
				p.Port).Fixf("an ExternalName Service is only an alias in DNS, and translates no ports: connect to "+
				"port %d", target))
		}
	}
}

// service starts from svc/NAME, without a DNS lookup.
func (t *trace) service() error {
	s := t.Snapshot.Service(t.to.Service)
	why, broken := dns.Explain(t.Snapshot, t.Zone, t.ServiceFQDN(t.to.Service))
	switch {
	case !t.IsNamespaceVisible(t.to.Service.Namespace):
		return explain.HiddenNamespaceError(t.to.Service.Namespace)
	case s == nil:
		t.r.FailLookup(model.NameMissing, "there is no Service %s", t.to.Service)
		t.r.Object, t.r.Advice = explain.ServiceRef(t.to.Service), why.Advice
		if len(t.r.Advice) > 0 {
			t.r.Code = model.NameMistaken
		} else {
			t.r.Advise("%s", t.KubectlAdvice("`kubectl get services -A` lists all Services"))
		}
	case s.Type == model.TypeExternalName && lookup.UsesClusterDNS(t.World, t.from.Origin): // it has only its name
		t.r.Service = s.Name.String()
		t.to.Name = t.ServiceFQDN(s.Name) + "."
		return t.name()
	case s.Type == model.TypeExternalName:
		t.r.Service = s.Name.String()
		t.r.Deliver("an ExternalName Service is only a name for %s", s.ExternalName)
		if broken {
			t.r.FailLookup(model.AliasBroken, "%s", why.Text)
			t.r.Object, t.r.Advice = explain.ServiceRef(why.MissingService), why.Advice
		}
	case s.Headless:
		t.headless(s)
	case len(s.ClusterIPs) == 0:
		t.r.FailLookup(model.AddressMissing, "Service %s has no address yet", s.Name)
		t.r.Advise("`kubectl -n %s describe service %s` says what happened to it", s.Name.Namespace, s.Name.Name)
	default:
		if t.from.Kind == explain.FromLAN {
			if done, err := t.fromOutside(s); done {
				return err
			}
		}
		return t.address(s.ClusterIPs[0])
	}
	return nil
}

// address continues at an address. The port may still be a name, or missing.
func (t *trace) address(a netip.Addr) error {
	port, err := t.port(a)
	if err != nil {
		return err
	}
	if own, ok := t.NodeAddrByExternalIP[a]; ok && t.ServiceByAddr(a) == nil {
		t.r.Notef("%s is the external address of the node with the address %s", a, own)
		a = own
	}

	a = t.loopback(a, port)
	t.r.Addr = netip.AddrPortFrom(a, port)
	if port == 0 {
		t.r.Deliver("the name resolves to %s; to follow the connection, add a port, as in %s:80", a, t.r.To)
		return nil
	}

	if o := t.from; o.Kind == explain.FromLAN && o.Addr.IsValid() && t.LANClient.BlocksClient(o.Addr, a) {
		t.r.Drop(model.HostBlocks,
			"the machine that runs minato lets only itself connect to the cluster, and %s is another one", o.Addr)
		t.r.Advise("let other machines in: `minato up --replace --lan-access`")
		return nil
	}

	if n := t.entry(a); n != nil && t.from.enters == nil {
		t.from.enters = n
		t.r.Notef("this machine has a route to %s through %s", a, n.Name)
	}
	if a.IsLoopback() && t.from.Kind != explain.FromLAN { // `minikube tunnel` gives this address to Services
		t.atLoopback()
		return nil
	}

	s, f, ok := t.FrontendAt(t.r.Addr, t.to.Protocol)
	if !ok && t.to.ProtocolGuessed {
		if s, f, ok = t.FrontendAt(t.r.Addr, model.UDP); ok {
			t.to.Protocol = model.UDP
			t.r.Protocol = "udp"
		}
	}

	if owner := t.ServiceByAddr(a); !ok && t.APIOnly && t.hops == 0 && owner != nil &&
		owner.Proxied && onlyInFront(owner, a) {
		if done, err := t.fromOutside(owner); done {
			return err
		}
	}

	if ok {
		t.forward(s, f)
	} else if !t.besideService() {
		t.unserved()
	}

	t.contenders(s)
	return nil
}

// onlyInFront reports whether an address belongs to a load balancer that connects to NodePorts (ipMode Proxy).
func onlyInFront(s *model.Service, a netip.Addr) bool {
	return slices.Contains(s.LoadBalancerAddrs, a) &&
		!slices.ContainsFunc(s.Frontends, func(f model.Frontend) bool { return f.Kind == model.LoadBalancer })
}

// loopback translates a loopback address that serves a NodePort to the node's own address. It returns other addresses
// unchanged.
func (t *trace) loopback(a netip.Addr, port uint16) netip.Addr {
	n := t.Snapshot.NodeByName(t.from.Node)
	if !a.IsLoopback() || t.from.Kind != explain.FromNode || n == nil || t.to.Protocol != model.TCP ||
		!n.ServesNodePortsAt(a) {
		return a
	}
	for _, own := range n.NodePortAddrs(a.Is6()) {
		if _, f, ok := t.FrontendAt(netip.AddrPortFrom(own, port), model.TCP); ok && f.Kind == model.NodePort {
			t.r.Notef("what answers at the loopback of %s passes the connection on to %s", n.Name, own)
			return own
		}
	}
	return a
}

// contenders notes Services that ask for this address but do not get it, because another one has it.
func (t *trace) contenders(s *model.Service) {
	for _, c := range t.Snapshot.Conflicts() {
		switch {
		case c.Addr == t.r.Addr && c.Protocol == t.to.Protocol:
			t.r.Notef("Service %s asks for this address and does not get it: %s", c.Loser, c)
		case s != nil && c.Loser == s.Name:
			t.r.Notef("Service %s does not get another of its addresses: %s", c.Loser, c)
		}
	}
}

// port returns the port number. If the port is a name or missing, it comes from the Service that has the address.
func (t *trace) port(a netip.Addr) (uint16, error) {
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
	return t.portIn(s)
}

// portIn returns the number of the destination's port in a Service that has ports.
func (t *trace) portIn(s *model.Service) (uint16, error) {
	if n := explain.ParsePort(t.to.Port); n != 0 {
		return n, nil
	}

	if t.to.Port == "" {
		asked := func(p model.Port) bool { return t.to.ProtocolGuessed || p.Protocol == t.to.Protocol }
		if !slices.ContainsFunc(s.Ports, asked) {
			return s.Ports[0].Port, nil
		}
		p := s.Ports[slices.IndexFunc(s.Ports, asked)]
		t.to.Protocol, t.r.Protocol = p.Protocol, p.Protocol.String()
		if len(s.Ports) > 1 {
			t.r.Notef("no port was given: this is the first of %s", explain.FormatPorts(s))
		}
		return p.Port, nil
	}

	for _, p := range s.Ports {
		if p.Name == t.to.Port {
			if t.to.ProtocolGuessed {
				t.to.Protocol, t.r.Protocol = p.Protocol, p.Protocol.String()
			}
			return p.Port, nil
		}
	}

	return 0, explain.InvalidQueryf("Service %s has no port named %q: it has %s", s.Name,
		t.to.Port, explain.FormatPorts(s))
}

// proxyNode returns the node whose proxy the connection has reached.
func (t *trace) proxyNode() string {
	if len(t.r.Backends) > 0 {
		return t.r.Backends[0].Node
	}
	return t.r.Node
}

// assumptions lists what the reader of the cluster has taken for granted about an object.
func (t *trace) assumptions(o model.ObjectRef) {
	t.r.NotChecked.Add(model.Unchecked.Findings(t.Assumptions[o].Unchecked...)...)
}

// nodeListens reports whether a program on a node listens at one of its addresses. known is false if that cannot be
// determined.
func (t *trace) nodeListens(n *model.Node, a netip.AddrPort) (yes, known bool) {
	yes, err := t.Nodes.IsListening(n.Name, a, t.to.Protocol)
	if err != nil && !errors.Is(err, explain.ErrNotVisible) {
		t.r.Uncheckedf("the listening programs of %s: %v", n.Name, err)
	}
	return yes, err == nil
}
