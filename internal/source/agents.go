package source

import (
	"slices"

	"minato/internal/model"
)

// agentTracker counts the live agents on each node, using the endpoints of the agents' Service. During a rolling
// update, a node has two agents.
type agentTracker struct {
	countedSlices    []*SliceObject // EndpointSlices that liveAgentsByNode includes
	numStaticNodes   int            // number of AdminRestrictions.AgentNodes that liveAgentsByNode includes
	liveAgentsByNode map[string]int // number of live backends, by node name
}

// commitAgents updates the nodes whose agent has started or stopped. It reads only the EndpointSlices that changed.
func (j *joiner) commitAgents(e *model.Editor) {
	// Once the Service is deleted, ignore all of its EndpointSlices, although they disappear only one by one.
	var current []*SliceObject
	if rec := j.services[j.Restrictions.AgentService]; rec != nil && rec.object != nil {
		current = rec.slices
	}
	if slices.Equal(current, j.agents.countedSlices) && j.agents.numStaticNodes == len(j.Restrictions.AgentNodes) {
		return
	}

	// Count the newly appended static nodes, subtract the EndpointSlices that are gone, and add the new ones.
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

// countAgents adds delta to byNode for each live agent in endpointSlices, skipping the slices in skip. A terminating
// agent counts as long as it is serving, because the slice with its replacement may arrive later.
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

// FindAgentService searches all namespaces for the agents' Service. It returns the oldest match, or the zero name if
// there is none. Anyone can create a Service with this name, so agents must not call it. It is for callers that do not
// know the agents' namespace.
func FindAgentService(s *model.Snapshot) model.ServiceName {
	oldest := &model.Service{}
	for namespace := range s.Namespaces() {
		svc := s.Service(model.ServiceName{Namespace: namespace, Name: model.AgentServiceName})
		if svc == nil || !svc.Headless {
			continue
		}

		// Only headless Services match, so oldest is not headless until one has been found.
		isFirstMatch := !oldest.Headless
		if isFirstMatch || svc.Created.Before(oldest.Created) {
			oldest = svc
		}
	}
	return oldest.Name
}
