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

// followWithoutFrontend sets the verdict for an address and port that match no Service frontend.
func (t *trace) followWithoutFrontend() {
	addr := t.result.Addr
	if s := t.ServiceByAddr(addr.Addr()); s != nil && t.failAtServiceAddress(s) {
		return
	}
	if addr.Addr().IsLoopback() {
		t.followLoopback()
		return
	}
	if n := t.Snapshot.NodeByAddr(addr.Addr()); n != nil {
		t.followNodeAddress(n)
		return
	}
	if t.followPodIP(addr) {
		return
	}

	if t.InServiceRange(addr.Addr()) {
		t.result.Drop(model.AddressUnused, "no Service has the address %s", addr.Addr())
		t.markAddressOwnerUnknown()
		if t.from.lacksRouteToCluster() {
			t.failClusterInternalAddress("in the range of ClusterIPs, though no Service has it")
		}
		t.result.Advise("%sa Service that was created again has a new address but the same name",
			t.KubectlAdvice("`kubectl get services -A` lists all Services; "))
		return
	}

	t.followOutsideAddress()
}

// failAtServiceAddress fails a connection that goes to a Service's address, but to a port that the Service does not
// serve. It returns false for an externalIP, where another program may use the port.
func (t *trace) failAtServiceAddress(svc *model.Service) bool {
	addr := t.result.Addr
	isBalancerAddr := func(f model.Frontend) bool {
		return f.Kind == model.LoadBalancer && !f.SharedWithHost && f.Addr.Addr() == addr.Addr()
	}

	switch {
	case !svc.Proxied:
		t.result.Drop(model.ClassUnserved,
			"Service %s has the label service.kubernetes.io/service-proxy-name: another proxy serves it", svc.Name)
		t.result.Advise("remove the label, and minato serves it")
	case slices.Contains(svc.ClusterIPs, addr.Addr()) && t.from.lacksRouteToCluster():
		t.failClusterInternalAddress("a ClusterIP")
		adviseExternalAddresses(t.result, svc)
	case slices.Contains(svc.ClusterIPs, addr.Addr()):
		t.result.Refuse(model.PortMissing, "Service %s has no port %d/%s", svc.Name, addr.Port(), t.result.Protocol)
		if t.UsesIPTablesMode { // in iptables mode, kube-proxy does not reject unknown ports
			t.result.Verdict = explain.Dropped
		}
		adviseOnMissingPort(t.result, svc, addr.Port())
	case slices.ContainsFunc(svc.Frontends, isBalancerAddr):
		t.result.Drop(model.PortMissing, "Service %s has no port %d/%s at its load balancer address", svc.Name, addr.Port(),
			t.result.Protocol)
		if slices.ContainsFunc(svc.Frontends, func(f model.Frontend) bool {
			return f.FromOtherLoadBalancer && f.Addr.Addr() == addr.Addr()
		}) {
			t.result.Notef("the address is in no pool of minato, so another program may answer at its other ports")
		}
		adviseOnMissingPort(t.result, svc, addr.Port())
	default:
		return false
	}

	t.result.Service = svc.Name.String()
	return true
}

// adviseOnMissingPort lists the ports of a Service that lacks the requested one. It recognizes three common mistakes:
// using the NodePort, the wrong protocol, or the targetPort.
func adviseOnMissingPort(r *explain.Result, svc *model.Service, port uint16) {
	r.Advise("its ports are %s", explain.FormatPorts(svc))
	finding := model.Finding{
		Text: fmt.Sprintf("Service %s has only %s", svc.Name, explain.FormatPorts(svc)),
		Fix:  fmt.Sprintf("connect to one of these ports, or add port %d to the Service", port),
	}

	// The deferred call records finding, which the loops below may replace with a more precise one.
	r.ObjectAtFault = explain.ServiceRef(svc.Name)
	defer func() { r.SetRootCause(finding) }()

	for _, p := range svc.Ports {
		if p.NodePort == port {
			finding = model.Finding{
				Text: fmt.Sprintf("%d is its NodePort, which answers only at the addresses of nodes", port),
				Fix:  fmt.Sprintf("connect to port %d", p.Port),
			}
			r.Advise("%s: here the port is %d", finding.Text, p.Port)
			return
		}

		if p.Port == port {
			r.Advise("it has %d/%s: --protocol %s asks for that", p.Port, p.Protocol, p.Protocol)
			if r.Protocol != p.Protocol.String() {
				finding.Fix = fmt.Sprintf("if the program expects %s, add `protocol: %s` to the port", r.Protocol,
					strings.ToUpper(r.Protocol))
				r.Advise("%s", finding.Fix)
			}
			return
		}
	}

	for b := range svc.AllBackends() {
		if b.Addr.Port() == port {
			for _, p := range svc.Ports {
				if p.Name == b.PortName {
					r.Advise("%d is the pods' port (targetPort): the Service's is %d", port, p.Port)
					finding = model.Finding{Text: r.Advice[len(r.Advice)-1], Fix: fmt.Sprintf("connect to port %d", p.Port)}
				}
			}
			return
		}
	}
}

