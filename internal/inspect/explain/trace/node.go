package trace

import (
	"net/netip"
	"slices"

	"minato/internal/inspect/explain"
	"minato/internal/model"
)

const kubeletPort = 10250

func (t *trace) onNode(n *model.Node) {
	a := t.r.Addr
	t.r.Node = n.Name
	if t.hostPort(n) || (model.IsClassTargetPort(int(a.Port())) && t.classTarget(n)) {
		return
	}

	if t.toProxy(a.Port()) {
		t.r.Deliver("the Ingress proxy of %s answers on ports 80 and 443", n.Name)
		if t.from.passesProxyRanges(t.r, "") {
			t.followRequest()
		}
		return
	}

	listens, known := t.nodeListens(n, a)
	for _, p := range model.SystemPorts() {
		if p.Port == a.Port() && p.Protocol == t.to.Protocol && (listens || !known) && !t.APIOnly {
			t.r.Deliver("%s/%s belongs to the cluster itself, for %s: no Service can have it", a, p.Protocol, p.Owner)
			t.toMachine(t.from.address(a.Addr().Is6()), explain.SourceUnchanged)
			return
		}
	}

	switch {
	case listens:
		t.r.Deliver("no Service has NodePort %d/%s, but a program on %s itself listens there", a.Port(),
			t.r.Protocol, n.Name)
		t.toMachine(t.from.address(a.Addr().Is6()), explain.SourceUnchanged)
		t.hostNetwork(n)
		return
	case known:
		t.r.Refuse(model.AddressUnused, "no Service has NodePort %d/%s, and no program on %s listens there", a.Port(),
			t.r.Protocol, n.Name)
		if t.onlyAtLoopback(n) {
			return
		}
	case a.Port() == kubeletPort || t.FindBackend(func(b *model.Backend) bool { return b.Addr == a }) != nil:
		t.r.Deliver("no Service has NodePort %d/%s, but it is a port of %s itself", a.Port(), t.r.Protocol, n.Name)
		t.toMachine(t.from.address(a.Addr().Is6()), explain.SourceUnchanged)
		return
	case t.hostNetwork(n):
		t.r.Deliver("no Service has NodePort %d/%s, but a pod in the network of %s declares the port", a.Port(),
			t.r.Protocol, n.Name)
		t.toMachine(t.from.address(a.Addr().Is6()), explain.SourceUnchanged)
		return
	case t.noController():
		return
	default:
		t.r.Uncheckedf("whether a program on %s itself listens at port %d", n.Name, a.Port())
		t.r.Refuse(model.AddressUnused,
			"no Service has NodePort %d/%s: %s itself refuses, unless a program on it listens there", a.Port(),
			t.r.Protocol, n.Name)
	}

	t.adviseNodePorts(a.Port())
	if len(t.r.Advice) == 0 {
		t.adviseInnerServices()
	}
	if len(t.r.Advice) == 0 {
		t.r.Advise("%s", t.KubectlAdvice("`kubectl get services -A` lists the addresses and NodePorts of all Services"))
	}
}

// hostPort ends at a pod that has the node's port through the hostPort of a container. It returns false if there is no
// such pod.
func (t *trace) hostPort(n *model.Node) bool {
	if t.Pods == nil {
		return false
	}

	a := t.r.Addr
	for _, p := range t.Pods.PodsOnNode(n.Name) {
		for _, h := range p.HostPorts {
			at := !h.Addr.IsValid() || h.Addr.IsUnspecified() || h.Addr == a.Addr()
			if p.HostNetwork || !p.Addr.IsValid() || !at || h.Port != a.Port() || h.Protocol != t.to.Protocol {
				continue
			}

			t.direct(netip.AddrPortFrom(p.AddrOfFamily(a.Addr().Is6()), h.PodPort), &model.Backend{
				Addr:     a,
				NodeName: n.Name,
				Pod:      p.Namespace + "/" + p.Name,
				Ready:    true,
				Serving:  true,
			})

			if c := &t.r.Backends[0]; c.Addr.Addr() == t.from.own(a.Addr().Is6()) {
				c.Source = n.Addr(a.Addr().Is6()).String()
				c.SourceReason = "masqueraded because the pod reaches itself through a port of its node"
			}

			t.r.EqualizeProbabilities()
			t.r.Deliver("pod %s/%s has port %d of %s, by its hostPort", p.Namespace, p.Name, h.Port, n.Name)
			t.requestTo(p)
			return true
		}
	}
	return false
}

