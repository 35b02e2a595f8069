package dashboard

import (
	"context"
	"errors"
	"io"
	"slices"

	"minato/internal/inspect/installed"
	"minato/internal/model/observed"
	"minato/internal/source"
	"minato/internal/sys/controlsocket"
)

// AgentStatus is the status of minato's pods in a cluster.
type AgentStatus struct {
	Components  map[string][]Component // by node name; the key "" holds the cluster-wide components
	SilentNodes []string               // the nodes whose heartbeats have stopped
	NotChecked  []string
}

// readAgentStatus collects the status of minato's pods. It sends no request if the agents' Service does not exist.
func (c *cluster) readAgentStatus(ctx context.Context) (AgentStatus, error) {
	if source.FindAgentService(c.Current()).Name == "" {
		return AgentStatus{}, nil
	}

	status, err := c.Installed.Status(ctx, "")
	if errors.Is(err, installed.ErrNotInstalled) {
		return AgentStatus{}, nil
	}

	byNode := map[string][]Component{}
	for _, p := range status.Pods {
		byNode[p.Node] = append(byNode[p.Node], podComponents(p)...)
	}

	// Findings about the whole cluster belong to no node, so they go under the key "".
	for _, problem := range status.Problems {
		byNode[""] = append(byNode[""], Component{Name: "minato", Error: problem})
	}

	for _, warning := range status.Warnings {
		byNode[""] = append(byNode[""], Component{Name: "minato", Note: warning})
	}

	for _, a := range status.Addresses {
		if problem := a.Problem(); problem != "" && len(byNode[""]) < maxFindings {
			byNode[""] = append(byNode[""], Component{Name: a.Address.String(), Note: problem})
		}
	}

	silent := silentNodes(status)
	c.silentNodes.Store(&silent)
	return AgentStatus{Components: byNode, SilentNodes: silent, NotChecked: status.NotChecked}, err
}

// isNodeDown reports whether a node has stopped sending heartbeats to the other agents, or its status to the API.
func (c *cluster) isNodeDown(name string) bool {
	if silent := c.silentNodes.Load(); silent != nil && slices.Contains(*silent, name) {
		return true
	}
	n := c.Current().NodeByName(name)
	return n != nil && n.ReadyUnknown
}

// silentNodes returns the dead nodes, as seen by the first agent that exchanges heartbeats.
func silentNodes(status installed.Status) []string {
	for _, p := range status.Pods {
		if p.Report != nil && (p.Report.SendsHeartbeats || p.Report.UsesObservers) {
			return p.Report.Liveness(p.Node).DeadNodes()
		}
	}
	return nil
}

// writeFlows writes the connections that the agents report to w. It returns errNoAgents if there are no agents.
func (c *cluster) writeFlows(ctx context.Context, q controlsocket.Query, w io.Writer) error {
	if source.FindAgentService(c.Current()).Name == "" {
		return errNoAgents
	}

	err := c.Installed.Flows(ctx, q, w, func(error) {})
	if errors.Is(err, installed.ErrNotInstalled) {
		return errNoAgents
	}
	return err
}

// observe returns what minato's DNS servers and proxies have seen. It returns errNoAgents if minato is not installed.
func (c *cluster) observe(ctx context.Context) (observed.Reports, error) {
	if source.FindAgentService(c.Current()).Name == "" {
		return observed.Reports{}, errNoAgents
	}

	reports, err := c.Installed.Observe(ctx)
	if errors.Is(err, installed.ErrNotInstalled) {
		return reports, errNoAgents
	}
	return reports, err
}

// podComponents returns the components and problems that a pod reports. The result is empty for a Ready pod that was
// not asked for its status.
func podComponents(p installed.PodStatus) (components []Component) {
	if r := p.Report; r != nil {
		for _, c := range r.Components {
			row := newComponent(c.Entry, c.RevisionsBehind > 0)
			row.Name, row.Error = p.Workload+": "+c.Component, c.Fault(r.Time)
			components = append(components, row)
		}
		for _, problem := range r.Problems {
			components = append(components, Component{Name: p.Workload + ": " + problem.Part, Error: problem.Error})
		}
		for _, warning := range r.Warnings {
			components = append(components, Component{Name: p.Workload + ": " + warning.Part, Note: warning.Error})
		}
	}

	hasError := func(c Component) bool { return c.Error != "" }
	if !p.Healthy && !slices.ContainsFunc(components, hasError) {
		components = append(components, Component{Name: p.Workload, Error: p.String() + ": " + p.State})
	}
	return components
}
