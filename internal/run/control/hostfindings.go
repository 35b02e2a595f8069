package control

import (
	"slices"

	"minato/internal/cluster/nodes"
	"minato/internal/inspect/explain"
	"minato/internal/model"
)

// dropIfHostBlocks changes a Delivered verdict to Dropped if the host, for example its firewall, is known to block this
// kind of traffic.
func (c control) dropIfHostBlocks(r *explain.Result) {
	if r.Verdict != explain.Delivered {
		return
	}

	path := c.trafficPath(r)
	for _, f := range c.Network.HostProblems() {
		// Find the first host problem whose bit mask of blocked paths includes this path.
		if !f.IsError || f.BlockedPaths&path == 0 {
			continue
		}

		r.Drop(model.HostBlocks, "%s", f.Text)
		r.SetRootCause(model.Finding{Text: f.Text, Fix: "`minato status` shows the commands that open the way"})
		r.Doubt = ""
		r.MissingFact = model.Finding{}
		r.Finalize()

		for i := range r.Backends {
			r.Backends[i].Verdict = explain.Dropped
			r.Backends[i].OnwardPath = "the way through this machine is broken"
		}
		return
	}
}

// trafficPath classifies how a connection crosses the host, such as from pods to the outside. It returns 0 if the
// connection takes none of these paths.
func (c control) trafficPath(r *explain.Result) nodes.TrafficPath {
	settings := c.Settings
	// Use the destination after DNAT. Assume that all backends are reached by the same path as the first.
	to := r.Addr.Addr()
	port := r.Addr.Port()
	if len(r.Backends) > 0 {
		to = r.Backends[0].Addr.Addr()
		port = r.Backends[0].Addr.Port()
	}

	switch {
	case r.From.Kind == "lan" && !settings.HostIsNode:
		return nodes.HostToNodes
	case r.From.Kind == "lan" && model.PrefixesContain(settings.PodCIDRs(), to):
		return nodes.LANToServices
	}

	clientIsHost := settings.HostIsNode && r.From.Kind == "node"
	if r.From.Kind == "lan" || clientIsHost || !to.IsValid() {
		return 0
	}

	// The client is a pod or a virtual node.
	switch {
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
