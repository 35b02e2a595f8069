package policy

import (
	"fmt"
	"slices"

	"minato/internal/inspect/explain"
	"minato/internal/model"
	"minato/internal/model/netpol"
	"minato/internal/text/typo"
)

// Outage describes connections that the cluster's objects call for, but that NetworkPolicies deny. The zero value means
// no outage.
type Outage struct {
	model.Finding
	Certain bool // it is certain, provided that policies are enforced and no third-party policy allows the connection
}

func outage(code model.Code, certain bool, cause, cure string) Outage {
	return Outage{Finding: code.Finding(cause, cure), Certain: certain}
}

// Values for the certain argument of newOutage.
const (
	outageCertain = true
	outageLikely  = false
)

// ServicePort checks which clients NetworkPolicies admit to the pods behind one port of a Service.
type ServicePort struct {
	*Evaluator
	service *model.Service
	port    model.Port
	pods    []view // one view per backend, with no client set; empty unless policies isolate every backend
}

// ServicePort returns the checks for one port of a Service. It reads the backend pods only if the namespace has
// policies.
func (f *Evaluator) ServicePort(s *model.Service, port model.Port) ServicePort {
	p := ServicePort{Evaluator: f, service: s, port: port}
	if len(f.policies(s.Name.Namespace)) == 0 {
		return p
	}

	f.preload(s)
	var pods []view
	for b := range s.Backends(port.Name, port.Protocol) {
		if b.Pod == "" || b.Addr.Port() == 0 {
			return p
		}

		v := view{to: f.podNamed(b.Pod, b.NodeName), port: b.Addr.Port()}
		v.to.Addrs = single(b.Addr.Addr())
		if v.to.Pod == nil || len(p.admits(v, v.port).Policies) == 0 {
			return p
		}
		pods = append(pods, v)
	}

	p.pods = pods
	return p
}

func (p ServicePort) admits(v view, port uint16) netpol.Decision {
	return netpol.AdmitsAnyClient(p.policiesOf(v.to.Pod), v.to.Pod, port, p.port.Protocol)
}

// explainIfDenied returns ", because of POLICIES" if decide denies every backend, and "" otherwise.
func (p ServicePort) closed(decide func(view) netpol.Decision) (because string) {
	var last netpol.Decision
	for _, v := range p.pods {
		last = decide(v)
		if last.Allowed != netpol.No {
			return ""
		}
	}
	if len(p.pods) == 0 {
		return ""
	}
	return ", because of " + named(last.Policies)
}

// explainIfClientDenied is like explainIfDenied, for the connections of one client.
func (p ServicePort) closedTo(client party) (because string) {
	return p.closed(func(v view) netpol.Decision { return p.decide(client, v) })
}

// decideIngress decides whether a client may reach a backend. The result is a denial only if every view is denied.
func (p ServicePort) decide(client party, v view) netpol.Decision {
	views := p.ingressViews(flow{from: p.inFamily(client, v.to.Addrs.Addr().Is6()), to: v.to, port: v.port})
	d := netpol.Decision{Allowed: netpol.Yes}
	for _, v := range views { // an engine may see any of them
		d = netpol.Decide(p.policiesOf(v.to.Pod), netpol.Ingress, v.connection(p.port.Protocol))
		if d.Allowed != netpol.No {
			break
		}
	}
	return d
}

func (p ServicePort) target() uint16 { return p.pods[len(p.pods)-1].port }

func (p ServicePort) place() string {
	return fmt.Sprintf("port %d of the pods of Service %s", p.target(), p.service.Name)
}

func (p ServicePort) question(from string) string {
	return fmt.Sprintf("`minato explain svc/%s:%d --from %s`", p.service.Name, p.port.Port, from)
}

// DeniesAll returns an Outage if no client may reach any backend at this port.
func (p ServicePort) DeniesAll() Outage {
	because := p.closed(func(v view) netpol.Decision { return p.admits(v, v.port) })
	if because == "" {
		return Outage{}
	}

	cure := fmt.Sprintf("add an ingress rule for port %d/%s; %s prints one", p.target(), p.port.Protocol,
		p.question("pod/NAMESPACE/NAME"))
	backend := p.pods[0]
	admitsAnyClient := func(policies []model.NetworkPolicy) bool {
		return netpol.AdmitsAnyClient(policies, backend.to.Pod, backend.port, p.port.Protocol).Allowed == netpol.Yes
	}
	if d := p.unselected(netpol.Ingress, backend.to.Pod, admitsAnyClient); d.Text != "" {
		because += "; " + d.Text
		cure = d.Fix
	}

	return outage(model.PolicyBlocks, outageLikely, fmt.Sprintf("port %d/%s: no client may connect to port %d of its pods%s",
		p.port.Port, p.port.Protocol, p.target(), because), p.orWrongPort(cure))
}

// fixForWrongPort returns advice to change the port if the rules allow the Service's port instead of the targetPort.
// Otherwise it returns fix unchanged.
func (p ServicePort) orWrongPort(cure string) string {
	v := p.pods[0]
	if p.admits(v, v.port).Allowed != netpol.No || p.admits(v, p.port.Port).Allowed != netpol.Yes {
		return cure
	}
	return fmt.Sprintf("a rule allows the Service's port %d, but NetworkPolicies see the pods' port: change it to %d",
		p.port.Port, p.target())
}

// anyForeignClient returns a peer that represents every pod in another namespace, and every address.
func stranger() party {
	return party{Endpoint: netpol.Endpoint{Pod: &netpol.Pod{Namespace: "another one"}}, anybody: true}
}

