package installed

import (
	"cmp"
	"fmt"
	"slices"

	"minato/internal/apply/status"
	"minato/internal/inspect/explain"
	"minato/internal/inspect/report"
)

// mergeSessions returns the BGP sessions of all pods without duplicates. During a rolling update, two agents may report
// the same session; if either says that it is up, that report is kept.
func mergeSessions(pods []PodStatus) (sessions []status.BGPSession) {
	for _, p := range pods {
		if p.Report != nil {
			sessions = append(sessions, p.Report.Sessions...)
		}
	}

	down := func(s status.BGPSession) int {
		if s.Up {
			return 0
		}
		return 1
	}
	// CompactFunc keeps the first session of each node and peer, so sort sessions that are up before those that are down.
	slices.SortStableFunc(sessions, func(a, b status.BGPSession) int {
		return cmp.Or(cmp.Compare(a.Node, b.Node), cmp.Compare(a.Peer, b.Peer), down(a)-down(b))
	})
	return slices.CompactFunc(sessions, func(a, b status.BGPSession) bool { return a.Node == b.Node && a.Peer == b.Peer })
}

// sessionStates records which of the reported BGP sessions are up.
type sessionStates struct {
	upByNodeAndPeer map[[2]string]bool
	anyUp           bool
}

func newSessionStates(sessions []status.BGPSession) sessionStates {
	states := sessionStates{upByNodeAndPeer: map[[2]string]bool{}}
	for _, s := range sessions {
		states.upByNodeAndPeer[[2]string{s.Node, s.Peer}] = s.Up
		states.anyUp = states.anyUp || s.Up
	}
	return states
}

// applyTo returns a copy of the leader's BGP plan for an address, updated with the actual state of the sessions.
func (s sessionStates) applyTo(plan report.BGPRouting) *report.BGPRouting {
	plan.Advertisers = slices.Clone(plan.Advertisers)
	hasUnreportedSession := false
	for i, e := range plan.Advertisers {
		allDown := true
		for _, peer := range e.Peers {
			up, known := s.upByNodeAndPeer[[2]string{e.Node, peer}]
			plan.Advertised = plan.Advertised || up
			hasUnreportedSession = hasUnreportedSession || !known
			allDown = allDown && known && !up
		}
		plan.Advertisers[i].Down = allDown
	}

	// plan.Entries lists only the first few advertising nodes. The sessions of the others cannot be matched, so assume
	// that the address is advertised if any session in the cluster is up.
	plan.Advertised = plan.Advertised || (plan.OmittedAdvertisers > 0 && s.anyUp)
	switch {
	case plan.Advertised || len(plan.Advertisers) == 0:
	case hasUnreportedSession:
		plan.Reason = "no BGP session for it is known to be up; not all agents have reported theirs"
	default:
		plan.Reason = "all BGP sessions for it are down"
	}
	return &plan
}

// formatAdvertisers describes the nodes that advertise an address over BGP.
func formatAdvertisers(r *report.BGPRouting) string {
	var nodes []string
	for _, e := range r.Advertisers {
		if !e.Down {
			nodes = append(nodes, e.Node)
		}
	}

	switch {
	case r.OmittedAdvertisers == 0:
		return "BGP: " + joinTruncated(nodes)
	case len(nodes) == 0:
		return fmt.Sprintf("BGP: up to %d nodes", r.OmittedAdvertisers)
	}
	return fmt.Sprintf("BGP: %s and up to %d more", nodes[0], len(nodes)-1+r.OmittedAdvertisers)
}

// Sessions fetches the BGP sessions of the given nodes in parallel. Only the first maxParallelRequests nodes are
// queried.
func (n *nodeReader) Sessions(nodes []string) (sessions []explain.Session) {
	if !n.runsLoadBalancer {
		return nil
	}

	n.mu.Lock()
	defer n.mu.Unlock()

	nodes = nodes[:min(len(nodes), maxParallelRequests)]
	reports := make([]*report.Pod, len(nodes))
	errs := make([]error, len(nodes))
	// Fetch the reports that are not cached, and skip nodes that have failed before.
	forEachParallel(len(nodes), func(i int) {
		reports[i] = n.reports[nodes[i]]
		errs[i] = n.errsByNode[nodes[i]]
		if reports[i] == nil && errs[i] == nil {
			errs[i] = n.nodes[nodes[i]].tryAgents(func(p Pod) (err error) {
				reports[i], err = n.fetchServingReport(p)
				return err
			})
		}
	})

	for i, name := range nodes {
		n.reports[name] = reports[i]
		n.errsByNode[name] = errs[i]
		if reports[i] != nil {
			sessions = append(sessions, report.ToExplainSessions(reports[i].Sessions)...)
		}
	}
	return sessions
}

// fetchServingReport fetches an agent's report, and fails if the agent does not serve its node.
func (n *nodeReader) fetchServingReport(p Pod) (*report.Pod, error) {
	r, err := n.fetchReport(n.ctx, p)
	if err != nil || !r.Serving {
		return nil, cmp.Or(err, errNotServing)
	}
	return r, nil
}
