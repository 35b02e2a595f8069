//go:build linux

// Package relay keeps connections alive when a load balancer address moves away from a node that can still forward.
//
// After the move, the new node receives all packets, including those of TCP connections that an earlier node has
// translated. The new node does not know these connections, and its endpoints would reset them. It therefore relays
// their packets through the earlier announcers, until one of them knows the connection:
//
//	client ──► announcer ──► last announcer ──► the one before ──► endpoint
//	   ▲                                              │
//	   └──────────────────────────────────────────────┘  replies
//
// A packet is relayed if it is not a SYN and conntrack does not know it. If no node knows the packet, it returns to the
// announcer, whose endpoint resets the connection. For a few seconds after a change it is dropped instead, because
// nodes that disagree about the order may have skipped a node. TCP then retransmits it.
//
// A node that misses heartbeats may merely have a stalled agent, so it keeps receiving packets for
// model.StallGracePeriod. The kernel enforces this deadline, because this node's agent may stall too.
//
// Until a client learns that the address has moved, it keeps sending to the old node. If the old node has no endpoint
// left, it relays UDP datagrams that belong to no existing flow to the new node. TCP clients need no such help, because
// they retransmit.
//
// A Relay is an apply.Publisher. It uses a separate nftables table, because its rules change with the addresses, while
// the dataplane's rules never change. SCTP is not relayed.
//
//	relay.go    plans the changes for each snapshot
//	history.go  remembers and orders the earlier announcers
//	table.go    updates the nftables set elements
//	rules.go    defines the static nftables rules
package relay

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"slices"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"minato/internal/loadbalancer/announce"
	"minato/internal/loadbalancer/announce/lan"
	"minato/internal/loadbalancer/announce/pass"
	"minato/internal/model"
	"minato/internal/sys/netns"
	"minato/internal/sys/nfnl"
)

// Config configures a Relay.
type Config struct {
	Node  string
	Netns netns.NS
	// Addr is the node's own address. Only packets that arrive on its interface are relayed, which excludes those from
	// pods.
	Addr       netip.Addr
	EgressPath *pass.EgressPath
	// HasPredecessor is true if this process replaces a running agent. The node has then observed every address move.
	HasPredecessor bool
	Warn           func(services []model.ServiceName, text string) // records an Event; must not block
	Log            *slog.Logger
}

// Relay programs the relay rules of one node. Its methods are safe for concurrent use.
type Relay struct {
	cfg Config
	now func() time.Time

	mu                 sync.Mutex
	tables             *tables
	plan               *announce.Plan
	movedAddrs         map[netip.Addr]*movedAddress
	suspectNodes       suspectNodes
	obstacles          *pass.Obstacles // the firewall and qdisc problems that the last plan was based on
	hasInheritedTables bool            // no snapshot has been planned yet, so the tables are the previous process's
	isRepairing        bool            // the last check has found damaged tables
}

// New creates a Relay. It continues from the state that a previous process has left in the kernel.
func New(cfg Config) (*Relay, error) {
	conn, err := nfnl.Open(cfg.Netns)
	if err != nil {
		return nil, err
	}

	r := &Relay{
		cfg:                cfg,
		now:                time.Now,
		tables:             newTables(conn),
		plan:               &announce.Plan{},
		movedAddrs:         map[netip.Addr]*movedAddress{},
		hasInheritedTables: true,
	}
	cfg.EgressPath.AddPortSource(r.relayedPorts)
	return r, nil
}

// Close closes the netlink connection. The rules stay in the kernel, so that open connections keep working.
func (r *Relay) Close() error { return r.tables.conn.Close() }

// RemoveRules deletes the nftables rules that any Relay has installed in the namespace.
func RemoveRules(ns netns.NS, commit func(*nfnl.Batch) error) error {
	return nfnl.RemoveTables(ns, tableName, commit)
}

// Name returns the component's name in the status.
func (r *Relay) Name() string { return "relay" }

