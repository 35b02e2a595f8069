// Package fleet manages the virtual nodes of an instance. It stops, kills, pauses and starts nodes, connects each one
// to the API server while its link is up, and waits for nodes to catch up with changes.
//
//	fleet.go      the nodes, and the heartbeats between them
//	condition.go  implements the `minato node` commands
//	uplink.go     a node's connections to the API server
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
	"time"

	"minato/internal/apply"
	"minato/internal/apply/status"
	"minato/internal/cluster/kubelet"
	"minato/internal/liveness/heartbeat"
	"minato/internal/model"
	"minato/internal/node"
	"minato/internal/source"
	"minato/internal/sys/controlsocket"
	"minato/internal/sys/netns"
)

// Config configures a Fleet.
type Config struct {
	Source *source.Builder
	Board  *status.Board
	// Conditions holds the node conditions left by the previous process. SaveConditions stores them for the next one.
	Conditions     map[string]string
	SaveConditions func(map[string]string) error
	SetLinkUp      func(ctx context.Context, node string, linked bool) error // takes a node's link up or down
	DialAPI        func(ctx context.Context, from netns.NS) (net.Conn, error)

	// HostHeartbeatAddr is the host's address on the node network. The host runs the API server and sends heartbeats, so a
	// node that misses them knows that it is partitioned. The address is unset if the host itself is the only node.
	HostHeartbeatAddr netip.Addr
	HeartbeatKey      []byte // signs the heartbeats
}

// Fleet is the set of an instance's nodes. It is safe for concurrent use.
type Fleet struct {
	cfg               Config
	source            apply.Source  // cfg.Source, except in tests
	Nodes             []*Node       // never changes
	nodeChangeMu      sync.Mutex    // held while a node changes its condition
	bgpResetSemaphore chan struct{} // full while a node resets its BGP sessions
}

// Node is a virtual node. After New, the caller must set DNS, Services and Kubelet.
type Node struct {
	model.Node                      // as configured
	View       *source.NodeView     // the node's view of the API objects
	Heartbeat  *heartbeat.Heartbeat // nil if the host is the only node
	DNS        *node.DNS
	Services   *node.Node
	Kubelet    *kubelet.Kubelet
	uplink     *uplink

	mu                  sync.Mutex // guards the fields below
	condition           condition
	conditionSetAt      time.Time
	hasReportedDoubt    bool // ReportDoubt has warned, and the doubt has not ended
	isHostUnreachable   bool // no heartbeats come from the host
	isResumingFromPause bool // the agent was paused, and has received no heartbeats since
}

// New creates a Fleet without starting it.
func New(cfg Config, nodes []model.Node) *Fleet {
	f := &Fleet{cfg: cfg, source: cfg.Source, bgpResetSemaphore: make(chan struct{}, 1)}
	for _, n := range nodes {
		ns := netns.FromPath(n.Netns)
		node := &Node{
			Node:      n,
			View:      source.NewNodeView(cfg.Source),
			condition: condition(cfg.Conditions[n.Name]),
			uplink:    newUplink(func(ctx context.Context) (net.Conn, error) { return cfg.DialAPI(ctx, ns) }),
		}
		if cfg.HostHeartbeatAddr.IsValid() {
			node.Heartbeat = heartbeat.New(heartbeat.Config{
				Self:       heartbeat.Member{Name: n.Name, Addr: n.Addrs[0]},
				Key:        cfg.HeartbeatKey,
				Netns:      ns,
				TieBreaker: f.hostHeartbeatMember(),
				Members:    func() []heartbeat.Member { return f.heartbeatMembers(node.View.Current()) },
				OnChange:   node.setMembership,
			})
			node.Heartbeat.SetPaused(node.condition == conditionPaused)
		}

		node.updateConnectivity()
		f.Nodes = append(f.Nodes, node)
	}
	return f
}

