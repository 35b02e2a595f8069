package announce

import (
	"maps"
	"net/netip"
	"slices"

	"minato/internal/model"
)

// Next returns the Plan for a newer snapshot, in time proportional to the changes. A node change costs one hash per
// address, regardless of the number of nodes.
func (p *Plan) Next(s *model.Snapshot) *Plan {
	s = s.ForNode(nil) // the plan is the same for all nodes
	changes := model.Diff(p.cluster.Snapshot, s)
	round := newPlanRound(p.cluster, s, changes)
	next := &Plan{
		cluster:       round.cluster,
		announcements: p.announcements,
		nodesChanged:  round.replanAll || len(round.changedNodes) > 0,
	}

	// During a migration, any node change can affect any address; see otherLoadBalancerCanAnnounce.
	migrating := s.LoadBalancing != nil && len(s.LoadBalancing.TakenOverNodes) > 0
	toPlan := servicesByAddr{}
	// Replan all addresses if a change can affect them all. Otherwise replan only the addresses of changed Services, and
	// update the other addresses for the changed nodes.
	if round.replanAll || changes.LoadBalancingChanged || (migrating && len(round.changedNodes) > 0) {
		next.announcements = model.NewOrderedMap[netip.Addr, *Announcement](netip.Addr.Compare)
		for svc := range s.Services() {
			toPlan.markForReplanning(svc, svc)
		}
	} else {
		p.collectChangedAddrs(toPlan, changes.Services)
		next.announcements = round.applyNodeChanges(p.announcements, toPlan, changes.PeersChanged)
	}

	for addr, names := range toPlan {
		if len(names) == 0 { // no Service uses the address any more
			next.announcements = next.announcements.Delete(addr)
			continue
		}
		announcement := round.planAddress(addr, names.sortedServices(s), p.Lookup(addr))
		next.announcements = next.announcements.Set(addr, announcement)
	}
	return next
}

// planRound holds the working state for computing one Plan from the previous one.
type planRound struct {
	cluster
	changedNodes []candidate // the nodes whose state may have changed
	replanAll    bool        // every node may be affected; changedNodes is then empty
	candidates   []candidate // the cached result of allCandidates
}

// newPlanRound starts a round, and determines which nodes have changed since the previous Plan.
func newPlanRound(previous cluster, snapshot *model.Snapshot, changes model.Changes) *planRound {
	r := &planRound{cluster: previous.withChanges(snapshot, changes)}
	// Some changes alter the rules for all nodes. For example, the exclude-from-external-load-balancers label is ignored
	// as soon as every node has it.
	r.replanAll = previous.Snapshot == nil ||
		previous.AgentsKnown() != snapshot.AgentsKnown() ||
		(previous.numNonExcludedNodes == 0) != (r.numNonExcludedNodes == 0) ||
		previous.Liveness.Unlisted != snapshot.Liveness.Unlisted ||
		previous.useElectionV2 != r.useElectionV2 ||
		previous.comparesInterfaces != r.comparesInterfaces
	if r.replanAll {
		return r
	}

	names := slices.Clone(changes.Agents)
	for _, change := range changes.NodeChanges {
		names = append(names, change.Name)
	}
	if changes.PeersChanged {
		names = append(names, snapshot.Liveness.ChangedPeers(previous.Liveness)...)

		// The agent's own node is affected by its corrections, and by whether it hears anybody else.
		names = append(names, snapshot.Liveness.Self)
		for _, peers := range [][]model.Peer{previous.Liveness.Peers, snapshot.Liveness.Peers} {
			if len(peers) == 1 {
				names = append(names, peers[0].NodeName)
			}
		}
	}
	slices.Sort(names)

	for _, name := range slices.Compact(names) {
		if node := snapshot.NodeByName(name); node != nil {
			r.changedNodes = append(r.changedNodes, r.evaluateNode(node))
		} else {
			// Treat a deleted node as not Ready, so that it drops out of every election.
			deleted := candidate{Node: &model.Node{Name: name}, unfitReason: NodeNotReady}
			r.changedNodes = append(r.changedNodes, deleted)
		}
	}
	return r
}

