package installed

import (
	"cmp"
	"fmt"
	"slices"

	"minato/internal/apply/status"
	"minato/internal/inspect/explain"
	"minato/internal/inspect/report"
)

// mergeSessions lists each BGP session once. During an update, a node has two agents, of which one has the session.
func mergeSessions(pods []PodStatus) (sessions []status.BGPSession) {
	for _, p := range pods {
		if p.Report != nil {
			sessions = append(sessions, p.Report.Sessions...)
		}
	}
	down := func(s status.BGPSession) int { return map[bool]int{false: 1}[s.Up] }
	slices.SortStableFunc(sessions, func(a, b status.BGPSession) int {
		return cmp.Or(cmp.Compare(a.Node, b.Node), cmp.Compare(a.Peer, b.Peer), down(a)-down(b))
	})
	return slices.CompactFunc(sessions, func(a, b status.BGPSession) bool { return a.Node == b.Node && a.Peer == b.Peer })
}

// sessionStates says whether the session of a node with a peer is up, if its agent has reported it.
type sessionStates struct {
	up    map[[2]string]bool
	anyUp bool
}

func newSessionStates(sessions []status.BGPSession) sessionStates {
	states := sessionStates{up: map[[2]string]bool{}}
	for _, s := range sessions {
		states.up[[2]string{s.Node, s.Peer}], states.anyUp = s.Up, states.anyUp || s.Up
	}
	return states
}

// applyTo corrects the leader's plan for an address by the sessions.
func (s sessionStates) applyTo(plan report.BGPRouting) *report.BGPRouting {
	plan.Entries = slices.Clone(plan.Entries)
	unknown := false
	for i, e := range plan.Entries {
		allDown := true
		for _, peer := range e.Peers {
			up, known := s.up[[2]string{e.Node, peer}]
			plan.Advertised = plan.Advertised || up
			unknown = unknown || !known
			allDown = allDown && known && !up
		}
		plan.Entries[i].Down = allDown
	}

	plan.Advertised = plan.Advertised || (plan.OmittedEntries > 0 && s.anyUp)
	switch {
	case plan.Advertised || len(plan.Entries) == 0:
	case unknown:
		plan.Reason = "no BGP session for it is known to be up; not all agents have reported theirs"
	default:
		plan.Reason = "all BGP sessions for it are down"
	}
	return &plan
}

// formatAdvertisers lists the nodes that advertise an address.
func formatAdvertisers(r *report.BGPRouting) string {
	var nodes []string
	for _, e := range r.Entries {
		if !e.Down {
			nodes = append(nodes, e.Node)
		}
	}
	switch {
	case r.OmittedEntries == 0:
		return "BGP: " + joinTruncated(nodes)
	case len(nodes) == 0:
		return fmt.Sprintf("BGP: up to %d nodes", r.OmittedEntries)
	}
	return fmt.Sprintf("BGP: %s and up to %d more", nodes[0], len(nodes)-1+r.OmittedEntries)
}

// Sessions asks the agents of the first nodes, all at once. The sessions of other nodes stay unknown.
func (n *nodeReader) Sessions(nodes []string) (sessions []explain.Session) {
	if !n.runsLoadBalancer {
		return nil
	}

	n.mu.Lock()
	defer n.mu.Unlock()

	nodes = nodes[:min(len(nodes), maxParallelRequests)]
	reports := make([]*report.Pod, len(nodes))
	errs := make([]error, len(nodes))
	forEachParallel(len(nodes), func(i int) {
		reports[i], errs[i] = n.reports[nodes[i]], n.errsByNode[nodes[i]]
		if reports[i] == nil && errs[i] == nil {
			errs[i] = n.nodes[nodes[i]].tryAgents(func(p Pod) (err error) {
				reports[i], err = n.servingReport(p)
				return err
			})
		}
	})

	for i, name := range nodes {
		n.reports[name], n.errsByNode[name] = reports[i], errs[i]
		if reports[i] != nil {
			sessions = append(sessions, report.ToExplainSessions(reports[i].Sessions)...)
		}
	}
	return sessions
}

func (n *nodeReader) servingReport(p Pod) (*report.Pod, error) {
	r, err := n.fetchReport(n.ctx, p)
	if err != nil || !r.Serving {
		return nil, cmp.Or(err, errNotServing)
	}
	return r, nil
}
