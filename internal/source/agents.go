package source

import (
	"slices"

	"minato/internal/model"
)

// agentTracker follows the endpoints of the agents' Service. During a rolling update, a node has two of them.
type agentTracker struct {
	slices         []*SliceObject // that are counted
	numStaticNodes int            // how many of Policy.AgentNodes are counted
	liveByNode     map[string]int // backends by node
}

// commitAgents writes the nodes whose agent has come or gone. It reads only the slices that have changed.
func (j *joiner) commitAgents(e *model.Editor) {
	var now []*SliceObject
	if r := j.services[j.Restrictions.AgentService]; r != nil && r.object != nil { // slices without it go one by one
		now = r.slices
	}
	if slices.Equal(now, j.agents.slices) && j.agents.numStaticNodes == len(j.Restrictions.AgentNodes) {
		return
	}

	change := map[string]int{}
	for _, node := range j.Restrictions.AgentNodes[j.agents.numStaticNodes:] {
		change[node]++
	}

	countAgents(change, j.agents.slices, now, -1)
	countAgents(change, now, j.agents.slices, +1)
	for node, by := range change {
		if by == 0 {
			continue
		}
		addCount(j.agents.liveByNode, node, by)
		e.SetAgent(node, j.agents.liveByNode[node] > 0)
	}
	j.agents.slices, j.agents.numStaticNodes = slices.Clone(now), len(j.Restrictions.AgentNodes)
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