// relayedPorts returns the TCP ports of all moved addresses. The EgressPath checks that their packets can leave the
// node.
func (r *Relay) relayedPorts() []netip.AddrPort {
	r.mu.Lock()
	defer r.mu.Unlock()

	var ports []netip.AddrPort
	for _, moved := range r.movedAddrs {
		ports = append(ports, moved.tcpPorts...)
	}
	return ports
}

// Withdraw updates the relay rules for a snapshot. This happens in the withdraw phase, so that the rules are ready
// before an endpoint is removed or an address is announced. It never returns an error: a failure affects only the
// connections to moved addresses, and must not delay other changes.
func (r *Relay) Withdraw(_ context.Context, next *model.Snapshot) error {
	if next.LoadBalancing == nil {
		return nil // no address can be announced yet
	}

	r.mu.Lock()
	defer r.mu.Unlock()

	r.planChanges(next)
	r.commitChanges()
	return nil
}

// Restore writes the rules again if another process has removed them. DetectDrift reports any error.
func (r *Relay) Restore() {
	r.mu.Lock()
	defer r.mu.Unlock()

	if lacksRules, _ := r.tables.lacksRules(); lacksRules {
		r.startRepair()
		r.commitChanges()
	}
}

// Publish does nothing, because Withdraw has already applied all changes.
func (r *Relay) Publish(context.Context, *model.Snapshot, func(model.ServiceName) bool) error {
	return nil
}

// DetectDrift reports whether another process has removed the relay's rules or elements, as `nft flush` does. The
// next Withdraw restores them.
func (r *Relay) DetectDrift(context.Context) (differs bool, err error) {
	r.mu.Lock()
	defer r.mu.Unlock()

	if r.isRepairing && len(r.tables.pendingElements) > 0 {
		return true, nil // the last attempt has failed
	}

	r.isRepairing = false
	isDamaged, err := r.tables.lacksRules()
	if err == nil && !isDamaged {
		isDamaged, err = r.tables.lacksElements(r.now())
	}
	if isDamaged {
		r.startRepair()
	}
	return isDamaged, err
}

// startRepair makes the next commit restore the tables.
func (r *Relay) startRepair() {
	r.cfg.Log.Warn("another process has changed an nftables table; restoring it", "table", tableName)
	r.isRepairing = true
	r.tables.resync()
}

// planChanges detects the addresses that have moved, and replans those that the snapshot affects.
func (r *Relay) planChanges(next *model.Snapshot) {
	if r.hasInheritedTables {
		r.restoreHistories(next)
	}

	plan := r.plan.Next(next)
	obstacles := r.cfg.EgressPath.Obstacles()
	// If no agent was running before this process, addresses may have moved without this node noticing.
	coldStart := r.hasInheritedTables && !r.cfg.HasPredecessor

	// Collect the changed addresses that have ever moved. An address that moves for the first time gets a history.
	changed := map[netip.Addr]bool{}
	plan.Diff(r.plan, func(addr netip.Addr, old, current *announce.Announcement) {
		hasMoved := old != nil && current != nil && old.Node != "" && old.Node != current.Node
		if hasMoved && r.movedAddrs[addr] == nil {
			r.movedAddrs[addr] = &movedAddress{history: announcerHistory{old.Node}}
		}
		if coldStart && current != nil && current.Node == r.cfg.Node {
			r.guessLastAnnouncer(current)
		}
		if r.movedAddrs[addr] != nil {
			changed[addr] = true
		}
	})

	// A change of nodes, firewalls or qdiscs can affect every moved address.
	var expiredNodes []string
	if plan.NodesChanged() || obstacles != r.obstacles {
		r.suspectNodes, expiredNodes = r.suspectNodes.recompute(next, r.cfg.Node, r.movedAddrs, r.now())
		for addr := range r.movedAddrs {
			changed[addr] = true
		}
	}
	r.obstacles = obstacles

	for addr := range changed {
		r.planAddress(next, addr, plan.Lookup(addr), expiredNodes)
	}

	// Store the plan last: if the code above panics, the next call then sees the same changes again.
	r.plan = plan
	r.hasInheritedTables = false
}