// allCandidates evaluates every node in the cluster. The result is cached for the rest of the round.
func (r *planRound) allCandidates() []candidate {
	if r.candidates == nil {
		for node := range r.Nodes() {
			r.candidates = append(r.candidates, r.evaluateNode(node))
		}
	}
	return r.candidates
}

// applyNodeChanges updates the announcements for the nodes that have changed. It skips the addresses in toPlan, which
// are replanned anyway. peersChanged means that a heartbeat state has changed; Plan.Diff must then report every address
// that is announced on the LAN, so each of these announcements is replaced by a copy.
func (r *planRound) applyNodeChanges(announcements model.OrderedMap[netip.Addr, *Announcement], toPlan servicesByAddr,
	peersChanged bool) model.OrderedMap[netip.Addr, *Announcement] {
	if len(r.changedNodes) == 0 {
		return announcements
	}

	for addr, a := range announcements.All() {
		if a.eligibility == nil || toPlan[addr] != nil {
			continue
		}

		e := a.election
		if e != nil {
			e = r.updateElection(e)
		}
		lanChanged := e != a.election || (e != nil && peersChanged)

		// Nodes with the exclude-from-external-load-balancers label advertise the address only while no other node has a
		// ready endpoint. So when a node with an endpoint changes, their BGP routes may change too.
		routesChanged := a.eligibility.mayUseExcludedNodes &&
			slices.ContainsFunc(r.changedNodes, a.eligibility.hasLocalEndpoint)
		if !lanChanged && !routesChanged {
			continue
		}

		next := *a
		if e != nil {
			next.setElection(e)
		}
		if routesChanged {
			next.eligibility = new(*a.eligibility) // DiffRoutes detects changes by comparing this pointer
		}
		announcements = announcements.Set(addr, &next)
	}
	return announcements
}

// servicesByAddr maps each address that must be replanned to the Services that use it. An empty set means that the
// address is no longer used.
type servicesByAddr map[netip.Addr]serviceSet

type serviceSet map[model.ServiceName]bool

// markForReplanning adds the load balancer addresses of one version of a Service to m. current is the Service's latest
// version; the Service is recorded as a user of an address only if current still has it. Either may be nil.
func (m servicesByAddr) markForReplanning(version, current *model.Service) {
	for _, addr := range loadBalancerAddrs(version) {
		if m[addr] == nil {
			m[addr] = serviceSet{}
		}
		if slices.Contains(loadBalancerAddrs(current), addr) {
			m[addr][current.Name] = true
		}
	}
}

// collectChangedAddrs adds the old and new addresses of every changed Service to toPlan, each with all the Services
// that use it now.
func (p *Plan) collectChangedAddrs(toPlan servicesByAddr, changes []model.ServiceChange) {
	isChanged := map[model.ServiceName]bool{}
	for _, change := range changes {
		toPlan.markForReplanning(change.Old, change.New)
		toPlan.markForReplanning(change.New, change.New)
		isChanged[change.Name] = true
	}

	// Unchanged Services that share one of these addresses still use it.
	for addr := range toPlan {
		previous := p.Lookup(addr)
		if previous == nil {
			continue
		}
		for _, name := range previous.Services {
			if !isChanged[name] {
				toPlan[addr][name] = true
			}
		}
	}
}

// sortedServices looks up the Services in the snapshot and returns them sorted by name.
func (s serviceSet) sortedServices(snapshot *model.Snapshot) []*model.Service {
	var services []*model.Service
	for _, name := range slices.SortedFunc(maps.Keys(s), model.ServiceName.Compare) {
		services = append(services, snapshot.Service(name))
	}
	return services
}
