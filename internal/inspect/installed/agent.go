package installed

import (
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
		r, err = c.fetchReport(ctx, p)
		if err != nil {
			return err
		}
		if !r.Serving || r.Standby {
			return errNotServing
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

// Image returns the image of a ready minato pod. It returns "" if no pod is ready or the account may not list them.
func (c *Cluster) Image(ctx context.Context) string {
	pods, _, _ := c.findPods(ctx, "")
	if ready := filter(pods, func(p Pod) bool { return p.Ready }); len(ready) > 0 {
		return ready[0].Image
	}
	return ""
}
