package explain

import (
	"iter"
	"net/netip"
	"slices"
	"strings"

	"minato/internal/dns"
	"minato/internal/model"
)

// unserved is an address and port at which no Service answers.
type unserved struct {
	*trace
}

// explain ends a connection to an address and port at which no Service answers.
func (u unserved) explain() {
	a := u.r.Addr
	if s := u.owner(a.Addr()); s != nil && u.ofService(s) {
		return
	}
	if a.Addr().IsLoopback() {
		u.loopback()
		return
	}
	if n := u.Snapshot.LocalNode(a.Addr()); n != nil {
		u.onNode(n)
		return
	}
	if u.toPod(a) {
		return
	}
	if u.inServiceRange(a.Addr()) {
		u.r.end(Dropped, "no Service has the address %s", a.Addr())
		if u.from.unrouted() {
			u.noWay(u.r, "in the range of ClusterIPs, though no Service has it")
		}
		u.r.advise("`kubectl get services -A` lists all Services; a Service that was created again has a new address but " +
			"the same name")
		return
	}
	u.outside()
}

// ofService ends at the address of a Service that does not have the requested port. It returns false for an externalIP,
// because its other ports do not belong to the Service.
func (u unserved) ofService(s *model.Service) bool {
	a := u.r.Addr
	switch {
	case !s.Proxied:
		u.r.Service = s.Name.String()
		u.r.end(Dropped, "Service %s has the label service.kubernetes.io/service-proxy-name: another proxy serves it", s.Name)
		u.r.advise("remove the label, and minato serves it")
	case slices.Contains(s.ClusterIPs, a.Addr()) && u.from.unrouted():
		u.r.Service = s.Name.String()
		u.noWay(u.r, "a ClusterIP")
		u.r.adviseOutside(s)
	case slices.Contains(s.ClusterIPs, a.Addr()):
		u.r.Service = s.Name.String()
		u.r.end(Refused, "Service %s has no port %d/%s", s.Name, a.Port(), u.r.Protocol)
		if u.IPTables && u.Held == nil { // it has rules only for the ports, and other packets follow the default route
			u.r.Verdict = Dropped
		}
		u.r.advise("its ports are %s", portList(s))
		u.r.advisePort(s, a.Port())
	case slices.ContainsFunc(s.Frontends, func(f model.Frontend) bool {
		return f.Kind == model.LoadBalancer && !f.Machine && f.Addr.Addr() == a.Addr()
	}):
		u.r.Service = s.Name.String()
		u.r.end(Dropped, "Service %s has no port %d/%s at its load balancer address", s.Name, a.Port(), u.r.Protocol)
		u.r.advise("its ports are %s", portList(s))
		u.r.advisePort(s, a.Port())
	default:
		return false
	}
	return true
}

// advisePort recognizes two common mistakes: the wrong protocol, and the pods' port instead of the Service's port.
func (r *Result) advisePort(s *model.Service, port uint16) {
	for _, p := range s.Ports {
		if p.NodePort == port {
			r.advise("%d is its NodePort, which answers only at the addresses of nodes: here the port is %d", port, p.Port)
			return
		}
		if p.Port == port {
			r.advise("it has %d/%s: --protocol %s asks for that", p.Port, p.Protocol, p.Protocol)
			if r.Protocol != p.Protocol.String() {
				r.advise("if the program expects %s, add `protocol: %s` to the port", r.Protocol, strings.ToUpper(r.Protocol))
			}
			return
		}
	}
	for b := range s.AllBackends() {
		if b.Addr.Port() == port {
			for _, p := range s.Ports {
				if p.Name == b.PortName {
					r.advise("%d is the pods' port (targetPort): the Service's is %d", port, p.Port)
				}
			}
			return
		}
	}
}

const kubeletPort = 10250

