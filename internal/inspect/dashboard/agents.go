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
	Components map[string][]Component // by node; those of the whole cluster have none
	NotChecked []string
}

// agents asks the pods of minato. It sends no request to a cluster without the Service of the agents.
func (c *cluster) agents(ctx context.Context) (AgentStatus, error) {
	if source.FindAgentService(c.Current()).Name == "" {
		return AgentStatus{}, nil
	}

	s, err := c.Installed.Status(ctx, "")
	if errors.Is(err, installed.ErrNotInstalled) {
		return AgentStatus{}, nil
	}

	of := map[string][]Component{}
	for _, p := range s.Pods {
		of[p.Node] = append(of[p.Node], componentsOf(p)...)
	}

	for _, problem := range s.Problems {
		of[""] = append(of[""], Component{Name: "minato", Error: problem})
	}

	for _, warning := range s.Warnings {
		of[""] = append(of[""], Component{Name: "minato", Note: warning})
	}

	for _, a := range s.Addresses {
		if problem := a.Problem(); problem != "" && len(of[""]) < maxFindings {
			of[""] = append(of[""], Component{Name: a.Address.String(), Note: problem})
		}
	}
	return AgentStatus{of, s.NotChecked}, err
}

// flows asks the agents for their connections.
func (c *cluster) flows(ctx context.Context, q controlsocket.Query, w io.Writer) error {
	if source.FindAgentService(c.Current()).Name == "" {
		return errNoFlows
	}
	err := c.Installed.Flows(ctx, q, w, func(error) {})
	if errors.Is(err, installed.ErrNotInstalled) {
		return errNoFlows
	}
	return err
}

// componentsOf returns nothing for a pod that is Ready but was not asked, so the page claims nothing about it.
func componentsOf(p installed.PodStatus) (all []Component) {
	if r := p.Report; r != nil {
		for _, c := range r.Components {
			row := componentOf(c.Entry, c.RevisionsBehind > 0)
			row.Name, row.Error = p.Workload+": "+c.Component, c.Fault(r.Time)
			all = append(all, row)
		}
		for _, problem := range r.Problems {
			all = append(all, Component{Name: p.Workload + ": " + problem.Part, Error: problem.Error})
		}
		for _, warning := range r.Warnings {
			all = append(all, Component{Name: p.Workload + ": " + warning.Part, Note: warning.Error})
		}
	}

	if !p.Healthy && !slices.ContainsFunc(all, func(c Component) bool { return c.Error != "" }) {
		all = append(all, Component{Name: p.Workload, Error: p.String() + ": " + p.State})
	}
	return all
}
