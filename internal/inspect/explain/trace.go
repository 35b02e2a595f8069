package explain

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"minato/internal/dns"
	"minato/internal/model"
)

// trace follows one connection from its client to an address.
type trace struct {
	*World
	from      client
	to        destination
	r         *Result
	endpoints endpoints // of the current Service
	// translating is the Service whose targetPort has chosen the port of the backends; nil if the client has.
	translating *model.Service
	redirected  bool           // fromOutside has chosen the address
	through     *model.Service // in front of the Ingress proxy that the connection has reached; may be nil
	// parts takes the place of translating if the rule of a Gateway has chosen the Services.
	parts []part
	// contradiction is a sign that a connection that fails by the calculation works all the same.
	contradiction string

	hops     int             // number of nodes that the connection has passed already
	followed map[hop]outcome // shared by all traces of a question
}

// next follows a connection that goes on to an address.
func (t *trace) next(w *World, from client, to netip.AddrPort) (*Result, error) {
	next := &trace{World: w, from: from, r: &Result{From: from.Origin, Protocol: t.r.Protocol},
		to:   destination{addr: to.Addr(), port: fmt.Sprint(to.Port()), protocol: t.to.protocol},
		hops: t.hops + 1, followed: t.followed}
	err := next.address(to.Addr())
	return next.r, err
}

func (t *trace) diagnosis(s *model.Service, f *model.Frontend) diagnosis {
	return diagnosis{t.World, s, f, t.endpoints, t.r}
}

func (t *trace) run() error {
	if done, err := (approach{t}).toGateway(); done {
		return err
	}
	switch {
	case t.endUnclaimed():
		return nil
	case t.to.ingress != nil && t.to.ingress.Served && t.to.ingress.Canary != nil && len(t.classesWith(t.to)) == 0,
		(t.Front.Name == "" || t.Foreign) && t.to.url != nil &&
			(t.to.ingress != nil || t.Planned && t.from.Kind == fromLAN && t.to.name != "" ||
				t.routes("").Explain(t.to.url.Hostname(), "/", t.to.tls()).Host != ""):
		t.r.Verdict = Delivered // to the Ingress controller, wherever it runs
		t.followRequest()
		return nil
	case t.to.service.Name != "":
		return t.service()
	case t.to.name != "":
		return t.name()
	}
	return t.address(t.to.addr)
}

// name continues where the name leads.
func (t *trace) name() error {
	for s := range t.Snapshot.Services() {
		if t.from.Kind == fromLAN && slices.Contains(s.LoadBalancerHosts, t.to.name) {
			if done, err := t.fromOutside(s); done {
				return err
			}
		}
	}
	l := lookup{World: t.World, from: t.from.Origin, to: t.to, r: t.r}
	addr, headless := l.run()
	t.aliasPorts(t.Snapshot.Service(objectName(t.r.Service)))
	switch {
	case l.hidden != "":
		return hidden(l.hidden)
	case headless != nil:
		t.headless(headless)
	case addr.IsValid():
		return t.address(addr)
	default:
		return approach{t}.nameToGateway()
	}
	return nil
}

// aliasPorts says that an ExternalName Service does not translate the port, if it seems to be meant to. s may be nil.
func (t *trace) aliasPorts(s *model.Service) {
	if s == nil || s.Type != model.TypeExternalName {
		return
	}
	for _, p := range s.Ports {
		if target := number(p.TargetPort); p.Port == number(t.to.port) && target != 0 && target != p.Port {
			t.r.Doubt = fmt.Sprintf("the targetPort of Service %s has no effect, so the connection goes to port %d", s.Name,
				p.Port)
			t.r.advise("an ExternalName Service is only an alias in DNS, and translates no ports: connect to port %d", target)
		}
	}
}

// service starts from svc/NAME, without a DNS lookup.
func (t *trace) service() error {
	s := t.Snapshot.Service(t.to.service)
	why, broken := dns.Explain(t.Snapshot, t.Zone, t.nameOf(t.to.service))
	switch {
	case !t.visible(t.to.service.Namespace):
		return hidden(t.to.service.Namespace)
	case s == nil:
		t.r.end(NoSuchName, "there is no Service %s", t.to.service)
		t.r.Advice = why.Advice
		if len(t.r.Advice) == 0 {
			t.r.advise("`kubectl get services -A` lists all Services")
		}
	case s.Type == model.TypeExternalName && t.resolver(t.from.Origin).cluster: // it has no address, only its name
		t.r.Service = s.Name.String()
		t.to.name = t.nameOf(s.Name) + "."
		return t.name()
	case s.Type == model.TypeExternalName:
		t.r.Service = s.Name.String()
		t.r.end(Delivered, "an ExternalName Service is only a name for %s", s.ExternalName)
		if broken {
			t.r.end(NoSuchName, "%s", why.Text)
			t.r.Advice = why.Advice
		}
	case s.Headless:
		t.headless(s)
	case len(s.ClusterIPs) == 0:
		t.r.end(NoSuchName, "Service %s has no address yet", s.Name)
		t.r.advise("`kubectl -n %s describe service %s` says what happened to it", s.Name.Namespace, s.Name.Name)
	default:
		if t.from.Kind == fromLAN {
			if done, err := t.fromOutside(s); done {
				return err
			}
		}
		return t.address(s.ClusterIPs[0])
	}
	return nil
}

