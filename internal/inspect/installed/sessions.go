package installed

import (
	"cmp"
	"fmt"
	"slices"

	"minato/internal/apply/status"
	"minato/internal/inspect/explain"
	"minato/internal/inspect/report"
)

// joinSessions lists each BGP session once. During an update, a node has two agents, of which one has the session.
func joinSessions(pods []PodStatus) (all []status.BGPSession) {
	for _, p := range pods {
		if p.Report != nil {
			all = append(all, p.Report.Sessions...)
		}
	}
	down := func(s status.BGPSession) int { return map[bool]int{false: 1}[s.Up] }
	slices.SortStableFunc(all, func(a, b status.BGPSession) int {
		return cmp.Or(cmp.Compare(a.Node, b.Node), cmp.Compare(a.Peer, b.Peer), down(a)-down(b))
	})
	return slices.CompactFunc(all, func(a, b status.BGPSession) bool { return a.Node == b.Node && a.Peer == b.Peer })
}

// sessionStates says whether the session of a node with a peer is up, if its agent has reported it.
type sessionStates struct {
	up    map[[2]string]bool
	anyUp bool
}

func statesOf(all []status.BGPSession) sessionStates {
	states := sessionStates{up: map[[2]string]bool{}}
	for _, s := range all {
		states.up[[2]string{s.Node, s.Peer}], states.anyUp = s.Up, states.anyUp || s.Up
	}
	return states
}

// judge corrects the leader's plan for an address by the sessions.
func (states sessionStates) judge(plan report.BGPRouting) *report.BGPRouting {
	plan.Entries = slices.Clone(plan.Entries)
	unknown := false
	for i, e := range plan.Entries {
		allDown := true
		for _, peer := range e.Peers {
			up, known := states.up[[2]string{e.Node, peer}]
			plan.Advertised = plan.Advertised || up
			unknown = unknown || !known
			allDown = allDown && known && !up
		}
		plan.Entries[i].Down = allDown
	}

	plan.Advertised = plan.Advertised || (plan.OmittedEntries > 0 && states.anyUp)
	switch {
	case plan.Advertised || len(plan.Entries) == 0:
	case unknown:
		plan.Reason = "no BGP session for it is known to be up; not all agents have reported theirs"
	default:
		plan.Reason = "all BGP sessions for it are down"
	}
	return &plan
}

// advertisers lists the nodes that advertise an address.
func advertisers(r *report.BGPRouting) string {
	var nodes []string
	for _, e := range r.Entries {
		if !e.Down {
			nodes = append(nodes, e.Node)
		}
	}
	switch {
	case r.OmittedEntries == 0:
		return "BGP: " + few(nodes)
	case len(nodes) == 0:
		return fmt.Sprintf("BGP: up to %d nodes", r.OmittedEntries)
	}
	return fmt.Sprintf("BGP: %s and up to %d more", nodes[0], len(nodes)-1+r.OmittedEntries)
}

// Sessions asks the agents of the first nodes, all at once. The sessions of other nodes stay unknown.
func (n *nodeReader) Sessions(nodes []string) (all []explain.Session) {
	if !n.announces {
		return nil
	}

	n.mu.Lock()
	defer n.mu.Unlock()

	nodes = nodes[:min(len(nodes), parallel)]
	reports := make([]*report.Pod, len(nodes))
	errs := make([]error, len(nodes))
	each(len(nodes), func(i int) {
		reports[i], errs[i] = n.reports[nodes[i]], n.failed[nodes[i]]
		if reports[i] == nil && errs[i] == nil {
			errs[i] = n.nodes[nodes[i]].first(func(p Pod) (err error) {
				reports[i], err = n.servingReport(p)
				return err
			})
		}
	})

	for i, name := range nodes {
		n.reports[name], n.failed[name] = reports[i], errs[i]
		if reports[i] != nil {
			all = append(all, report.ToExplainSessions(reports[i].Sessions)...)
		}
	}
	return all
}

func (n *nodeReader) servingReport(p Pod) (*report.Pod, error) {
	r, err := n.report(n.ctx, p)
	if err != nil || !r.Serving {
		return nil, cmp.Or(err, errNotServing)
	}
	return r, nil
}
