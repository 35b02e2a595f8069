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

// standIn returns the pod for which the engine of `minato up` takes one of its servers.
func (f *Evaluator) standIn(s netpol.VirtualPod) *netpol.Pod {
	return s.Pod(f.labels(s.Namespace).Known)
}

func (f *Evaluator) ownDNS(a netip.Addr) party {
	return party{
		Endpoint: netpol.Endpoint{Pod: f.standIn(netpol.DNSPod()), Addrs: single(a)},
		name:     "the cluster's DNS",
		standIn:  true,
	}
}

// isOwnDNS reports whether the nodes of `minato up` answer at an address.
func (f *Evaluator) isOwnDNS(a netip.Addr) bool {
	s := f.world.Snapshot.Service(f.world.DNSService)
	return f.world.PolicyEngine != nil && s != nil && slices.Contains(s.ClusterIPs, a)
}

// ownProxy returns the proxy of a node, which is empty if it is not known. inFamily completes its address.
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

// isOwnProxy reports whether an origin is the address from which the proxy of a node connects to pods.
func (f *Evaluator) isOwnProxy(o explain.Origin) bool {
	cidr, ok := f.podRange(o.Node, o.Addr.Is6())
	return ok && f.world.PolicyEngine != nil && o.Addr == netpol.ProxySourceAddr(cidr)
}

// ownIngressView returns what the node of a backend sees. It returns nothing if that node has made the connection.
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

// standInHint says which labels a policy has to ask for.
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

// deniedPackets returns how many packets like those of a judgement the kernels have denied lately.
func (p *policyCheck) deniedPackets(j judgement, protocol model.Protocol) (n uint64) {
	if p.Denials == nil || j.Allowed == netpol.Yes {
		return 0
	}
	for _, d := range p.denials() {
		if d.Direction == j.direction && d.Protocol == protocol && d.To.Port() == j.port &&
			j.to.Addrs.Contains(d.To.Addr()) && j.from.Addrs == single(d.From) {
			n += d.Packets
		}
	}
	return n
}

// noteClosed names the policies of the decisions that grant nothing.
func (p *policyCheck) noteClosed() {
	for _, name := range p.PolicyEngine.FailClosedPolicies {
		if slices.ContainsFunc(p.report.Decisions, func(d explain.PolicyDecision) bool {
			return d.Verdict != explain.PolicyAllowed && slices.Contains(d.Policies, name)
		}) {
			p.r.Notef("NetworkPolicy %s grants nothing, because it is too large; see its Events", name)
		}
	}
}
