package trace

import (
	"fmt"
	"iter"
	"net/netip"
	"slices"
	"strings"

	"minato/internal/inspect/explain"
	"minato/internal/model"
	"minato/internal/text/typo"
)

// unserved ends a connection to an address and port at which no Service answers.
func (t *trace) unserved() {
	a := t.r.Addr
	if s := t.ServiceByAddr(a.Addr()); s != nil && t.ofService(s) {
		return
	}
	if a.Addr().IsLoopback() {
		t.atLoopback()
		return
	}
	if n := t.Snapshot.NodeByAddr(a.Addr()); n != nil {
		t.onNode(n)
		return
	}

	if t.toPod(a) {
		return
	}

	if t.InServiceRange(a.Addr()) {
		t.r.Drop(model.AddressUnused, "no Service has the address %s", a.Addr())
		t.madeUpAddress()
		if t.from.unrouted() {
			t.endUnrouted("in the range of ClusterIPs, though no Service has it")
		}
		t.r.Advise("%sa Service that was created again has a new address but the same name",
			t.KubectlAdvice("`kubectl get services -A` lists all Services; "))
		return
	}
	t.toOutside()
}

// ofService ends at the address of a Service that does not have the requested port. It returns false for an externalIP,
// because its other ports do not belong to the Service.
func (t *trace) ofService(s *model.Service) bool {
	a := t.r.Addr
	switch {
	case !s.Proxied:
		t.r.Drop(model.ClassUnserved,
			"Service %s has the label service.kubernetes.io/service-proxy-name: another proxy serves it", s.Name)
		t.r.Advise("remove the label, and minato serves it")
	case slices.Contains(s.ClusterIPs, a.Addr()) && t.from.unrouted():
		t.endUnrouted("a ClusterIP")
		adviseOutside(t.r, s)
	case slices.Contains(s.ClusterIPs, a.Addr()):
		t.r.Refuse(model.PortMissing, "Service %s has no port %d/%s", s.Name, a.Port(), t.r.Protocol)
		if t.IPTables { // it has rules only for the ports, and other packets follow the default route
			t.r.Verdict = explain.Dropped
		}
		advisePort(t.r, s, a.Port())
	case slices.ContainsFunc(s.Frontends, func(f model.Frontend) bool {
		return f.Kind == model.LoadBalancer && !f.SharedWithHost && f.Addr.Addr() == a.Addr()
	}):
		t.r.Drop(model.PortMissing, "Service %s has no port %d/%s at its load balancer address", s.Name, a.Port(),
			t.r.Protocol)
		if slices.ContainsFunc(s.Frontends, func(f model.Frontend) bool { return f.Foreign && f.Addr.Addr() == a.Addr() }) {
			t.r.Notef("the address is in no pool of minato, so another program may answer at its other ports")
		}
		advisePort(t.r, s, a.Port())
	default:
		return false
	}

	t.r.Service = s.Name.String()
	return true
}

// advisePort lists the ports, and recognizes two common mistakes: the wrong protocol, and the pods' port.
func advisePort(r *explain.Result, s *model.Service, port uint16) {
	r.Advise("its ports are %s", explain.FormatPorts(s))
	d := model.Finding{
		Text: fmt.Sprintf("Service %s has only %s", s.Name, explain.FormatPorts(s)),
		Fix:  fmt.Sprintf("connect to one of these ports, or add port %d to the Service", port),
	}

	r.Object = explain.ServiceRef(s.Name)
	defer func() { r.SetRootCause(d) }()

	for _, p := range s.Ports {
		if p.NodePort == port {
			d = model.Finding{
				Text: fmt.Sprintf("%d is its NodePort, which answers only at the addresses of nodes", port),
				Fix:  fmt.Sprintf("connect to port %d", p.Port),
			}
			r.Advise("%s: here the port is %d", d.Text, p.Port)
			return
		}

		if p.Port == port {
			r.Advise("it has %d/%s: --protocol %s asks for that", p.Port, p.Protocol, p.Protocol)
			if r.Protocol != p.Protocol.String() {
				d.Fix = fmt.Sprintf("if the program expects %s, add `protocol: %s` to the port", r.Protocol,
					strings.ToUpper(r.Protocol))
				r.Advise("%s", d.Fix)
			}
			return
		}
	}

	for b := range s.AllBackends() {
		if b.Addr.Port() == port {
			for _, p := range s.Ports {
				if p.Name == b.PortName {
					r.Advise("%d is the pods' port (targetPort): the Service's is %d", port, p.Port)
					d = model.Finding{Text: r.Advice[len(r.Advice)-1], Fix: fmt.Sprintf("connect to port %d", p.Port)}
				}
			}
			return
		}
	}
}