// AcquireBGPResetLock takes a lock, so that nodes reset their BGP sessions one at a time. The returned function
// releases it. See bgp.Config.
func (f *Fleet) AcquireBGPResetLock(ctx context.Context) (done func()) {
	select {
	case f.bgpResetSemaphore <- struct{}{}:
		return func() { <-f.bgpResetSemaphore }
	case <-ctx.Done():
		return func() {}
	}
}

// Start starts each node's snapshot updates and heartbeats. Call it before starting Node.Services.
func (f *Fleet) Start(run node.StartFunc) {
	var heartbeats []*heartbeat.Heartbeat
	for _, n := range f.Nodes {
		n.Services.SetMuted(n.currentCondition() == conditionPaused)
		run("view of "+n.Name, n.View.Run)
		if n.Heartbeat != nil {
			heartbeats = append(heartbeats, n.Heartbeat)
		}
	}

	// The host sends heartbeats too, so that each node can tell whether it still reaches the API server.
	if f.cfg.HostHeartbeatAddr.IsValid() {
		heartbeats = append(heartbeats, heartbeat.New(heartbeat.Config{
			Self:    f.hostHeartbeatMember(),
			Key:     f.cfg.HeartbeatKey,
			Members: func() []heartbeat.Member { return f.heartbeatMembers(f.source.Current()) },
		}))
		run("heartbeats", func(ctx context.Context) error { return heartbeat.RunInLockstep(ctx, heartbeats...) })
	}
}

// hostHeartbeatMember returns the host's heartbeat identity. Its name is reserved, so it cannot collide with a node's.
func (f *Fleet) hostHeartbeatMember() heartbeat.Member {
	return heartbeat.Member{Name: "lan", Addr: f.cfg.HostHeartbeatAddr}
}

func (f *Fleet) heartbeatMembers(s *model.Snapshot) []heartbeat.Member {
	members := make([]heartbeat.Member, 0, len(f.Nodes))
	for _, n := range f.Nodes {
		apiNode := s.NodeByName(n.Name)
		members = append(members, heartbeat.Member{
			Name:      n.Name,
			Addr:      n.Addrs[0],
			KnownDown: apiNode != nil && !apiNode.Ready,
		})
	}
	return members
}

// setMembership is called when heartbeats show that other nodes or the host have become reachable or unreachable.
func (n *Node) setMembership(m heartbeat.Membership) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.View.SetLiveness(m.Liveness)
	n.hasReportedDoubt = n.hasReportedDoubt && m.InDoubt()
	n.isHostUnreachable = !m.TieBreakerReachable
	n.isResumingFromPause = false
	n.updateConnectivity()
}

// updateConnectivity stops or resumes the node's snapshot updates and API connections, depending on whether the node is
// paused or partitioned. n.mu must be held.
func (n *Node) updateConnectivity() {
	partitioned := n.isHostUnreachable || !n.condition.isLinkUp()
	n.View.SetFrozen(partitioned || n.isResumingFromPause || n.condition == conditionPaused)
	n.uplink.setPartitioned(partitioned)
}

// DialAPI connects to the API server over the node's link. It blocks while the node is partitioned.
func (n *Node) DialAPI(ctx context.Context) (net.Conn, error) { return n.uplink.dial(ctx) }

// IsPartitioned reports whether the node's link is down or the node gets no heartbeats from the host.
func (n *Node) IsPartitioned() bool { return n.uplink.isPartitioned() }

// LookupNode returns the named node. If name is empty, it returns the same node as ReachableNode.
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

// ReachableNode returns a node that receives updates. If all nodes are paused or partitioned, it returns the first one.
func (f *Fleet) ReachableNode() *Node {
	n, _ := f.LookupNode("")
	return n
}

// IsFrozen reports whether a node receives no updates, for example because it is paused or partitioned.
func (f *Fleet) IsFrozen(node string) bool {
	n, err := f.LookupNode(node)
	return err == nil && n.View.IsFrozen()
}