func (u unserved) onNode(n *model.Node) {
	a := u.r.Addr
	u.r.Node = n.Name
	if u.hostPort(n) || model.IsClassTarget(int(a.Port())) && u.classTarget(n) {
		return
	}
	if u.proxied(a.Port()) {
		u.r.end(Delivered, "the Ingress proxy of %s answers on ports 80 and 443", n.Name)
		if u.from.passesProxyRanges(u.r, "") {
			u.followRequest()
		}
		return
	}
	listens, known := u.listens(u.r, n, a, u.to.protocol)
	for _, p := range model.SystemPorts() {
		if p.Port == a.Port() && p.Protocol == u.to.protocol && (listens || !known) && !u.Foreign {
			u.r.end(Delivered, "%s/%s belongs to the cluster itself, for %s: no Service can have it", a, p.Protocol, p.Owner)
			u.machine(u.from.address(a.Addr().Is6()), unchanged)
			return
		}
	}
	switch {
	case listens:
		u.r.end(Delivered, "no Service has NodePort %d/%s, but a program on %s itself listens there", a.Port(),
			u.r.Protocol, n.Name)
		u.machine(u.from.address(a.Addr().Is6()), unchanged)
		u.hostNetwork(n)
		return
	case known:
		u.r.end(Refused, "no Service has NodePort %d/%s, and no program on %s listens there", a.Port(), u.r.Protocol, n.Name)
	case a.Port() == kubeletPort || u.backend(func(b *model.Backend) bool { return b.Addr == a }) != nil:
		u.r.end(Delivered, "no Service has NodePort %d/%s, but it is a port of %s itself", a.Port(), u.r.Protocol, n.Name)
		u.machine(u.from.address(a.Addr().Is6()), unchanged)
		return
	case u.hostNetwork(n):
		u.r.end(Delivered, "no Service has NodePort %d/%s, but a pod in the network of %s declares the port", a.Port(),
			u.r.Protocol, n.Name)
		u.machine(u.from.address(a.Addr().Is6()), unchanged)
		return
	case u.noController():
		return
	default:
		u.r.uncheckedf("whether a program on %s itself listens at port %d", n.Name, a.Port())
		u.r.end(Refused, "no Service has NodePort %d/%s: %s itself refuses, unless a program on it listens there", a.Port(),
			u.r.Protocol, n.Name)
	}
	u.adviseNodePorts(a.Port())
	if len(u.r.Advice) == 0 && u.Foreign {
		u.adviseInnerServices()
	}
	if len(u.r.Advice) == 0 {
		u.r.advise("`kubectl get services -A` lists the addresses and NodePorts of all Services")
	}
}

// machine adds the machine that has the address as the only backend, with the client address that it sees.
func (u unserved) machine(source, why string) {
	c := Choice{Addr: u.r.Addr, Probability: 1, Source: source, SourceWhy: why, Verdict: Delivered}
	if n := u.Snapshot.LocalNode(u.r.Addr.Addr()); n != nil {
		c.Node = n.Name
	}
	u.r.Backends = []Choice{c}
}

// hostPort ends at a pod that has the node's port through the hostPort of a container. It returns false if there is no
// such pod.
func (u unserved) hostPort(n *model.Node) bool {
	if u.Pods == nil {
		return false
	}
	a := u.r.Addr
	for _, p := range u.Pods.On(n.Name) {
		for _, h := range p.HostPorts {
			at := !h.Addr.IsValid() || h.Addr.IsUnspecified() || h.Addr == a.Addr()
			if p.HostNetwork || !p.Addr.IsValid() || !at || h.Port != a.Port() || h.Protocol != u.to.protocol {
				continue
			}
			u.direct(netip.AddrPortFrom(p.AddrOf(a.Addr().Is6()), h.PodPort), &model.Backend{
				Addr: a, NodeName: n.Name, Target: p.Namespace + "/" + p.Name, Ready: true, Serving: true,
			})
			if c := &u.r.Backends[0]; c.Addr.Addr() == u.from.own(a.Addr().Is6()) {
				c.Source, c.SourceWhy = n.Addr(a.Addr().Is6()).String(),
					"masqueraded because the pod reaches itself through a port of its node"
			}
			u.r.even()
			u.r.end(Delivered, "pod %s/%s has port %d of %s, by its hostPort", p.Namespace, p.Name, h.Port, n.Name)
			u.requestTo(p)
			return true
		}
	}
	return false
}

// hostNetwork notes the pods in the node's own network that declare the port, and reports whether there is one.
func (u unserved) hostNetwork(n *model.Node) (found bool) {
	if u.Pods == nil {
		return false
	}
	for _, p := range u.Pods.On(n.Name) {
		declares := func(c model.Port) bool { return c.Port == u.r.Addr.Port() && c.Protocol == u.to.protocol }
		if p.HostNetwork && slices.ContainsFunc(p.Ports, declares) {
			u.r.notef("pod %s/%s is in the network of %s and declares port %d", p.Namespace, p.Name, n.Name, u.r.Addr.Port())
			found = true
		}
	}
	return found
}

// toPod ends at a pod's own address, without a Service. It returns false if the address belongs to no pod.
func (u unserved) toPod(a netip.AddrPort) bool {
	node := u.nodeOfPods(a.Addr())
	b := u.backend(func(b *model.Backend) bool { return b.Addr.Addr() == a.Addr() && (node != nil || b.Target != "") })
	if b == nil {
		b = u.podBehindNothing(a, node)
	}
	switch {
	case b == nil && node == nil:
		return false
	case b == nil:
		u.r.end(Refused, "no pod has the address %s: %s, which has the range, says unreachable", a.Addr(), node.Name)
		u.r.advise("a pod that was created again has a new address; connect to a Service, whose address does not change")
		return true
	case u.from.unrouted():
		u.noWay(u.r, "a pod's address")
		u.r.advise("create a Service of `type: NodePort` or `type: LoadBalancer` for the pod, or use `minato kubectl " +
			"port-forward`")
		return true
	}
	u.direct(a, b)
	u.r.even()
	u.r.end(Delivered, "%s is a pod's own address; no Service is involved", a.Addr())
	return true
}