// setMachineAsBackend makes the machine at the destination address the only backend. source is the client address that
// the machine sees, and why is the reason for it.
func (t *trace) setMachineAsBackend(source, why string) {
	backend := explain.Backend{
		Addr:         t.result.Addr,
		Probability:  1,
		Source:       source,
		SourceReason: why,
		Verdict:      explain.Delivered,
	}
	if n := t.Snapshot.NodeByAddr(t.result.Addr.Addr()); n != nil {
		backend.Node = n.Name
	}
	t.result.Backends = []explain.Backend{backend}
}

// followPodIP sets the verdict for a connection straight to a pod's address. It returns false if the address belongs to
// no pod and to no node's pod range.
func (t *trace) followPodIP(addr netip.AddrPort) bool {
	node := t.NodeByPodIP(addr.Addr())
	backend := t.BackendAt(addr.Addr())
	// If the endpoints do not show that the address is a pod's, ask the API for a pod with this address.
	if backend == nil || (node == nil && backend.Pod == "") {
		backend = t.podWithoutService(addr, node)
	}

	switch {
	case backend == nil && node == nil:
		return false
	case backend == nil:
		t.result.Refuse(model.AddressUnused, "no pod has the address %s: %s, which has the range, says unreachable",
			addr.Addr(), node.Name)
		t.markAddressOwnerUnknown()
		t.result.Advise("a pod that was created again has a new address; connect to a Service, whose address does not change")
		return true
	case t.from.lacksRouteToCluster():
		t.failClusterInternalAddress("a pod's address")
		t.result.Advise("create a Service of `type: NodePort` or `type: LoadBalancer` for the pod, or use `minato kubectl " +
			"port-forward`")
		return true
	}

	t.addDirectBackend(addr, backend)
	t.result.EqualizeProbabilities()
	t.result.Deliver("%s is a pod's own address; no Service is involved", addr.Addr())
	return true
}

// followOutsideAddress sets the verdict for an address outside the cluster. A node can reach it only if the node has an
// address of the same IP family.
func (t *trace) followOutsideAddress() {
	addr := t.result.Addr.Addr()
	node := t.Snapshot.NodeByName(t.from.Node)
	if node != nil && len(node.Addrs) > 0 && !node.Addr(addr.Is6()).IsValid() {
		t.result.Refuse(model.AddressUnreachable,
			"%s is outside the cluster, and %s has no address of %s to go there: the network is unreachable", addr,
			node.Name, explain.FamilyName(addr))
		t.result.SetRootCause(
			model.Finding{Fix: "use an address of the other family, or give the nodes addresses of this one"})
		return
	}

	t.result.Deliver("%s is outside the cluster: no Service has it", addr)
	if t.VisibleNamespaces != nil && addr.IsPrivate() {
		t.result.Reason = "no Service that this account may read has the address " + addr.String()
		t.result.Uncheckedf("whether a Service or a pod of another namespace has the address")
	}

	if node != nil {
		t.setMachineAsBackend(t.from.sourceOutsideCluster(node, addr))
	} else {
		t.result.Uncheckedf(uncheckedMachinePortText)
	}

	if t.APIOnly && t.from.Kind == explain.FromLAN {
		t.adviseSimilarAddresses(t.result.Addr)
		t.adviseNodePorts(t.result.Addr.Port())
	}
}

