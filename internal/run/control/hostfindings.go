package control

import (
	"slices"

	"minato/internal/cluster/nodes"
	"minato/internal/inspect/explain"
	"minato/internal/model"
)

// dropIfHostBlocks changes a Delivered verdict to Dropped if the connection takes a path that the host is known to
// block.
func (c control) dropIfHostBlocks(r *explain.Result) {
	if r.Verdict != explain.Delivered {
		return
	}

	path := c.trafficPath(r)
	for _, f := range c.Network.Findings() {
		// BlockedPaths is a bit mask of paths. Only the first problem that blocks this path is applied.
		if !f.Broken || f.BlockedPaths&path == 0 {
			continue
		}

		r.Drop(model.HostBlocks, "%s", f.Text)
		r.SetRootCause(model.Finding{Text: f.Text, Fix: "`minato status` shows the commands that open the way"})
		// The drop is certain, so clear any earlier doubts.
		r.Doubt = ""
		r.Unknown = model.Finding{}
		r.Finalize()

		for i := range r.Backends {
			r.Backends[i].Verdict = explain.Dropped
			r.Backends[i].OnwardPath = "the way through this machine is broken"
		}
		return
	}
}

// trafficPath returns the path through the host that a connection takes, or 0 if it stays among the nodes.
func (c control) trafficPath(r *explain.Result) nodes.TrafficPath {
	settings := c.Settings
	// Use the address after DNAT. The first backend stands for all of them.
	to := r.Addr.Addr()
	port := r.Addr.Port()
	if len(r.Backends) > 0 {
		to = r.Backends[0].Addr.Addr()
		port = r.Backends[0].Addr.Port()
	}

	switch {
	case r.From.Kind == "lan" && settings.HostIsNode:
		if model.PrefixesContain(settings.PodCIDRs(), to) {
			return nodes.LANToServices
		}
	case r.From.Kind == "lan":
		return nodes.HostToNodes
	case settings.HostIsNode && r.From.Kind == "node", !to.IsValid():
		// The host itself is the client, or there is no destination address.
	// In the remaining cases, the client is a pod or a virtual node.
	case settings.HostIsNode && model.PrefixesContain(settings.PodCIDRs(), to):
		return nodes.PodsToPods
	case settings.HostIsNode && slices.Contains(settings.DNSAddrs(), r.Addr.Addr()) && r.Addr.Port() == 53:
		return nodes.PodsToDNS
	case settings.HostIsNode && slices.Contains(settings.Nodes[0].Addrs, to) && port == settings.APIPort:
		return nodes.PodsToHost
	case !settings.HostIsNode && slices.Contains(settings.HostAddrs(), to):
		return nodes.PodsToHost
	case !model.PrefixesContain(slices.Concat(settings.PodCIDRs(), settings.NodeCIDRs(), settings.ServiceCIDRs()), to):
		return nodes.PodsToOutside
	}
	return 0
}
