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
	changes := model.Diff(p.of.Snapshot, s)
	r := newRound(p.of, s, changes)
	next := &Plan{of: r.cluster, all: p.all, nodesChanged: r.anew || len(r.changed) > 0}
	users := users{}
	moving := s.LoadBalancing != nil && len(s.LoadBalancing.TakenOver) > 0 // see staysElsewhere
	if r.anew || changes.LoadBalancing || (moving && len(r.changed) > 0) {
		next.all = model.NewOrderedMap[netip.Addr, *Announcement](netip.Addr.Compare)
		for svc := range s.Services() {
			users.add(svc, svc)
		}
	} else {
		p.touched(users, changes.Services)
		next.all = r.followNodes(p.all, users, changes.Peers)
	}

	for a, names := range users {
		if len(names) > 0 {
			next.all = next.all.Set(a, r.plan(a, names.services(s), p.Lookup(a)))
		} else {
			next.all = next.all.Delete(a)
		}
	}
	return next
}

// round is the step from one Plan to the next.
type round struct {
	cluster
	changed []candidate // nodes that may be judged differently now
	anew    bool        // this may be so for every node
	all     []candidate // see candidates
}

func newRound(before cluster, s *model.Snapshot, changes model.Changes) *round {
	r := &round{cluster: before.next(s, changes)}
	r.anew = before.Snapshot == nil || before.AgentsKnown() != s.AgentsKnown() ||
		(before.included == 0) != (r.included == 0) || before.electionV2 != r.electionV2
	if r.anew {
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
			r.changed = append(r.changed, r.judge(n))
		} else {
			r.changed = append(r.changed, candidate{Node: &model.Node{Name: name}, unfit: NodeNotReady})
		}
	}
	return r
}

// candidates judges all nodes, once in a round.
func (r *round) candidates() []candidate {
	if r.all == nil {
		for n := range r.Nodes() {
			r.all = append(r.all, r.judge(n))
		}
	}
	return r.all
}

// followNodes brings the changed nodes into all announcements that are not planned anew. With renew, each of them is a
// new one afterwards, so that the appliers look at it.
func (r *round) followNodes(all model.OrderedMap[netip.Addr, *Announcement], planned users,
	renew bool) model.OrderedMap[netip.Addr, *Announcement] {
	if len(r.changed) == 0 {
		return all
	}

	for addr, a := range all.All() {
		if a.reach == nil || planned[addr] != nil {
			continue
		}

		c := a.choice
		if c != nil {
			c = r.follow(c)
		}

		// With a last resort, the routes of one node depend on the labels of the other hosts.
		rerouted := a.reach.lastResort && slices.ContainsFunc(r.changed, a.reach.isHost)
		if c != a.choice || (c != nil && renew) || rerouted {
			next := *a
			if c != nil {
				next.take(c)
			}
			if rerouted {
				next.reach = new(*a.reach) // for DiffRoutes
			}
			all = all.Set(addr, &next)
		}
	}
	return all
}

// users are the Services of each address that is planned anew.
type users map[netip.Addr]names

type names map[model.ServiceName]bool

// add adds every address of where. Its user is svc, if svc has the address too.
func (u users) add(where, svc *model.Service) {
	for _, a := range addrsOf(where) {
		if u[a] == nil {
			u[a] = names{}
		}
		if slices.Contains(addrsOf(svc), a) {
			u[a][svc.Name] = true
		}
	}
}

// touched adds every address that a changed Service had or has, with its present users.
func (p *Plan) touched(u users, changed []model.ServiceChange) {
	for _, c := range changed {
		u.add(c.Old, c.New)
		u.add(c.New, c.New)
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

func (n names) services(s *model.Snapshot) (all []*model.Service) {
	for _, name := range slices.SortedFunc(maps.Keys(n), model.ServiceName.Compare) {
		all = append(all, s.Service(name))
	}
	return all
}
