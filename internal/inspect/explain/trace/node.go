package trace

import (
	"net/netip"
	"slices"

	"minato/internal/inspect/explain"
	"minato/internal/model"
)

const kubeletPort = 10250

// followNodeAddress handles a connection to a node's address at a port that is not a NodePort. A hostPort, the Ingress
// proxy or a process on the node may answer there.
func (t *trace) followNodeAddress(node *model.Node) {
	addr := t.result.Addr
	t.result.Node = node.Name
	if t.followHostPort(node) {
		return
	}
	if model.IsClassTargetPort(int(addr.Port())) && t.followIngressClassPort(node) {
		return
	}

	if t.isIngressProxyPort(addr.Port()) {
		t.result.Deliver("the Ingress proxy of %s answers on ports 80 and 443", node.Name)
		if t.from.passesProxySourceRanges(t.result, "") {
			t.followRequest()
		}
		return
	}

	// Under `minato up`, some ports of the nodes belong to the cluster's own components.
	listens, known := t.nodeListens(node, addr)
	for _, p := range model.SystemPorts() {
		if p.Port == addr.Port() && p.Protocol == t.to.Protocol && (listens || !known) && !t.APIOnly {
			t.result.Deliver("%s/%s belongs to the cluster itself, for %s: no Service can have it", addr, p.Protocol, p.Owner)
			t.setMachineAsBackend(t.from.describeAddr(addr.Addr().Is6()), explain.SourceUnchanged)
			return
		}
	}

	switch {
	case listens:
		t.result.Deliver("no Service has NodePort %d/%s, but a program on %s itself listens there", addr.Port(),
			t.result.Protocol, node.Name)
		t.setMachineAsBackend(t.from.describeAddr(addr.Addr().Is6()), explain.SourceUnchanged)
		t.noteHostNetworkPods(node)
		return
	case known:
		t.result.Refuse(model.AddressUnused, "no Service has NodePort %d/%s, and no program on %s listens there", addr.Port(),
			t.result.Protocol, node.Name)
		if t.diagnoseLoopbackOnly(node) {
			return
		}
	// The node's sockets cannot be read. The remaining cases guess whether a process listens on the port.
	case addr.Port() == kubeletPort || t.FindBackend(func(b *model.Backend) bool { return b.Addr == addr }) != nil:
		t.result.Deliver("no Service has NodePort %d/%s, but it is a port of %s itself",
			addr.Port(), t.result.Protocol, node.Name)
		t.setMachineAsBackend(t.from.describeAddr(addr.Addr().Is6()), explain.SourceUnchanged)
		return
	case t.noteHostNetworkPods(node):
		t.result.Deliver("no Service has NodePort %d/%s, but a pod in the network of %s declares the port", addr.Port(),
			t.result.Protocol, node.Name)
		t.setMachineAsBackend(t.from.describeAddr(addr.Addr().Is6()), explain.SourceUnchanged)
		return
	case t.failIfNoIngressController():
		return
	default:
		t.result.Uncheckedf("whether a program on %s itself listens at port %d", node.Name, addr.Port())
		t.result.Refuse(model.AddressUnused,
			"no Service has NodePort %d/%s: %s itself refuses, unless a program on it listens there", addr.Port(),
			t.result.Protocol, node.Name)
	}

	t.adviseNodePorts(addr.Port())
	if len(t.result.Advice) == 0 {
		t.adviseExposingService()
	}
	if len(t.result.Advice) == 0 {
		t.result.Advise("%s", t.KubectlAdvice("`kubectl get services -A` lists the addresses and NodePorts of all Services"))
	}
}

// followHostPort delivers the connection to the pod that has the node's port as a hostPort. It returns false if there
// is no such pod.
func (t *trace) followHostPort(n *model.Node) bool {
	if t.Pods == nil {
		return false
	}

	addr := t.result.Addr
	for _, pod := range t.Pods.PodsOnNode(n.Name) {
		for _, hostPort := range pod.HostPorts {
			addrMatches := !hostPort.Addr.IsValid() || hostPort.Addr.IsUnspecified() || hostPort.Addr == addr.Addr()
			portMatches := hostPort.Port == addr.Port() && hostPort.Protocol == t.to.Protocol
			if pod.HostNetwork || !pod.Addr.IsValid() || !addrMatches || !portMatches {
				continue
			}

			t.addDirectBackend(netip.AddrPortFrom(pod.AddrOfFamily(addr.Addr().Is6()), hostPort.PodPort), &model.Backend{
				Addr:     addr,
				NodeName: n.Name,
				Pod:      pod.Namespace + "/" + pod.Name,
				Ready:    true,
				Serving:  true,
			})

			if backend := &t.result.Backends[0]; backend.Addr.Addr() == t.from.ownAddr(addr.Addr().Is6()) {
				backend.Source = n.Addr(addr.Addr().Is6()).String()
				backend.SourceReason = "masqueraded because the pod reaches itself through a port of its node"
			}

			t.result.EqualizeProbabilities()
			t.result.Deliver("pod %s/%s has port %d of %s, by its hostPort", pod.Namespace, pod.Name, hostPort.Port, n.Name)
			t.followRequestAtPod(pod)
			return true
		}
	}
	return false
}

