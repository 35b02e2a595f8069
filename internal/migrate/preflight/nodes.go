package preflight

import "minato/internal/sys/version"

func (c *Cluster) kubeletVersion() string {
	if len(c.Nodes) == 0 {
		return ""
	}
	return c.Nodes[0].Status.NodeInfo.KubeletVersion
}

// checkNodes reports nodes that have an old kernel, are not Ready, or cannot run an agent.
func checkNodes(c *checker) {
	var oldKernel, notReady, unsupported []string
	for _, n := range c.Nodes {
		if !NeedsProxy(&n) {
			unsupported = append(unsupported, n.Name)
			continue
		}

		kernel := n.Status.NodeInfo.KernelVersion
		if version.IsOlder(kernel, version.MinimumKernel) {
			oldKernel = append(oldKernel, n.Name+" ("+kernel+")")
		}
		if !IsNodeReady(&n) {
			notReady = append(notReady, n.Name)
		}
	}

	c.addFindingFor(oldKernel, Blocks, Proxy, "kernel",
		"minato needs Linux "+version.MinimumKernel+" or later, but these nodes have an older one: %s",
		"upgrade their kernels")
	c.addFindingFor(notReady, Blocks, Proxy, "not-ready",
		"kube-proxy's rules cannot be removed from nodes that are not Ready: %s",
		"repair or delete these nodes")
	c.addFindingFor(unsupported, Differs, Proxy, "other-nodes",
		"Windows and virtual nodes get no agent, and keep their own proxy: %s", "")
}

// checkFirewall reminds the user to open the agents' heartbeat port.
func checkFirewall(c *checker) {
	if len(c.report.Values.Agent.Components) == 0 {
		return
	}
	c.addFinding(Note, AllComponents, "firewall",
		"firewalls cannot be seen from here. Agents send heartbeats to UDP port 10262 of the "+
			"other nodes; the proxy and DNS need no other new port",
		"open it between the nodes, or a dead node is avoided only when it becomes NotReady")
}