// toMachine adds the machine that has the address as the only backend, with the client address that it sees.
func (t *trace) toMachine(source, why string) {
	c := explain.Backend{Addr: t.r.Addr, Probability: 1, Source: source, SourceReason: why, Verdict: explain.Delivered}
	if n := t.Snapshot.NodeByAddr(t.r.Addr.Addr()); n != nil {
		c.Node = n.Name
	}
	t.r.Backends = []explain.Backend{c}
}

// toPod ends at a pod's own address, without a Service. It returns false if the address belongs to no pod.
func (t *trace) toPod(a netip.AddrPort) bool {
	node := t.NodeByPodIP(a.Addr())
	b := t.BackendAt(a.Addr())
	if b == nil || (node == nil && b.Pod == "") {
		b = t.podBehindNothing(a, node)
	}

	switch {
	case b == nil && node == nil:
		return false
	case b == nil:
		t.r.Refuse(model.AddressUnused, "no pod has the address %s: %s, which has the range, says unreachable", a.Addr(),
			node.Name)
		t.madeUpAddress()
		t.r.Advise("a pod that was created again has a new address; connect to a Service, whose address does not change")
		return true
	case t.from.unrouted():
		t.endUnrouted("a pod's address")
		t.r.Advise("create a Service of `type: NodePort` or `type: LoadBalancer` for the pod, or use `minato kubectl " +
			"port-forward`")
		return true
	}

	t.direct(a, b)
	t.r.EqualizeProbabilities()
	t.r.Deliver("%s is a pod's own address; no Service is involved", a.Addr())
	return true
}

// toOutside ends at an address outside the cluster. The node can reach it only if it has an address of the same family.
func (t *trace) toOutside() {
	a := t.r.Addr.Addr()
	n := t.Snapshot.NodeByName(t.from.Node)
	if n != nil && len(n.Addrs) > 0 && !n.Addr(a.Is6()).IsValid() {
		t.r.Refuse(model.AddressUnreachable,
			"%s is outside the cluster, and %s has no address of %s to go there: the network is unreachable", a,
			n.Name, explain.FamilyName(a))
		t.r.SetRootCause(model.Finding{Fix: "use an address of the other family, or give the nodes addresses of this one"})
		return
	}

	t.r.Deliver("%s is outside the cluster: no Service has it", a)
	if t.VisibleNamespaces != nil && a.IsPrivate() {
		t.r.Reason = "no Service that this account may read has the address " + a.String()
		t.r.Uncheckedf("whether a Service or a pod of another namespace has the address")
	}

	if n != nil {
		t.toMachine(t.from.outward(n, a))
	} else {
		t.r.Uncheckedf(machineAnswers)
	}

	if t.APIOnly && t.from.Kind == explain.FromLAN {
		t.adviseAddresses(t.r.Addr)
		t.adviseNodePorts(t.r.Addr.Port())
	}
}

