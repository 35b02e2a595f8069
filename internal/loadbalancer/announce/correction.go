package announce

import "minato/internal/model"

// An agent in doubt cannot know which announcers the other agents have elected. Package lan then asks the LAN, and its
// findings come back as model.Corrections. They enter the plan, so that the relay and the views know who announces.

// ElectedNode returns the winner of the election. It differs from a.Node only after a correction.
func (a *Announcement) ElectedNode() string {
	if a.election == nil {
		return ""
	}
	return a.election.winner.node
}

// CanStandIn reports whether a node could announce the address, if nobody else did.
func (a *Announcement) CanStandIn(name string) bool {
	node := a.cluster.NodeByName(name)
	if a.election == nil || node == nil {
		return false
	}

	_, reason, eligible := a.election.explainNode(a.cluster, node)
	return eligible && reason != NoCarrier && reason != NoInterface
}

// applyCorrection replaces the elected node, if the LAN contradicts the election.
func (a *Announcement) applyCorrection() {
	self := a.cluster.Liveness.Self
	switch correction := a.cluster.Liveness.Corrections[a.Addr]; {
	case correction == model.StandIn && a.CanStandIn(self):
		a.Node = self
	case correction == model.Yield && a.Node == self:
		a.Node = a.RunnerUpNode() // the node that the others elect without this one
	default:
		return
	}
	a.Interfaces = a.InterfacesOf(a.Node)
}

// InterfacesOf returns the interfaces on which a node may announce the address. Nil allows all.
func (a *Announcement) InterfacesOf(name string) []string {
	node := a.cluster.NodeByName(name)
	if a.election == nil || node == nil {
		return nil
	}
	return permissionForNode(node, a.election.advertisements).interfaces
}