// guessLastAnnouncer adds to an address's history the node that probably announced it while this node was down or not
// yet in the cluster. That is the node that comes second in the election.
func (r *Relay) guessLastAnnouncer(announcement *announce.Announcement) {
	runnerUp := announcement.RunnerUpNode()
	if runnerUp == "" {
		return
	}

	moved := cmp.Or(r.movedAddrs[announcement.Addr], &movedAddress{})
	if !slices.Contains(moved.history, runnerUp) {
		moved.guessedAnnouncer = runnerUp
	}
	moved.history = moved.history.withAnnouncer(runnerUp)
	r.movedAddrs[announcement.Addr] = moved
}

// restoreHistories rebuilds the history of each address from the set elements that the previous process has left.
func (r *Relay) restoreHistories(snapshot *model.Snapshot) {
	if len(r.tables.installedElements) == 0 {
		return
	}

	nodesByAddr := map[netip.Addr]string{}
	for node := range snapshot.Nodes() {
		for _, addr := range node.Addrs {
			nodesByAddr[addr] = node.Name
		}
	}

	for addr, elements := range r.tables.installedElements {
		r.movedAddrs[addr] = &movedAddress{history: historyFromElements(elements, nodesByAddr)}
	}
}

// planAddress computes the set elements for one address that has moved. announcement is nil if no Service uses the
// address any more. expiredNodes are removed from the address's history.
func (r *Relay) planAddress(snapshot *model.Snapshot, addr netip.Addr, announcement *announce.Announcement,
	expiredNodes []string) {
	if announcement == nil {
		delete(r.movedAddrs, addr)
		r.tables.setDesired(addr, nil)
		return
	}

	moved := r.movedAddrs[addr]
	moved.updateHistory(snapshot, announcement, expiredNodes)
	moved.tcpPorts = nil
	if len(moved.history) < 2 {
		r.tables.setDesired(addr, nil) // there is no earlier announcer to relay to
		return
	}

	// Store the history in the kernel, so that the next process can restore it.
	var elements []element
	for i, node := range moved.history {
		nodeAddr := snapshot.NodeByName(node).Addr(addr.Is6())
		elements = append(elements, element{setName: historyMap, portOrIndex: uint16(i), nodeAddr: nodeAddr})
	}

	// Have the EgressPath check that packets to these ports can leave the node.
	for _, frontend := range announcement.Frontends() {
		if frontend.Protocol == model.TCP {
			moved.tcpPorts = append(moved.tcpPorts, frontend.Addr)
		}
	}
	r.cfg.EgressPath.RequestCheck()

	// After a change of the order, give the other nodes time to compute the same order before any connection is reset.
	order := moved.history.relayOrder(snapshot.Liveness, r.suspectNodes)
	if !slices.Equal(order, moved.relayOrder) {
		moved.relayOrder = order
		moved.convergedAt = r.now().Add(r.suspectNodes.convergencePeriod(order))
	}

	obstacle, canRelay := r.findObstacle(moved.tcpPorts)
	if canRelay {
		elements = append(elements, r.forwardingElements(snapshot, announcement, moved)...)
	}
	r.tables.setDesired(addr, elements)

	// Only the announcer records the Event, although every node sees the move.
	if obstacle != "" && announcement.Node == r.cfg.Node {
		text := fmt.Sprintf("connections end when %s moves to node %s: %s", addr, r.cfg.Node, obstacle)
		r.cfg.Warn(announcement.Services, text)
	}
}

// findObstacle explains why the node's firewall or qdisc drops relayed packets to any of the ports, or returns "".
// canRelay is false if they block all relayed traffic.
func (r *Relay) findObstacle(ports []netip.AddrPort) (obstacle string, canRelay bool) {
	if r.obstacles.AllPorts != "" {
		return r.obstacles.AllPorts, false
	}

	canRelay = len(ports) == 0 // an address without TCP ports only relays UDP
	for _, port := range ports {
		portObstacle := r.obstacles.ForPort(port)
		obstacle = cmp.Or(obstacle, portObstacle)
		canRelay = canRelay || portObstacle == ""
	}
	return obstacle, canRelay
}

