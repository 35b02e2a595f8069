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

// virtualPod returns the pod that represents a built-in server, such as DNS or the proxy, in the policy engine of
// `minato up`.
func (f *Evaluator) standIn(s netpol.VirtualPod) *netpol.Pod {
	return s.Pod(f.labels(s.Namespace).Known)
}

// builtinDNS returns the peer for the DNS server that is built into the nodes of `minato up`.
func (f *Evaluator) ownDNS(a netip.Addr) party {
	return party{
		Endpoint: netpol.Endpoint{Pod: f.standIn(netpol.DNSPod()), Addrs: single(a)},
		name:     "the cluster's DNS",
		standIn:  true,
	}
}

// isBuiltinDNS reports whether the built-in DNS server of `minato up` answers at an address.
func (f *Evaluator) isOwnDNS(a netip.Addr) bool {
	s := f.world.Snapshot.Service(f.world.DNSService)
	return f.world.PolicyEngine != nil && s != nil && slices.Contains(s.ClusterIPs, a)
}

// builtinProxy returns the peer for a node's built-in proxy; node is empty if unknown. withAddress fills in the
// address.
func (f *Evaluator) ownProxy(node string) party {
	p := party{name: "the proxy" + model.PrefixIfNotEmpty(" of ", node), node: node, standIn: true}
	for i, s := range f.world.PolicyEngine.Proxy {
		if i == 0 {
			p.Pod = f.standIn(s)
		} else {
			p.Aliases = append(p.Aliases, f.standIn(s))
		}
	}
	return p
}

// isBuiltinProxy reports whether an origin has the source address that a node's built-in proxy uses to reach pods.
func (f *Evaluator) isOwnProxy(o explain.Origin) bool {
	cidr, ok := f.podRange(o.Node, o.Addr.Is6())
	return ok && f.world.PolicyEngine != nil && o.Addr == netpol.ProxySourceAddr(cidr)
}

// builtinIngressViews returns the single view of a flow that minato's engine has on the backend's node. It returns nil
// if the connection comes from that node itself.
func (f *Evaluator) ownIngressView(w flow) []view {
	v := view{from: w.from, to: w.to, port: w.port}
	switch {
	case w.masqueraded && w.via != w.to.node:
		v.from = f.nodeIn(w.via, w.to.Addrs.Addr().Is6())
	case w.from.isNode() && w.from.node == w.to.node:
		return nil
	}
	return []view{v}
}

// virtualPodHint names the labels that a rule must select to match a built-in server. It returns "" for other peers.
func (j judgement) standInHint() string {
	peer := j.from
	if j.direction == netpol.Egress {
		peer = j.to
	}
	if !peer.standIn || peer.Pod == nil {
		return ""
	}

	var pods []string
	for _, pod := range append([]*netpol.Pod{peer.Pod}, peer.Aliases...) {
		pods = append(pods, fmt.Sprintf("a pod with %s in a namespace with %s", pod.Labels, pod.NamespaceLabels))
	}

	hint := fmt.Sprintf("for NetworkPolicies, %s is %s", strings.TrimSuffix(peer.name, " of "+peer.node),
		strings.Join(slices.Compact(pods), ", and also "))
	for _, pod := range peer.Aliases {
		if missing := netpol.MissingLabels(j.Policies, j.direction, pod); missing != "" {
			return fmt.Sprintf("%s; a rule would select it if namespace %s had the labels %s", hint, pod.Namespace, missing)
		}
	}
	return hint
}

// deniedPackets returns the number of recently denied packets that match the evaluated connection.
func (p *policyCheck) deniedPackets(j judgement, protocol model.Protocol) (n uint64) {
	if p.Denials == nil || j.Allowed == netpol.Yes {
		return 0
	}

	for _, d := range p.denials() {
		samePort := d.Protocol == protocol && d.To.Port() == j.port
		samePeers := j.to.Addrs.Contains(d.To.Addr()) && j.from.Addrs == single(d.From)
		if d.Direction == j.direction && samePort && samePeers {
			n += d.Packets
		}
	}
	return n
}

// noteFailClosedPolicies names the policies in the report that allow nothing because they are too large for the engine.
func (p *policyCheck) noteClosed() {
	for _, name := range p.PolicyEngine.FailClosedPolicies {
		mayHaveDenied := func(d explain.PolicyDecision) bool {
			return d.Verdict != explain.PolicyAllowed && slices.Contains(d.Policies, name)
		}
		if slices.ContainsFunc(p.report.Decisions, mayHaveDenied) {
			p.r.Notef("NetworkPolicy %s grants nothing, because it is too large; see its Events", name)
		}
	}
}
