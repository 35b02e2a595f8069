package source

import (
	"slices"

	"minato/internal/model"
)

// agentTracker counts the live agents on each node, using the endpoints of the agents' Service. During a rolling
// update, a node has two agents.
type agentTracker struct {
	countedSlices    []*SliceObject // the EndpointSlices that are counted in liveAgentsByNode
	numStaticNodes   int            // how many of AdminRestrictions.AgentNodes are counted already
	liveAgentsByNode map[string]int
}

// commitAgents updates the nodes whose agent has started or stopped. It reads only the EndpointSlices that changed.
func (j *joiner) commitAgents(e *model.Editor) {
	// Treat a deleted Service as having no EndpointSlices, even if some of them have not been deleted yet.
	var current []*SliceObject
	if rec := j.services[j.Restrictions.AgentService]; rec != nil && rec.object != nil {
		current = rec.slices
	}
	if slices.Equal(current, j.agents.countedSlices) && j.agents.numStaticNodes == len(j.Restrictions.AgentNodes) {
		return
	}

	// Compute how the number of agents changes on each node.
	deltaByNode := map[string]int{}
	for _, node := range j.Restrictions.AgentNodes[j.agents.numStaticNodes:] {
		deltaByNode[node]++
	}
	countAgents(deltaByNode, j.agents.countedSlices, current, -1)
	countAgents(deltaByNode, current, j.agents.countedSlices, +1)

	for node, delta := range deltaByNode {
		if delta == 0 {
			continue
		}
		addCount(j.agents.liveAgentsByNode, node, delta)
		e.SetAgent(node, j.agents.liveAgentsByNode[node] > 0)
	}

	j.agents.countedSlices = slices.Clone(current)
	j.agents.numStaticNodes = len(j.Restrictions.AgentNodes)
}

// countAgents adds delta to byNode for each live agent in endpointSlices, except in the slices listed in skip. A
// terminating agent counts while it is still serving, because its replacement may appear only in a later update.
func countAgents(byNode map[string]int, endpointSlices, skip []*SliceObject, delta int) {
	for _, s := range endpointSlices {
		if slices.Contains(skip, s) {
			continue
		}
		for _, b := range s.Slice.Backends {
			if b.NodeName != "" && b.Serving && (b.Ready || b.Terminating) {
				byNode[b.NodeName] += delta
			}
		}
	}
}

// FindAgentService returns the name of the oldest headless Service called model.AgentServiceName in any namespace, or
// the zero name. It is a guess for callers that do not know the agents' namespace. Agents must not use it, because
// anyone can create a Service with that name.
func FindAgentService(s *model.Snapshot) model.ServiceName {
	var oldest *model.Service
	for namespace := range s.Namespaces() {
		svc := s.Service(model.ServiceName{Namespace: namespace, Name: model.AgentServiceName})
		if svc == nil || !svc.Headless {
			continue
		}
		if oldest == nil || svc.Created.Before(oldest.Created) {
			oldest = svc
		}
	}

	if oldest == nil {
		return model.ServiceName{}
	}
	return oldest.Name
}