// noteHostNetworkPods notes the node's hostNetwork pods that declare the port, and reports whether there are any.
func (t *trace) noteHostNetworkPods(n *model.Node) (found bool) {
	if t.Pods == nil {
		return false
	}

	for _, p := range t.Pods.PodsOnNode(n.Name) {
		declares := func(c model.Port) bool { return c.Port == t.result.Addr.Port() && c.Protocol == t.to.Protocol }
		if p.HostNetwork && slices.ContainsFunc(p.Ports, declares) {
			t.result.Notef("pod %s/%s is in the network of %s and declares port %d", p.Namespace,
				p.Name, n.Name, t.result.Addr.Port())
			found = true
		}
	}
	return found
}

// isIngressProxyPort reports whether the Ingress proxy answers at this port of the nodes.
func (t *trace) isIngressProxyPort(port uint16) bool {
	if t.ProxyService.Name == "" || t.ProxiesInPods || t.to.Protocol != model.TCP || (port != 80 && port != 443) {
		return false
	}
	return !t.RoutePlan("").Empty()
}

// followLoopback sets the verdict for a connection to a loopback address, which means the client itself.
func (t *trace) followLoopback() {
	addr := t.result.Addr
	if n := t.Snapshot.NodeByName(t.from.Node); n != nil && t.from.Kind == explain.FromNode {
		if addr.Addr().Is4() && t.followHostPort(n) { // only IPv4 loopback traffic can be routed to a pod
			return
		}
		if listens, _ := t.nodeListens(n, addr); listens {
			t.result.Deliver("a program on %s itself listens there", n.Name)
			t.setMachineAsBackend(addr.Addr().String(), explain.SourceUnchanged)
			return
		}
	}

	if t.deliverToOwnPod() {
		return
	}

	t.result.Refuse(model.PortClosed,
		"%s always means the client itself, and the client refuses unless a program listens there", addr.Addr())
	t.adviseNodePorts(addr.Port())
	if t.from.Kind == explain.FromPod {
		t.result.Advise("to reach another pod, use the name of its Service")
	}
}

// deliverToOwnPod delivers a loopback connection to a container of the client's own pod. It returns false if no
// container seems to listen on the port.
func (t *trace) deliverToOwnPod() bool {
	pod := t.from.Pod
	addr := t.result.Addr
	if pod == nil {
		return false
	}

	declares := func(c model.Port) bool { return c.Port == addr.Port() && c.Protocol == t.to.Protocol }
	state := t.InspectPodPort(pod, addr, t.to.Protocol)
	if state.LoopbackOnly && t.to.Name != "" { // "localhost" also resolves to ::1, so try that
		state = t.InspectPodPort(pod, netip.AddrPortFrom(netip.IPv6Loopback(), addr.Port()), t.to.Protocol)
	}

	if !state.Listening && state.RefusalReason == "" {
		t.result.Uncheckedf("whether a program in the pod itself listens at port %d%s", addr.Port(),
			probeHint(t.FromManifests))
	}
	// Fail if the sockets show no listener, or if they are unknown and no container declares the port.
	if !state.Listening && (state.RefusalReason != "" || !slices.ContainsFunc(pod.Ports, declares)) {
		return false
	}

	t.result.Deliver("%s is the client's own pod, and one of its containers has port %d", addr.Addr(), addr.Port())
	return true
}

// followIngressClassPort handles a connection to a port that a node's Ingress proxy opens for one IngressClass, because
// the class has its own load balancer address. It returns false for other ports.
func (t *trace) followIngressClassPort(n *model.Node) bool {
	plan := t.RoutePlan("")
	port := t.result.Addr.Port()
	for _, class := range plan.DedicatedClasses() {
		ports := plan.TargetPorts(class)
		if t.to.Protocol != model.TCP || (port != ports.HTTP && port != ports.HTTPS) {
			continue
		}

		proxySvc := model.ClassService(class)
		if t.from.Kind == explain.FromLAN {
			t.result.Refuse(model.AddressInternal,
				"the Ingress proxy of %s closes the connection: port %d is for the clients of Service %s", n.Name,
				port, proxySvc)
			t.result.Advise("connect to the address of that Service")
			return true
		}

		t.result.Deliver("the Ingress proxy of %s answers for class %s", n.Name, class)
		t.reachedProxyService = t.Snapshot.Service(proxySvc)
		t.followRequest()
		return true
	}
	return false
}

// diagnoseLoopbackOnly reports whether a process on the node listens on the right port but at another address, usually
// 127.0.0.1. If so, it records that as the root cause. Any hostNetwork pod gives access to the node's sockets.
func (t *trace) diagnoseLoopbackOnly(n *model.Node) bool {
	if t.Pods == nil {
		return false
	}

	for _, p := range t.Pods.PodsOnNode(n.Name) {
		if p.HostNetwork && !p.IsTerminated() {
			state := t.InspectPodPort(&p, t.result.Addr, t.to.Protocol)
			if state.LoopbackOnly {
				fix := "let the program listen at all addresses (0.0.0.0 or ::), or at that of the node"
				if state.IPv4Only {
					fix = state.BindAddrFix()
				}
				t.result.Advise("%s", fix)
				t.result.SetRootCause(model.Finding{Code: model.PortClosed, Text: "on " + n.Name + ", " + state.RefusalReason})
			}
			return state.LoopbackOnly
		}
	}
	return false
}
