// Package fleet holds the virtual nodes of an instance. It stops, kills, pauses and starts them, connects each to the
// API as its link allows, and waits until the nodes have caught up with a change.
//
//	fleet.go      the nodes, and the heartbeats between them
//	condition.go  what `minato node` does to a node
//	uplink.go     the connections of a node to the API
//	wait.go       waits until a change has reached every node
//	ready.go      waits for the nodes when the instance starts
package fleet

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"strings"
	"sync"

	"minato/internal/apply"
	"minato/internal/apply/status"
	"minato/internal/cluster/kubelet"
	"minato/internal/loadbalancer/announce/heartbeat"
	"minato/internal/model"
	"minato/internal/node"
	"minato/internal/source"
	"minato/internal/sys/controlsocket"
	"minato/internal/sys/netns"
)

// Config is what a Fleet works with.
type Config struct {
	Source *source.Builder
	Board  *status.Board
	// Conditions are those of the nodes when the last process ended. Save keeps them for the next one.
	Conditions     map[string]string
	SaveConditions func(map[string]string) error
	SetLinkUp      func(ctx context.Context, node string, linked bool) error // takes a node's link up or down
	DialAPI        func(ctx context.Context, from netns.NS) (net.Conn, error)

	// WitnessAddr is this machine's address on the nodes' network. A node that does not hear it cannot reach the API. If
	// it is invalid, the only node is this machine itself.
	WitnessAddr  netip.Addr
	HeartbeatKey []byte // of the heartbeats
}

// Fleet is all nodes of an instance. Its methods may be called from any goroutine.
type Fleet struct {
	cfg          Config
	source       apply.Source  // cfg.Source, or that of a test
	Nodes        []*Node       // never changes
	changeMu     sync.Mutex    // held while a node changes its condition
	bgpResetSlot chan struct{} // full while a node resets its BGP sessions
}

// Node is a virtual node. DNS, Services and Kubelet are set by the creator of the Fleet, before they are needed.
type Node struct {
	model.Node                      // as configured
	View       *source.NodeView     // what the node knows of the API
	Heartbeat  *heartbeat.Heartbeat // nil if there is no other machine
	DNS        *node.DNS
	Services   *node.Node
	Kubelet    *kubelet.Kubelet
	uplink     *uplink

	mu       sync.Mutex // guards the fields below
	cond     condition
	hostLost bool // no heartbeats come from the host
	resuming bool // no heartbeats have been judged since the agent was paused
}

// New makes a Fleet, and starts nothing of it.
func New(cfg Config, nodes []model.Node) *Fleet {
	f := &Fleet{cfg: cfg, source: cfg.Source, bgpResetSlot: make(chan struct{}, 1)}
	for _, n := range nodes {
		ns := netns.FromPath(n.Netns)
		node := &Node{
			Node:   n,
			View:   source.NewNodeView(cfg.Source, n.Name),
			cond:   condition(cfg.Conditions[n.Name]),
			uplink: newUplink(func(ctx context.Context) (net.Conn, error) { return cfg.DialAPI(ctx, ns) }),
		}
		if cfg.WitnessAddr.IsValid() {
			node.Heartbeat = heartbeat.New(heartbeat.Config{
				Self:     heartbeat.Member{Name: n.Name, Addr: n.Addrs[0]},
				Key:      cfg.HeartbeatKey,
				Netns:    ns,
				Witness:  f.witnessMember(),
				Members:  func() []heartbeat.Member { return f.heartbeatMembers(node.View.Current()) },
				OnChange: node.setMembership,
			})
			node.Heartbeat.SetPaused(node.cond == conditionPaused)
		}

		node.updateConnectivity()
		f.Nodes = append(f.Nodes, node)
	}
	return f
}

// AcquireBGPReset lets the nodes reset their BGP sessions one after the other; see bgp.Config.
func (f *Fleet) AcquireBGPReset(ctx context.Context) (done func()) {
	select {
	case f.bgpResetSlot <- struct{}{}:
		return func() { <-f.bgpResetSlot }
	case <-ctx.Done():
		return func() {}
	}
}

// Start starts the views and the heartbeats of all nodes. Call it before the nodes' Services start.
func (f *Fleet) Start(run node.StartFunc) {
	var heartbeats []*heartbeat.Heartbeat
	for _, n := range f.Nodes {
		n.Services.SetMuted(n.currentCondition() == conditionPaused)
		run("view of "+n.Name, n.View.Run)
		if n.Heartbeat != nil {
			heartbeats = append(heartbeats, n.Heartbeat)
		}
	}

	if f.cfg.WitnessAddr.IsValid() {
		heartbeats = append(heartbeats, heartbeat.New(heartbeat.Config{
			Self:    f.witnessMember(),
			Key:     f.cfg.HeartbeatKey,
			Members: func() []heartbeat.Member { return f.heartbeatMembers(f.source.Current()) },
		}))
		run("heartbeats", func(ctx context.Context) error { return heartbeat.RunInLockstep(ctx, heartbeats...) })
	}
}

// witnessMember is the host. No node may have the name.
func (f *Fleet) witnessMember() heartbeat.Member {
	return heartbeat.Member{Name: "lan", Addr: f.cfg.WitnessAddr}
}

func (f *Fleet) heartbeatMembers(s *model.Snapshot) []heartbeat.Member {
	members := make([]heartbeat.Member, 0, len(f.Nodes))
	for _, n := range f.Nodes {
		apiNode := s.NodeByName(n.Name)
		members = append(members, heartbeat.Member{Name: n.Name, Addr: n.Addrs[0], KnownDown: apiNode != nil && !apiNode.Ready})
	}
	return members
}

// setMembership applies what the heartbeats say.
func (n *Node) setMembership(m heartbeat.Membership) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.View.SetPeers(m.Peers)
	n.hostLost = !m.WitnessReachable
	n.resuming = false
	n.updateConnectivity()
}

// updateConnectivity opens or closes the node's connections to the API. The mutex is held.
func (n *Node) updateConnectivity() {
	partitioned := n.hostLost || !n.cond.isLinkUp()
	n.View.SetFrozen(partitioned || n.resuming || n.cond == conditionPaused)
	n.uplink.setPartitioned(partitioned)
}

// DialAPI connects to the API over the node's link. While the node is cut off, it waits.
func (n *Node) DialAPI(ctx context.Context) (net.Conn, error) { return n.uplink.dial(ctx) }

// IsPartitioned reports whether the node is known to have lost its link or the host.
func (n *Node) IsPartitioned() bool { return n.uplink.isPartitioned() }

// LookupNode finds a node. If the name is empty, it returns a node that knows the newest snapshot, if there is one.
func (f *Fleet) LookupNode(name string) (*Node, error) {
	var names []string
	for _, n := range f.Nodes {
		if n.Name == name || (name == "" && !n.View.IsFrozen()) {
			return n, nil
		}
		names = append(names, n.Name)
	}
	if name == "" {
		return f.Nodes[0], nil
	}
	return nil, fmt.Errorf("there is no node %s; the nodes are %s: %w", name, strings.Join(names, ", "),
		controlsocket.ErrNotFound)
}

// ReachableNode returns a node that knows the newest snapshot. If there is none, it returns the first node.
func (f *Fleet) ReachableNode() *Node {
	n, _ := f.LookupNode("")
	return n
}

// IsFrozen reports whether a node learns nothing new.
func (f *Fleet) IsFrozen(node string) bool {
	n, err := f.LookupNode(node)
	return err == nil && n.View.IsFrozen()
}
