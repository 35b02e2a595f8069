package control

import (
	"slices"

	"minato/internal/cluster/nodes"
	"minato/internal/inspect/explain"
	"minato/internal/model"
)

// applyFindings corrects an explanation whose connection takes a way through the host that was observed to be broken.
func (c control) applyFindings(r *explain.Result) {
	if r.Verdict != explain.Delivered {
		return
	}
	way := c.wayOf(r)
	for _, f := range c.Network.Findings() {
		if f.Broken && f.Cuts&way != 0 {
			r.Drop(model.HostBlocks, "%s", f.Text)
			r.Blame(model.Finding{Text: f.Text, Fix: "`minato status` shows the commands that open the way"})
			r.Doubt, r.Gap = "", model.Finding{}
			r.Settle()
			for i := range r.Backends {
				r.Backends[i].Verdict, r.Backends[i].Beyond = explain.Dropped, "the way through this machine is broken"
			}
			return
		}
	}
}

// wayOf returns the way through the host that a connection takes, or 0 if it stays among the nodes.
func (c control) wayOf(r *explain.Result) nodes.Way {
	s, to, port := c.Settings, r.Addr.Addr(), r.Addr.Port()
	if len(r.Backends) > 0 {
		to, port = r.Backends[0].Addr.Addr(), r.Backends[0].Addr.Port()
	}
	switch {
	case r.From.Kind == "lan" && s.Host:
		if model.Within(s.PodCIDRs(), to) {
			return nodes.LANToServices
		}
	case r.From.Kind == "lan":
		return nodes.HostToNodes
	case s.Host && r.From.Kind == "node", !to.IsValid():
	case s.Host && model.Within(s.PodCIDRs(), to):
		return nodes.PodsToPods
	case s.Host && slices.Contains(s.DNSAddrs(), r.Addr.Addr()) && r.Addr.Port() == 53:
		return nodes.PodsToDNS
	case s.Host && slices.Contains(s.Nodes[0].Addrs, to) && port == s.APIPort:
		return nodes.PodsToHost
	case !s.Host && slices.Contains(s.HostAddrs(), to):
		return nodes.PodsToHost
	case !model.Within(slices.Concat(s.PodCIDRs(), s.NodeCIDRs(), s.ServiceCIDRs()), to):
		return nodes.PodsToOutside
	}
	return 0
}
