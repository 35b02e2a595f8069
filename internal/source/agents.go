package source

import (
	"slices"

	"minato/internal/model"
)

// agents follows the endpoints of the agents' Service. During a rolling update, a node has two of them.
type agents struct {
	slices []*SliceObject // that are counted
	nodes  int            // how many of Policy.AgentNodes are counted
	live   map[string]int // backends by node
}

// commitAgents writes the nodes whose agent has come or gone. It reads only the slices that have changed.
func (w *world) commitAgents(e *model.Editor) {
	var now []*SliceObject
	if r := w.services[w.Restrictions.AgentService]; r != nil && r.object != nil { // slices without it go one by one
		now = r.slices
	}
	if slices.Equal(now, w.agents.slices) && w.agents.nodes == len(w.Restrictions.AgentNodes) {
		return
	}

	change := map[string]int{}
	for _, node := range w.Restrictions.AgentNodes[w.agents.nodes:] {
		change[node]++
	}

	countAgents(change, w.agents.slices, now, -1)
	countAgents(change, now, w.agents.slices, +1)
	for node, by := range change {
		if by == 0 {
			continue
		}
		count(w.agents.live, node, by)
		e.SetAgent(node, w.agents.live[node] > 0)
	}
	w.agents.slices, w.agents.nodes = slices.Clone(now), len(w.Restrictions.AgentNodes)
}

// countAgents adds step for each live agent in the slices that are not among others. An agent that terminates counts
// while it serves, because the slice with its successor may arrive later.
func countAgents(byNode map[string]int, in, others []*SliceObject, step int) {
	for _, s := range in {
		if slices.Contains(others, s) {
			continue
		}
		for _, b := range s.Slice.Backends {
			if b.NodeName != "" && b.Serving && (b.Ready || b.Terminating) {
				byNode[b.NodeName] += step
			}
		}
	}
}

// FindAgentService returns the Service of the agents, for readers that do not know their namespace; zero if there is
// none. Anybody can make a Service of this name, so agents must not use it. Of several, it takes the oldest.
func FindAgentService(s *model.Snapshot) model.ServiceName {
	oldest := &model.Service{}
	for namespace := range s.Namespaces() {
		svc := s.Service(model.ServiceName{Namespace: namespace, Name: model.AgentServiceName})
		if svc != nil && svc.Headless && (!oldest.Headless || svc.Created.Before(oldest.Created)) {
			oldest = svc
		}
	}
	return oldest.Name
}