// podBehindNothing returns the pod with this address although it is not a backend of any Service. If the API cannot be
// asked, every address in the node's pod range counts as a pod.
func (t *trace) podBehindNothing(a netip.AddrPort, node *model.Node) *model.Backend {
	b := &model.Backend{Addr: a, Ready: true, Serving: true}
	switch {
	case node == nil && !t.APIOnly:
		return nil
	case t.Pods == nil:
		b.NodeName = node.Name
		return b
	}

	p, ok := t.Pods.PodByIP(a.Addr())
	if !ok && node != nil { // the API finds pods only by their first address
		for _, other := range t.Pods.PodsOnNode(node.Name) {
			if other.SecondaryAddr == a.Addr() {
				p = other
				ok = true
			}
		}
	}

	if !ok {
		return nil
	}

	b.NodeName = p.Node
	b.Pod = p.Namespace + "/" + p.Name
	return b
}

// adviseInnerServices says so if no Service of the question's namespace can be reached from outside.
func (t *trace) adviseInnerServices() {
	if t.onlyInnerServices() {
		t.r.Advise("no Service of namespace %s has a NodePort: to let others in, set `type: NodePort`", t.to.Namespace)
	}
}

// onlyInnerServices reports whether the question's namespace has Services of its own, but none for outside clients.
func (t *trace) onlyInnerServices() (some bool) {
	for s := range t.Snapshot.ServicesInNamespace(t.to.Namespace) {
		if s.Type == model.TypeNodePort || s.Type == model.TypeLoadBalancer {
			return false
		}
		some = some || s.Name.String() != "default/kubernetes"
	}
	return some
}

// adviseAddresses suggests Services that have this port at a similar address.
func (t *trace) adviseAddresses(a netip.AddrPort) {
	for s := range t.Snapshot.Services() {
		for _, f := range s.Frontends {
			if f.Kind.IsExternal() && f.Addr.Port() == a.Port() && len(t.r.Advice) < explain.MaxAdvice &&
				typo.IsSimilar(f.Addr.Addr().String(), a.Addr().String()) {
				t.r.Advise("did you mean %s, which Service %s has?", f.Addr, s.Name)
			}
		}
	}
}

func ownAddresses(s *model.Service) string {
	switch {
	case s.Type != model.TypeLoadBalancer:
		return "its ClusterIP"
	case len(s.LoadBalancerAddrs)+len(s.LoadBalancerHosts) == 0:
		return "its ClusterIP, as long as its load balancer address is pending"
	}
	return "its ClusterIP and its load balancer address"
}

// adviseNodePorts suggests Services that have this port number at another address.
// Those of the question's namespace come first, and hide the others.
func (t *trace) adviseNodePorts(port uint16) {
	before := len(t.r.Advice)
	for _, services := range []iter.Seq[*model.Service]{t.Snapshot.ServicesInNamespace(t.to.Namespace),
		t.Snapshot.Services()} {
		for s := range services {
			for _, p := range s.Ports {
				if len(t.r.Advice) < explain.MaxAdvice && p.NodePort != 0 && (p.Port == port || p.NodePort == port ||
					(t.APIOnly && explain.ParsePort(p.TargetPort) == port)) {
					t.r.Advise("Service %s has port %d and NodePort %d/%s", s.Name, p.Port, p.NodePort, p.Protocol)
					t.unallocated(s)
					if p.Port == port && p.NodePort != port && !t.r.Addr.Addr().IsLoopback() {
						t.r.SetRootCause(model.Finding{
							Fix: fmt.Sprintf("connect to port %d of a node", p.NodePort),
							Text: fmt.Sprintf("port %d of Service %s is only at %s; the nodes have its NodePort %d", port, s.Name,
								ownAddresses(s), p.NodePort),
						})
					}
				}
			}
		}

		if len(t.r.Advice) > before {
			return
		}
	}
}

// madeUpAddress is for an address that nothing has, in a range whose addresses only a cluster gives out.
func (t *trace) madeUpAddress() {
	if t.FromManifests {
		t.r.RecordUnknown(model.Unchecked.Findingf("the files do not say which Service or pod gets the address %s",
			t.r.Addr.Addr()).Fixf("use a name, or ask the cluster with --context"))
	}
}
