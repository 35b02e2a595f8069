package installed

import (
	"cmp"
	"context"
	"fmt"
	"net/url"

	"minato/internal/inspect/report"
)

// AgentReport returns the state of the agent that serves a node.
func (c *Cluster) AgentReport(ctx context.Context, node string) (r *report.Pod, err error) {
	nodes, err := c.listAgentNodes(ctx, node)
	if err != nil {
		return nil, err
	}
	err = nodes[0].tryAgents(func(p Pod) (err error) {
		if r, err = c.fetchReport(ctx, p); err != nil || !r.Serving || r.Standby {
			return cmp.Or(err, errNotServing)
		}
		return nil
	})
	return r, err
}

// Connections lists the TCP connections from a node to a port.
func (c *Cluster) Connections(ctx context.Context, node string, port uint16) ([]report.Connection, error) {
	nodes, err := c.listAgentNodes(ctx, node)
	if err != nil {
		return nil, err
	}
	return getNodeJSON[[]report.Connection](ctx, c, nodes[0], "/inspect/"+report.InspectConnections,
		url.Values{"port": {fmt.Sprint(port)}}, c.Timeout)
}

// Image returns the image of a pod of minato that is ready; empty if there is none, or if the account may not see it.
func (c *Cluster) Image(ctx context.Context) string {
	pods, _, _ := c.findPods(ctx, "")
	if ready := filter(pods, func(p Pod) bool { return p.Ready }); len(ready) > 0 {
		return ready[0].Image
	}
	return ""
}
