package dashboard

import (
	"context"
	"errors"
	"io"
	"slices"

	"minato/internal/inspect/installed"
	"minato/internal/source"
	"minato/internal/sys/controlsocket"
)

// AgentStatus is the status of minato's pods in a cluster.
type AgentStatus struct {
	Components map[string][]Component // by node name; the key "" holds the cluster-wide components
	NotChecked []string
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

	return AgentStatus{Components: byNode, NotChecked: status.NotChecked}, err
}

// writeFlows writes the connections that the agents report to w. It returns errNoFlows if there are no agents.
func (c *cluster) writeFlows(ctx context.Context, q controlsocket.Query, w io.Writer) error {
	if source.FindAgentService(c.Current()).Name == "" {
		return errNoFlows
	}

	err := c.Installed.Flows(ctx, q, w, func(error) {})
	if errors.Is(err, installed.ErrNotInstalled) {
		return errNoFlows
	}
	return err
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
