package policy

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"minato/internal/inspect/explain"
	"minato/internal/model"
	"minato/internal/model/netpol"
)

// virtualPod returns a stand-in pod for a server that is built into `minato up`, such as DNS or the Ingress proxy. It
// lets NetworkPolicies select that server by labels.
func (e *Evaluator) virtualPod(s netpol.VirtualPod) *netpol.Pod {
	return s.Pod(e.namespaceLabels(s.Namespace).Known)
}

// builtinDNS returns the peer for the DNS server that is built into the nodes of `minato up`.
func (e *Evaluator) builtinDNS(a netip.Addr) flowPeer {
	return flowPeer{
		Endpoint:        netpol.Endpoint{Pod: e.virtualPod(netpol.DNSPod()), AddrRange: hostPrefix(a)},
		name:            "the cluster's DNS",
		isBuiltinServer: true,
	}
}

// isBuiltinDNS reports whether the built-in DNS server of `minato up` answers at an address.
func (e *Evaluator) isBuiltinDNS(a netip.Addr) bool {
	s := e.cluster.Snapshot.Service(e.cluster.DNSService)
	return e.cluster.PolicyEngine != nil && s != nil && slices.Contains(s.ClusterIPs, a)
}

// builtinProxy returns the peer for a node's built-in Ingress proxy, without an address. node is empty if unknown.
func (e *Evaluator) builtinProxy(node string) flowPeer {
	p := flowPeer{name: "the proxy" + model.PrefixIfNotEmpty(" of ", node), node: node, isBuiltinServer: true}
	for i, s := range e.cluster.PolicyEngine.ProxyPods {
		if i == 0 {
			p.Pod = e.virtualPod(s)
		} else {
			p.Aliases = append(p.Aliases, e.virtualPod(s))
		}
	}
	return p
}

// isBuiltinProxy reports whether an origin has the source address that a node's built-in proxy uses to reach pods.
func (e *Evaluator) isBuiltinProxy(o explain.Origin) bool {
	cidr, ok := e.podRange(o.Node, o.Addr.Is6())
	return ok && e.cluster.PolicyEngine != nil && o.Addr == netpol.ProxySourceAddr(cidr)
}

// builtinIngressViews is like ingressViews for minato's own policy engine, whose behavior is known, so there is at most
// one view. It returns nil if the connection comes from the backend's own node.
func (e *Evaluator) builtinIngressViews(fl flow) []engineView {
	v := engineView{from: fl.from, to: fl.to, port: fl.port}
	switch {
	case fl.masqueraded && fl.natNode != fl.to.node:
		v.from = e.nodePeer(fl.natNode, fl.to.AddrRange.Addr().Is6())
	case fl.from.isNode() && fl.from.node == fl.to.node:
		return nil
	}
	return []engineView{v}
}

// builtinServerLabelsHint names the labels that a rule must select to match a built-in server. It returns "" for other
// peers.
func (ev evaluation) builtinServerLabelsHint() string {
	peer := ev.from
	if ev.direction == netpol.Egress {
		peer = ev.to
	}
	if !peer.isBuiltinServer || peer.Pod == nil {
		return ""
	}

	var pods []string
	for _, pod := range append([]*netpol.Pod{peer.Pod}, peer.Aliases...) {
		pods = append(pods, fmt.Sprintf("a pod with %s in a namespace with %s", pod.Labels, pod.NamespaceLabels))
	}

	hint := fmt.Sprintf("for NetworkPolicies, %s is %s", strings.TrimSuffix(peer.name, " of "+peer.node),
		strings.Join(slices.Compact(pods), ", and also "))
	// The server counts as several stand-in pods. If a rule misses one only for lack of namespace labels, name them.
	for _, pod := range peer.Aliases {
		if missing := netpol.MissingLabels(ev.Policies, ev.direction, pod); missing != "" {
			return fmt.Sprintf("%s; a rule would select it if namespace %s had the labels %s", hint, pod.Namespace, missing)
		}
	}
	return hint
}

// countDeniedPackets returns the number of recently denied packets that match the evaluated connection.
func (p *policyCheck) countDeniedPackets(eval evaluation, protocol model.Protocol) (n uint64) {
	if p.RecentPolicyDenials == nil || eval.Allowed == netpol.Yes {
		return 0
	}

	for _, d := range p.kernelDenials() {
		samePort := d.Protocol == protocol && d.To.Port() == eval.port
		samePeers := eval.to.AddrRange.Contains(d.To.Addr()) && eval.from.AddrRange == hostPrefix(d.From)
		if d.Direction == eval.direction && samePort && samePeers {
			n += d.Packets
		}
	}
	return n
}

// noteOversizedPolicies names the policies in the report that allow nothing because they are too large for the engine.
func (p *policyCheck) noteOversizedPolicies() {
	for _, name := range p.PolicyEngine.FailClosedPolicies {
		mayHaveDenied := func(d explain.PolicyDecision) bool {
			return d.Verdict != explain.PolicyAllowed && slices.Contains(d.Policies, name)
		}
		if slices.ContainsFunc(p.report.Decisions, mayHaveDenied) {
			p.result.Notef("NetworkPolicy %s grants nothing, because it is too large; see its Events", name)
		}
	}
}
