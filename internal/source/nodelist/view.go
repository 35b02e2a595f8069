package nodelist

import (
	"maps"
	"reflect"
	"slices"

	"minato/internal/model"
)

// View combines the shards with the two Nodes that an agent watches itself: its own, and the controller's. It is not
// safe for concurrent use.
type View struct {
	LocalNode      string
	ControllerNode string // empty if the controller does not know its node

	shards  [NumShards]map[string]*model.Node // nil until the shard has been read
	watched map[string]*model.Node            // a nil value is a Node that does not exist
}

// SetShard replaces the nodes of a shard.
func (v *View) SetShard(shard int, nodes []*model.Node) {
	byName := make(map[string]*model.Node, len(nodes))
	for _, n := range nodes {
		// Keep the pointer of an unchanged node. The Builder keeps it too, so the node is in memory only once.
		if old := v.shards[shard][n.Name]; reflect.DeepEqual(old, n) {
			n = old
		}
		byName[n.Name] = n
	}
	v.shards[shard] = byName
}

// SetWatchedNode stores a Node from the agent's own watch, or nil if it does not exist. It reports whether the Node
// has changed.
func (v *View) SetWatchedNode(name string, node *model.Node) (changed bool) {
	if old, known := v.watched[name]; known && reflect.DeepEqual(old, node) {
		return false
	}
	if v.watched == nil {
		v.watched = map[string]*model.Node{}
	}
	v.watched[name] = node
	return true
}

// SetControllerNode changes ControllerNode. The View is incomplete until that Node has been stored.
func (v *View) SetControllerNode(name string) {
	if v.ControllerNode != v.LocalNode {
		delete(v.watched, v.ControllerNode)
	}
	v.ControllerNode = name
}

// Nodes returns all nodes, in no particular order. complete is false until every part has been read.
func (v *View) Nodes() (nodes []*model.Node, complete bool) {
	local, hasLocal := v.watched[v.LocalNode]
	controller, hasController := v.watched[v.ControllerNode]
	if !hasLocal || (!hasController && v.ControllerNode != "") {
		return nil, false
	}

	byName := map[string]*model.Node{}
	for _, shard := range v.shards {
		if shard == nil {
			return nil, false
		}
		maps.Copy(byName, shard)
	}

	if local != nil {
		byName[v.LocalNode] = mergeLocalNode(local, byName[v.LocalNode])
	}

	// The controller cannot report the death of its own node. All agents watch that Node, so they still agree on it.
	delete(byName, v.ControllerNode)
	if controller != nil {
		byName[v.ControllerNode] = controller
	}
	return slices.Collect(maps.Values(byName)), true
}

// mergeLocalNode returns the agent's own node. Its addresses and zone come from the watch, so that the agent can serve
// the node without the controller. Its conditions and labels come from the list, because the other agents elect
// announcers by that version. A node that is not listed yet is not Ready, so that it announces nothing.
func mergeLocalNode(watched, listed *model.Node) *model.Node {
	merged := model.Node{Name: watched.Name}
	if listed != nil {
		merged = *listed
	}

	merged.Addrs = watched.Addrs
	merged.ExternalAddrs = watched.ExternalAddrs
	merged.PodCIDRs = watched.PodCIDRs
	merged.Zone = watched.Zone
	return &merged
}