// DeniesExistingPods returns an Outage if the rules for this port select only pods that do not exist. In a live cluster
// such pods may appear later, for example from a CronJob, so there it also requires an existing pod with a similar
// label.
func (p ServicePort) DeniesExistingPods() Outage {
	if p.closedTo(stranger()) == "" {
		return Outage{}
	}

	v := p.pods[0]
	pods := p.workloadsIn(p.service.Name.Namespace)
	var peers []model.PolicyPeer
	for _, backend := range p.pods {
		peers = append(peers, netpol.IngressPeers(p.policiesOf(backend.to.Pod), backend.to.Pod, backend.port,
			p.port.Protocol)...)
	}

	some := func(selects func(model.Selector, map[string]string) bool) bool {
		return slices.ContainsFunc(peers, func(peer model.PolicyPeer) bool {
			return slices.ContainsFunc(pods, func(pod model.Pod) bool { return selects(peer.Pods, pod.Labels) })
		})
	}
	if some(model.Selector.Matches) || (!p.world.FromManifests && !some(nearlySelects)) {
		return Outage{}
	}

	policies := p.admits(v, v.port).Policies
	return outage(model.PolicyPeerMissing, outageLikely,
		fmt.Sprintf("no existing pod may connect to port %d of its pods: %s allows "+
			"ingress only %s", v.port, named(policies),
			explain.JoinFirst(netpol.DescribeRules(policies[0], netpol.Ingress), ", or ")),
		"compare that podSelector with the labels of the clients; those in another namespace need "+p.forNamespaces())
}

// nearlySelects reports whether a selector requires a label value that is similar to the pod's, but not equal.
func nearlySelects(s model.Selector, labels map[string]string) bool {
	return slices.ContainsFunc(s, func(r model.Requirement) bool {
		has := labels[r.Key]
		if len(r.Values) != 1 || has == "" || has == r.Values[0] {
			return false
		}
		return typo.IsSimilar(has, r.Values[0]) || typo.ContainsWords(has, r.Values[0])
	})
}

// DeniesProxy returns an Outage if the proxy of an Ingress or a route may not reach the backends. Except for the
// built-in proxy of `minato up`, a proxy is assumed to be any pod in another namespace. Nothing is reported if
// mayShareNamespace says that it may run in the Service's namespace.
func (p ServicePort) DeniesProxy(beside func() bool) Outage {
	if p.world.PolicyEngine != nil {
		if because := p.closedTo(p.ownProxy("")); because != "" {
			return outage(model.PolicyBlocks, outageCertain, "the proxy may not connect to "+p.place()+because,
				"`minato explain` with one of its URLs prints a policy that admits the proxy")
		}
		return Outage{}
	}

	because := p.closedTo(stranger())
	if because == "" || p.DeniesAll().Code != "" || beside() { // DeniesAll is reported separately, for the Service
		return Outage{}
	}
	return outage(model.PolicyBlocks, outageLikely, "no controller in another namespace may connect to "+p.place()+because,
		"add an ingress rule with "+p.forNamespaces()+" for the controller's namespace")
}

// DeniesAPIServer returns an Outage if the port serves a webhook that the API server may not reach.
func (p ServicePort) DeniesAPIServer() Outage {
	if len(p.pods) == 0 || p.port.Protocol != model.TCP {
		return Outage{}
	}

	for _, hook := range p.world.Pods.Webhooks(p.service.Name) {
		if hook.Port != p.port.Port {
			continue
		}
		for i, api := range p.world.APIServerOrigins() {
			if because := p.closedTo(p.client(api)); because != "" {
				return outage(model.PolicyBlocksWebhook, i == 0 && !hook.Optional,
					fmt.Sprintf("%s may not connect to the webhook %s at port %d of its pods%s", p.client(api).name, hook.Name,
						p.target(), because),
					p.orWrongPort("allow the API server's address with an ipBlock, since no selector matches it; see "+
						p.question(explain.FromAPIServer)))
			}
		}
	}
	return Outage{}
}

// DeniesExternalClients returns an Outage if the port is exposed outside the cluster, but its pods admit no external
// client. The port is exposed through a load balancer or a NodePort or, if routed is set, a TCPRoute or UDPRoute.
func (p ServicePort) DeniesExternalClients(routed bool) Outage {
	if len(p.pods) == 0 || (!routed && !isExternal(p.service)) {
		return Outage{}
	}

	masqueraded := routed || p.service.ExternalTrafficPolicy != model.Local
	cure := "allow the clients with an ipBlock"
	if routed {
		cure = "allow the nodes with an ipBlock, which admits every client; to admit only some, use a LoadBalancer " +
			"Service with externalTrafficPolicy: Local"
	} else if masqueraded {
		cure = keepAddresses(p.service.Name.String()) + ", and " + cure
	}

	if because := p.closedTo(party{}); because != "" {
		return outage(model.PolicyBlocksOutside, routed || len(p.service.Ports) == 1,
			"no client outside of the cluster may connect to "+p.place()+because, cure)
	}
	if !masqueraded || p.world.FromManifests || p.cilium() {
		return Outage{}
	}

	because := p.closed(func(v view) netpol.Decision {
		for n := range p.world.Snapshot.Nodes() { // checking one other node is enough
			if n.Name != v.to.node {
				return p.decide(party{node: n.Name}, v)
			}
		}
		return netpol.Decision{Allowed: netpol.Yes}
	})
	if because == "" {
		return Outage{}
	}

	return outage(model.PolicyBlocksOutside, outageLikely, "clients that enter at another node get its address, which may not "+
		"connect to "+p.place()+because, cure)
}

// hasMultipleNodes reports whether a connection may enter at a node other than its backend's.
func (f *Evaluator) severalNodes() bool {
	return f.world.FromManifests || len(slices.Collect(f.world.Snapshot.Nodes())) > 1
}