// podWithoutService finds the pod at addr, whether or not a Service selects it, and returns it as a backend. It returns
// nil if there is no such pod. node is the node whose pod CIDR contains addr, or nil. If pods cannot be read, every
// address in that CIDR is assumed to be a pod.
func (t *trace) podWithoutService(addr netip.AddrPort, node *model.Node) *model.Backend {
	b := &model.Backend{Addr: addr, Ready: true, Serving: true}
	switch {
	case node == nil && !t.APIOnly:
		return nil
	case t.Pods == nil:
		b.NodeName = node.Name
		return b
	}

	pod, ok := t.Pods.PodByIP(addr.Addr())
	if !ok && node != nil { // PodByIP misses the second address of a dual-stack pod
		for _, other := range t.Pods.PodsOnNode(node.Name) {
			if other.SecondaryAddr == addr.Addr() {
				pod = other
				ok = true
			}
		}
	}
	if !ok {
		return nil
	}

	b.NodeName = pod.Node
	b.Pod = pod.Namespace + "/" + pod.Name
	return b
}

// adviseExposingService suggests a NodePort if no Service in the query's namespace is reachable from outside.
func (t *trace) adviseExposingService() {
	if t.hasOnlyInternalServices() {
		t.result.Advise("no Service of namespace %s has a NodePort: to let others in, set `type: NodePort`", t.to.Namespace)
	}
}

// hasOnlyInternalServices reports whether the query's namespace has Services, but none of type NodePort or
// LoadBalancer. The Service default/kubernetes does not count.
func (t *trace) hasOnlyInternalServices() (hasServices bool) {
	for s := range t.Snapshot.ServicesInNamespace(t.to.Namespace) {
		if s.Type == model.TypeNodePort || s.Type == model.TypeLoadBalancer {
			return false
		}
		hasServices = hasServices || s.Name.String() != "default/kubernetes"
	}
	return hasServices
}

// adviseSimilarAddresses suggests Services that have this port at a similar address.
func (t *trace) adviseSimilarAddresses(a netip.AddrPort) {
	for s := range t.Snapshot.Services() {
		for _, f := range s.Frontends {
			samePort := f.Kind.IsExternal() && f.Addr.Port() == a.Port()
			if samePort && len(t.result.Advice) < explain.MaxAdvice && typo.IsSimilar(f.Addr.Addr().String(),
				a.Addr().String()) {
				t.result.Advise("did you mean %s, which Service %s has?", f.Addr, s.Name)
			}
		}
	}
}

func describeServiceAddresses(s *model.Service) string {
	switch {
	case s.Type != model.TypeLoadBalancer:
		return "its ClusterIP"
	case len(s.LoadBalancerAddrs)+len(s.LoadBalancerHosts) == 0:
		return "its ClusterIP, as long as its load balancer address is pending"
	}
	return "its ClusterIP and its load balancer address"
}

// adviseNodePorts suggests Services with a NodePort that use this port number. It searches other namespaces only if the
// query's namespace has no such Service.
func (t *trace) adviseNodePorts(port uint16) {
	before := len(t.result.Advice)
	scopes := []iter.Seq[*model.Service]{t.Snapshot.ServicesInNamespace(t.to.Namespace), t.Snapshot.Services()}
	for _, services := range scopes {
		for svc := range services {
			t.adviseServiceNodePorts(svc, port)
		}
		if len(t.result.Advice) > before {
			return
		}
	}
}

// adviseServiceNodePorts suggests the NodePorts of one Service whose port, nodePort or targetPort is the given number.
func (t *trace) adviseServiceNodePorts(svc *model.Service, port uint16) {
	for _, p := range svc.Ports {
		matches := p.Port == port || p.NodePort == port || (t.APIOnly && explain.ParsePort(p.TargetPort) == port)
		if !matches || p.NodePort == 0 || len(t.result.Advice) >= explain.MaxAdvice {
			continue
		}

		t.result.Advise("Service %s has port %d and NodePort %d/%s", svc.Name, p.Port, p.NodePort, p.Protocol)
		t.notePendingAddress(svc)
		if p.Port == port && p.NodePort != port && !t.result.Addr.Addr().IsLoopback() {
			t.result.SetRootCause(model.Finding{
				Fix: fmt.Sprintf("connect to port %d of a node", p.NodePort),
				Text: fmt.Sprintf("port %d of Service %s is only at %s; the nodes have its NodePort %d", port, svc.Name,
					describeServiceAddresses(svc), p.NodePort),
			})
		}
	}
}

// markAddressOwnerUnknown marks the verdict as unknown if explain reads manifests. They do not say which Service or pod
// gets an address, so an address that looks unused may be in use.
func (t *trace) markAddressOwnerUnknown() {
	if t.FromManifests {
		t.result.RecordMissingFact(model.Unchecked.Findingf("the files do not say which Service or pod gets the address %s",
			t.result.Addr.Addr()).Fixf("use a name, or ask the cluster with --context"))
	}
}