// outside ends at an address outside the cluster. The node can reach it only if it has an address of the same family.
func (u unserved) outside() {
	a := u.r.Addr.Addr()
	n := u.Snapshot.NodeNamed(u.from.Node)
	if n != nil && len(n.Addrs) > 0 && !n.Addr(a.Is6()).IsValid() {
		u.r.end(Refused, "%s is outside the cluster, and %s has no address of %s to go there: the network is unreachable", a,
			n.Name, familyOf(a))
		return
	}
	u.r.end(Delivered, "%s is outside the cluster: no Service has it", a)
	if u.Only != nil && a.IsPrivate() {
		u.r.Reason = "no Service that this account may read has the address " + a.String()
		u.r.uncheckedf("whether a Service or a pod of another namespace has the address")
	}
	if n != nil {
		u.machine(u.from.outward(n, a))
	} else {
		u.r.uncheckedf(machineAnswers)
	}
	if u.Foreign && u.from.Kind == fromLAN {
		u.adviseAddresses(u.r.Addr)
		u.adviseNodePorts(u.r.Addr.Port())
	}
}

// proxied reports whether the Ingress proxy answers at this port of the nodes.
func (u unserved) proxied(port uint16) bool {
	if u.Front.Name == "" || u.FrontInPods || u.to.protocol != model.TCP || port != 80 && port != 443 {
		return false
	}
	return !u.routes("").Empty()
}

// podBehindNothing returns the pod with this address although it is not a backend of any Service. If the API cannot be
// asked, every address in the node's pod range counts as a pod.
func (u unserved) podBehindNothing(a netip.AddrPort, node *model.Node) *model.Backend {
	b := &model.Backend{Addr: a, Ready: true, Serving: true}
	switch {
	case node == nil && !u.Foreign:
		return nil
	case u.Pods == nil:
		b.NodeName = node.Name
		return b
	}
	p, ok := u.Pods.At(a.Addr())
	if !ok && node != nil { // the API finds pods only by their first address
		for _, other := range u.Pods.On(node.Name) {
			if other.OtherAddr == a.Addr() {
				p, ok = other, true
			}
		}
	}
	if !ok {
		return nil
	}
	b.NodeName, b.Target = p.Node, p.Namespace+"/"+p.Name
	return b
}

// adviseInnerServices says so if no Service of the question's namespace can be reached from outside.
func (u unserved) adviseInnerServices() {
	all := slices.Collect(u.Snapshot.ServicesIn(u.to.namespace))
	outer := func(s *model.Service) bool { return s.Type == model.TypeNodePort || s.Type == model.TypeLoadBalancer }
	if len(all) > 0 && !slices.ContainsFunc(all, outer) {
		u.r.advise("no Service of namespace %s has a NodePort: to let others in, set `type: NodePort`", u.to.namespace)
	}
}

// adviseAddresses suggests Services that have this port at a similar address.
func (u unserved) adviseAddresses(a netip.AddrPort) {
	for s := range u.Snapshot.Services() {
		for _, f := range s.Frontends {
			if f.Kind.External() && f.Addr.Port() == a.Port() && len(u.r.Advice) < maxAdvice &&
				dns.Similar(f.Addr.Addr().String(), a.Addr().String()) {
				u.r.advise("did you mean %s, which Service %s has?", f.Addr, s.Name)
			}
		}
	}
}

// adviseNodePorts suggests Services that have this port number at another address.
// Those of the question's namespace come first, and hide the others.
func (u unserved) adviseNodePorts(port uint16) {
	before := len(u.r.Advice)
	for _, services := range []iter.Seq[*model.Service]{u.Snapshot.ServicesIn(u.to.namespace), u.Snapshot.Services()} {
		for s := range services {
			for _, p := range s.Ports {
				if len(u.r.Advice) < maxAdvice && p.NodePort != 0 && (p.Port == port || p.NodePort == port ||
					u.Foreign && number(p.TargetPort) == port) {
					u.r.advise("Service %s has port %d and NodePort %d/%s", s.Name, p.Port, p.NodePort, p.Protocol)
					u.unallocated(s)
				}
			}
		}
		if len(u.r.Advice) > before {
			return
		}
	}
}
