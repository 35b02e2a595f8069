package policy

import (
	"fmt"

	"minato/internal/model"
	"minato/internal/model/netpol"
)

const ciliumSNATText = "with externalTrafficPolicy: Cluster, Cilium loses the IP of clients that enter at another " +
	"node (except in its DSR mode)"

// deniesAfterCiliumSNAT decides whether an external client may reach a backend after another node has replaced its
// address. Through a tunnel such a client is "world", which only a CIDR for all addresses matches. With native routing
// or kube-proxy it may be "remote-node". It counts as denied only if both are.
func (e *Evaluator) deniesAfterCiliumSNAT(backend engineView, protocol model.Protocol) (d netpol.Decision) {
	addresses := allAddresses(backend.to.AddrRange.Addr().Is6())
	world := netpol.Entities{World: netpol.Yes}
	remoteNode := netpol.Entities{Cluster: netpol.Yes, Node: netpol.Yes, RemoteNode: netpol.Yes}

	c := backend.connection(protocol)
	for _, entities := range []netpol.Entities{world, remoteNode} {
		c.From = netpol.Endpoint{AddrRange: addresses, AssumeOutsideNarrowerCIDRs: true, Entities: entities}
		d = netpol.Decide(e.candidatePolicies(backend.to.Pod), netpol.Ingress, c)
		if d.Allowed != netpol.No {
			break
		}
	}
	return d
}

// ciliumSNATOutage returns an Outage if the policies admit external clients only by an address that Cilium loses.
func (p ServicePort) ciliumSNATOutage() Outage {
	because := p.reasonIfAllBackendsDenied(func(v engineView) netpol.Decision {
		return p.deniesAfterCiliumSNAT(v, p.port.Protocol)
	})
	if because == "" || !p.hasMultipleNodes() {
		return Outage{}
	}

	text := fmt.Sprintf("%s, so they may not connect to %s%s", ciliumSNATText, p.describeTarget(), because)
	o := newOutage(model.PolicyBlocksOutside, outageLikely, text, localPolicyAdvice(p.service.Name.String()))
	o.IsAdvisory = true
	return o
}

// ciliumMayLoseClientIP reports whether a flow comes from outside, and may be masqueraded on its way to another node.
func (e *Evaluator) ciliumMayLoseClientIP(f flow) bool {
	fromOutside := f.from.Pod == nil && f.from.node == "" && !f.from.isAPIServer
	if !e.usesCilium() || !fromOutside || !f.masqueraded || f.externalService == nil || f.to.Pod == nil {
		return false
	}

	staysOnNode := f.viaNodePort && f.natNode == f.to.node && !e.cluster.FromManifests
	return !staysOnNode && e.hasMultipleNodes()
}

// doubtCiliumSNAT adds a doubt if the policies admit a flow only by the client's address, which Cilium may lose.
func (p *policyCheck) doubtCiliumSNAT(f flow) {
	if !p.PoliciesEnforced || p.result.Doubt != "" || !p.ciliumMayLoseClientIP(f) {
		return
	}

	d := p.deniesAfterCiliumSNAT(engineView{to: f.to, port: f.port}, f.protocol)
	if d.Allowed == netpol.No {
		doubt := model.PolicyBlocksOutside.Findingf("%s, so they are blocked by %s", ciliumSNATText, describePolicies(d.Policies))
		doubt.Fix = localPolicyAdvice(f.externalService.Name.String())
		p.result.AddDoubt(doubt.CausedBy("Service", f.externalService.Name))
	}
}