func (w *World) visible(namespace string) bool {
	return w.Only == nil || namespace == "" || slices.Contains(w.Only, namespace)
}

func hidden(namespace string) error {
	return questionf("this account may not list the services and endpointslices in namespace %s, where the connection "+
		"goes; use an account that may", namespace)
}

// address continues at an address. The port may still be a name, or missing.
func (t *trace) address(a netip.Addr) error {
	port, err := t.port(a)
	if err != nil {
		return err
	}
	if own, ok := t.NodesOutside[a]; ok && t.owner(a) == nil {
		t.r.notef("%s is the external address of the node with the address %s", a, own)
		a = own
	}
	a = t.loopback(a, port)
	t.r.Addr = netip.AddrPortFrom(a, port)
	if port == 0 {
		t.r.end(Delivered, "the name resolves to %s; to follow the connection, add a port, as in %s:80", a, t.r.To)
		return nil
	}
	if o := t.from; o.Kind == fromLAN && o.Addr.IsValid() && t.KeptOut != nil && t.KeptOut(o.Addr, a) {
		t.r.end(Dropped, "the machine that runs minato lets only itself connect to the cluster, and %s is another one", o.Addr)
		t.r.advise("let other machines in: `minato up --replace --lan-access`")
		return nil
	}
	if n := t.entry(t.from.Origin, a); n != nil && t.from.enters == nil {
		t.from.enters = n
		t.r.notef("this machine has a route to %s through %s", a, n.Name)
	}
	if a.IsLoopback() && t.from.Kind != fromLAN { // `minikube tunnel` gives this address to Services
		unserved{t}.loopback()
		return nil
	}
	s, f, ok := t.frontend(t.r.Addr, t.to.protocol)
	if !ok && t.to.guessed {
		if s, f, ok = t.frontend(t.r.Addr, model.UDP); ok {
			t.to.protocol = model.UDP
			t.r.Protocol = "udp"
		}
	}
	if owner := t.owner(a); !ok && t.Foreign && t.hops == 0 && owner != nil && owner.Proxied && onlyInFront(owner, a) {
		if done, err := t.fromOutside(owner); done {
			return err
		}
	}
	if ok {
		t.forward(s, f)
	} else if !(approach{t}).besideService() {
		unserved{t}.explain()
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
	n := t.Snapshot.NodeNamed(t.from.Node)
	if !a.IsLoopback() || t.from.Kind != fromNode || n == nil || t.to.protocol != model.TCP || !n.AnswersNodePorts(a) {
		return a
	}
	for _, own := range n.NodePortAddrs(a.Is6()) {
		if _, f, ok := t.frontend(netip.AddrPortFrom(own, port), model.TCP); ok && f.Kind == model.NodePort {
			t.r.notef("what answers at the loopback of %s passes the connection on to %s", n.Name, own)
			return own
		}
	}
	return a
}

// contenders notes Services that ask for this address but do not get it, because another one has it.
func (t *trace) contenders(s *model.Service) {
	for _, c := range t.Snapshot.Conflicts() {
		if c.Addr == t.r.Addr && c.Protocol == t.to.protocol || s != nil && c.Loser == s.Name {
			t.r.notef("Service %s asks for this address and does not get it: %s", c.Loser, c)
		}
	}
}

// port returns the port number. If the port is a name or missing, it comes from the Service that has the address.
func (t *trace) port(a netip.Addr) (uint16, error) {
	if n := number(t.to.port); n != 0 {
		return n, nil
	}
	s := t.owner(a)
	if s == nil || len(s.Ports) == 0 {
		if t.to.port == "" && t.to.name != "" {
			return 0, nil
		}
		if t.to.port != "" {
			return 0, questionf("no Service has the address %s, so a port can only be a number there, not %q", a, t.to.port)
		}
		return 0, questionf("give a port, as in %s: no Service has the address %s, so there is none to take it from",
			netip.AddrPortFrom(a, 80), a)
	}
	return t.portIn(s)
}

// portIn returns the number of the destination's port in a Service that has ports.
func (t *trace) portIn(s *model.Service) (uint16, error) {
	if n := number(t.to.port); n != 0 {
		return n, nil
	}
	if t.to.port == "" {
		asked := func(p model.Port) bool { return t.to.guessed || p.Protocol == t.to.protocol }
		if !slices.ContainsFunc(s.Ports, asked) {
			return s.Ports[0].Port, nil
		}
		p := s.Ports[slices.IndexFunc(s.Ports, asked)]
		t.to.protocol, t.r.Protocol = p.Protocol, p.Protocol.String()
		if len(s.Ports) > 1 {
			t.r.notef("no port was given: this is the first of %s", portList(s))
		}
		return p.Port, nil
	}
	for _, p := range s.Ports {
		if p.Name == t.to.port {
			if t.to.guessed {
				t.to.protocol, t.r.Protocol = p.Protocol, p.Protocol.String()
			}
			return p.Port, nil
		}
	}
	return 0, questionf("Service %s has no port named %q: it has %s", s.Name, t.to.port, portList(s))
}

func portList(s *model.Service) string {
	var parts []string
	for _, p := range s.Ports {
		text := fmt.Sprintf("%d/%s", p.Port, p.Protocol)
		if p.Name != "" {
			text += fmt.Sprintf(" (%s)", p.Name)
		}
		parts = append(parts, text)
	}
	return strings.Join(parts, ", ")
}