// forwardingElements returns the set elements that tell this node where to relay the packets for an address.
func (r *Relay) forwardingElements(snapshot *model.Snapshot, announcement *announce.Announcement,
	moved *movedAddress) []element {
	nodeAddr := func(node string) netip.Addr { return snapshot.NodeByName(node).Addr(announcement.Addr.Is6()) }
	self := r.cfg.Node
	announcer, earlier := moved.relayOrder[0], moved.relayOrder[1:]

	// Enable relaying for the address. A packet whose connection no node knows is sent back to the announcer, so all other
	// nodes need the announcer's address.
	elements := []element{{setName: movedAddrsSet}, {setName: recentlyChangedSet, expiresAt: moved.convergedAt}}
	if announcer != self {
		elements = append(elements, element{setName: returnNodeMap, nodeAddr: nodeAddr(announcer)})
	}

	// If this node used to announce the address and can no longer serve it, it relays new UDP flows to the current
	// announcer.
	_, announcerIsSuspect := r.suspectNodes[announcer]
	announcerIsActive := announcement.Node == announcer && !announcerIsSuspect
	if slices.Contains(earlier, self) && announcerIsActive && !announcement.CanForward(self) {
		elements = append(elements, element{setName: udpAnnouncerMap, nodeAddr: nodeAddr(announcer)})
	}

	// Relay TCP segments to the next of the earlier announcers, unless that is this node. If the next node may be dead,
	// use entries that expire in the kernel.
	next := nextInRing(self, earlier)
	if next == self {
		return elements
	}
	if since, isSuspect := r.suspectNodes[next]; isSuspect {
		return append(elements, suspectNodeElements(announcement, nodeAddr(next), since)...)
	}
	return append(elements, element{setName: nextNodeMap, nodeAddr: nodeAddr(next)})
}

// nextInRing returns the earlier announcer to which node relays a packet of an unknown connection. After the last
// earlier announcer comes the first again, until the packet runs out of hops. So no node is skipped, even if two nodes
// disagree on the order.
func nextInRing(node string, earlier []string) string {
	i := slices.Index(earlier, node) // if node is not listed, i is -1, and the result is earlier[0]
	return earlier[(i+1)%len(earlier)]
}

// suspectNodeElements returns the map elements that relay to a node that may be dead. They expire when the Service's
// grace period ends. Each TCP port has its own element, because Services that share an address may have different drain
// timeouts.
func suspectNodeElements(announcement *announce.Announcement, node netip.Addr, suspectSince time.Time) []element {
	var elements []element
	for svc, frontend := range announcement.Frontends() {
		if frontend.Protocol == model.TCP {
			elements = append(elements, element{
				setName:     suspectNextNodeMap,
				portOrIndex: frontend.Addr.Port(),
				nodeAddr:    node,
				expiresAt:   suspectSince.Add(svc.StallGracePeriod()),
			})
		}
	}
	return elements
}

// commitChanges writes the pending changes to the kernel, and logs any failure. The changes stay pending if a retry may
// succeed.
func (r *Relay) commitChanges() {
	if len(r.tables.pendingElements) == 0 {
		return
	}

	err := r.cfg.Netns.Do(func() error {
		link, err := lan.InterfaceByAddr(r.cfg.Addr)
		if errors.Is(err, lan.ErrNoLink) {
			// No interface has the node's address, for example behind NAT. Nothing can be relayed, and a retry would not help.
			// But a node that repairs its tables has had the address, and may get it back when its network has restarted.
			if !r.isRepairing {
				r.tables.discardPending()
			}
			return nil
		}
		if err != nil {
			return err
		}
		return r.tables.commit(link.Name, r.now())
	})

	const consequence = "clients may lose connections, because a load balancer address has moved"
	switch {
	case errors.Is(err, unix.ENOENT):
		r.cfg.Log.Warn(consequence+" and the kernel lacks the module nft_dup_ipv4 or nft_dup_ipv6", "error", err)
		r.tables.discardPending() // each retry would run modprobe again, and delay every change of a Service
	case err != nil:
		r.cfg.Log.Warn(consequence, "error", err)
	}
}