// hostNetwork notes the pods in the node's own network that declare the port, and reports whether there is one.
func (t *trace) hostNetwork(n *model.Node) (found bool) {
	if t.Pods == nil {
		return false
	}
	for _, p := range t.Pods.PodsOnNode(n.Name) {
		declares := func(c model.Port) bool { return c.Port == t.r.Addr.Port() && c.Protocol == t.to.Protocol }
		if p.HostNetwork && slices.ContainsFunc(p.Ports, declares) {
			t.r.Notef("pod %s/%s is in the network of %s and declares port %d", p.Namespace, p.Name, n.Name, t.r.Addr.Port())
			found = true
		}
	}
	return found
}

// toProxy reports whether the Ingress proxy answers at this port of the nodes.
func (t *trace) toProxy(port uint16) bool {
	if t.ProxyService.Name == "" || t.ProxiesInPods || t.to.Protocol != model.TCP || (port != 80 && port != 443) {
		return false
	}
	return !t.RoutePlan("").Empty()
}

// atLoopback ends a connection of the client to itself.
func (t *trace) atLoopback() {
	a := t.r.Addr
	if n := t.Snapshot.NodeByName(t.from.Node); n != nil && t.from.Kind == explain.FromNode {
		if a.Addr().Is4() && t.hostPort(n) { // the kernel routes ::1 nowhere else
			return
		}
		if listens, _ := t.nodeListens(n, a); listens {
			t.r.Deliver("a program on %s itself listens there", n.Name)
			t.toMachine(a.Addr().String(), explain.SourceUnchanged)
			return
		}
	}

	if t.ownPort() {
		return
	}

	t.r.Refuse(model.PortClosed,
		"%s always means the client itself, and the client refuses unless a program listens there", a.Addr())
	t.adviseNodePorts(a.Port())
	if t.from.Kind == explain.FromPod {
		t.r.Advise("to reach another pod, use the name of its Service")
	}
}

// ownPort ends at a program in the client's own pod. It returns false if there seems to be none.
func (t *trace) ownPort() bool {
	p := t.from.Pod
	a := t.r.Addr
	if p == nil {
		return false
	}

	declares := func(c model.Port) bool { return c.Port == a.Port() && c.Protocol == t.to.Protocol }
	l := t.InspectPodPort(p, a, t.to.Protocol)
	if l.LoopbackOnly && t.to.Name != "" { // the name has an address of each family
		l = t.InspectPodPort(p, netip.AddrPortFrom(netip.IPv6Loopback(), a.Port()), t.to.Protocol)
	}
	if !l.Listening && l.RefusalReason == "" {
		t.r.Uncheckedf("whether a program in the pod itself listens at port %d%s", a.Port(), probeHint(t.FromManifests))
	}
	if !l.Listening && (l.RefusalReason != "" || !slices.ContainsFunc(p.Ports, declares)) {
		return false
	}

	t.r.Deliver("%s is the client's own pod, and one of its containers has port %d", a.Addr(), a.Port())
	return true
}

// classTarget explains a connection to the port at which the proxy of a node listens for a class. It returns false for
// other ports.
func (t *trace) classTarget(n *model.Node) bool {
	plan := t.RoutePlan("")
	port := t.r.Addr.Port()
	for _, class := range plan.DedicatedClasses() {
		if at := plan.TargetPorts(class); t.to.Protocol != model.TCP || (port != at.HTTP && port != at.HTTPS) {
			continue
		}

		front := model.ClassService(class)
		if t.from.Kind == explain.FromLAN {
			t.r.Refuse(model.AddressInternal,
				"the Ingress proxy of %s closes the connection: port %d is for the clients of Service %s", n.Name,
				port, front)
			t.r.Advise("connect to the address of that Service")
			return true
		}

		t.r.Deliver("the Ingress proxy of %s answers for class %s", n.Name, class)
		t.through = t.Snapshot.Service(front)
		t.followRequest()
		return true
	}
	return false
}

// onlyAtLoopback blames a program that has the port on a node, but at another address. A pod in the node's network
// shows the node's sockets.
func (t *trace) onlyAtLoopback(n *model.Node) bool {
	if t.Pods == nil {
		return false
	}

	for _, p := range t.Pods.PodsOnNode(n.Name) {
		if p.HostNetwork && !p.IsTerminated() {
			program := t.InspectPodPort(&p, t.r.Addr, t.to.Protocol)
			if program.LoopbackOnly {
				t.r.Advise("let the program listen at all addresses (0.0.0.0 or ::), or at that of the node")
				t.r.SetRootCause(model.Finding{Code: model.PortClosed, Text: "on " + n.Name + ", " + program.RefusalReason})
			}
			return program.LoopbackOnly
		}
	}
	return false
}
