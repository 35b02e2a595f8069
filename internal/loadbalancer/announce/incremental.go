package announce

import (
	"maps"
	"net/netip"
	"slices"

	"minato/internal/model"
)

// Next plans the next snapshot, in time proportional to what differs. A change of a node costs one hash for each
// address, whatever the number of nodes.
func (p *Plan) Next(s *model.Snapshot) *Plan {
	s = s.ForNode(nil) // the plan is the same for all nodes
	changes := model.Diff(p.cluster.Snapshot, s)
	r := newPlanRound(p.cluster, s, changes)
	next := &Plan{cluster: r.cluster, announcements: p.announcements, nodesChanged: r.replanAll || len(r.changedNodes) > 0}
	users := servicesByAddr{}
	moving := s.LoadBalancing != nil && len(s.LoadBalancing.TakenOver) > 0 // see otherLoadBalancerCanAnnounce
	if r.replanAll || changes.LoadBalancing || (moving && len(r.changedNodes) > 0) {
		next.announcements = model.NewOrderedMap[netip.Addr, *Announcement](netip.Addr.Compare)
		for svc := range s.Services() {
			users.addAddresses(svc, svc)
		}
	} else {
		p.collectChangedAddrs(users, changes.Services)
		next.announcements = r.applyNodeChanges(p.announcements, users, changes.Peers)
	}

	for a, names := range users {
		if len(names) > 0 {
			next.announcements = next.announcements.Set(a, r.planAddress(a, names.resolveSorted(s), p.Lookup(a)))
		} else {
			next.announcements = next.announcements.Delete(a)
		}
	}
	return next
}

// planRound is the step from one Plan to the next.
type planRound struct {
	cluster
	changedNodes []candidate // nodes that may be judged differently now
	replanAll    bool        // this may be so for every node
	candidates   []candidate // see candidates
}

func newPlanRound(before cluster, s *model.Snapshot, changes model.Changes) *planRound {
	r := &planRound{cluster: before.withChanges(s, changes)}
	r.replanAll = before.Snapshot == nil || before.AgentsKnown() != s.AgentsKnown() ||
		(before.includedNodes == 0) != (r.includedNodes == 0) || before.electionV2 != r.electionV2
	if r.replanAll {
		return r
	}

	names := slices.Clone(changes.Agents)
	for _, c := range changes.NodeChanges {
		names = append(names, c.Name)
	}

	if changes.Peers {
		for _, p := range slices.Concat(before.Peers, s.Peers) {
			names = append(names, p.NodeName)
		}
	}

	slices.Sort(names)
	for _, name := range slices.Compact(names) {
		if n := s.NodeByName(name); n != nil {
			r.changedNodes = append(r.changedNodes, r.evaluateNode(n))
		} else {
			r.changedNodes = append(r.changedNodes, candidate{Node: &model.Node{Name: name}, unfitReason: NodeNotReady})
		}
	}
	return r
}

// allCandidates judges all nodes, once in a round.
func (r *planRound) allCandidates() []candidate {
	if r.candidates == nil {
		for n := range r.Nodes() {
			r.candidates = append(r.candidates, r.evaluateNode(n))
		}
	}
	return r.candidates
}

// applyNodeChanges brings the changed nodes into all announcements that are not planned anew. With renew, each of them is a
// new one afterwards, so that the appliers look at it.
func (r *planRound) applyNodeChanges(all model.OrderedMap[netip.Addr, *Announcement], planned servicesByAddr,
	renew bool) model.OrderedMap[netip.Addr, *Announcement] {
	if len(r.changedNodes) == 0 {
		return all
	}

	for addr, a := range all.All() {
		if a.eligibility == nil || planned[addr] != nil {
			continue
		}

		c := a.election
		if c != nil {
			c = r.updateElection(c)
		}

		// With a last resort, the routes of one node depend on the labels of the other hosts.
		rerouted := a.eligibility.lastResort && slices.ContainsFunc(r.changedNodes, a.eligibility.hasLocalEndpoint)
		if c != a.election || (c != nil && renew) || rerouted {
			next := *a
			if c != nil {
				next.setElection(c)
			}
			if rerouted {
				next.eligibility = new(*a.eligibility) // for DiffRoutes
			}
			all = all.Set(addr, &next)
		}
	}
	return all
}

// servicesByAddr are the Services of each address that is planned anew.
type servicesByAddr map[netip.Addr]serviceSet

type serviceSet map[model.ServiceName]bool

// addAddresses adds every address of where. Its user is svc, if svc has the address too.
func (u servicesByAddr) addAddresses(where, svc *model.Service) {
	for _, a := range loadBalancerAddrs(where) {
		if u[a] == nil {
			u[a] = serviceSet{}
		}
		if slices.Contains(loadBalancerAddrs(svc), a) {
			u[a][svc.Name] = true
		}
	}
}

// collectChangedAddrs adds every address that a changed Service had or has, with its present users.
func (p *Plan) collectChangedAddrs(u servicesByAddr, changed []model.ServiceChange) {
	for _, c := range changed {
		u.addAddresses(c.Old, c.New)
		u.addAddresses(c.New, c.New)
	}

	isNew := map[model.ServiceName]bool{}
	for _, c := range changed {
		isNew[c.Name] = true
	}

	for a := range u {
		before := p.Lookup(a)
		if before == nil {
			continue
		}
		for _, n := range before.Services {
			if !isNew[n] {
				u[a][n] = true
			}
		}
	}
}

func (n serviceSet) resolveSorted(s *model.Snapshot) (all []*model.Service) {
	for _, name := range slices.SortedFunc(maps.Keys(n), model.ServiceName.Compare) {
		all = append(all, s.Service(name))
	}
	return all
}
