//go:build linux

// Package relay keeps clients connected when a load balancer address moves away from a node that still forwards.
//
// Once the address has moved, the new node gets all packets, also those of TCP connections that an earlier node has
// translated. The new node does not know these connections, and its endpoints would reset them. So it relays their
// packets along the earlier announcers, until one of them knows the connection:
//
//	client ──► announcer ──► last announcer ──► the one before ──► endpoint
//	   ▲                                              │
//	   └──────────────────────────────────────────────┘  replies
//
// A packet is relayed if it does not open a connection (no SYN) and conntrack does not know it. If no node knows it, it
// returns to the announcer, whose endpoint resets the connection. For some seconds after a change, it is dropped
// instead, because nodes that disagree about the order may have skipped one. TCP then sends it again.
//
// A node without heartbeats may only have a stalled agent, so it gets packets for model.StallGracePeriod. The kernel
// ends that time, because the agent of this node may stall too.
//
// Until a client has learned that the address has moved, the old node gets its packets. If the old node has no endpoint
// for them, it relays UDP datagrams that belong to no flow to the new node. TCP clients need no help, because they send
// again.
//
// A Relay is an apply.Publisher. It has a table of its own, because its rules change with the addresses, and the rules
// of the dataplane never change. It does not cover SCTP.
//
//	relay.go    follows the snapshots
//	history.go  remembers the announcers, and orders them
//	table.go    changes the elements
//	rules.go    has the static rules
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

// Config is what a Relay works with.
type Config struct {
	Node  string
	Netns netns.NS
	Addr  netip.Addr // the node's own address. Only packets from the link that has it are relayed, and not those of pods
	Path  *pass.Path
	// HasPredecessor says that this process takes over from a running one, so the node has not missed any move.
	HasPredecessor bool
	Warn           func(services []model.ServiceName, text string) // records an Event; it must not block
	Log            *slog.Logger
}

// Relay relays packets on one node. Its methods may be called from any goroutine.
type Relay struct {
	cfg Config
	now func() time.Time

	mu                 sync.Mutex
	tables             *tables
	plan               *announce.Plan
	moved              map[netip.Addr]*movedAddress
	suspects           suspectNodes
	obstacles          *pass.Obstacles // of the Path, as of the last snapshot
	hasInheritedTables bool            // the tables are still those of the last process
}

// New makes a Relay. It goes on with what an earlier process has left in the kernel.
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
		moved:              map[netip.Addr]*movedAddress{},
		hasInheritedTables: true,
	}

	cfg.Path.AddPortSource(r.relayedPorts)
	return r, nil
}

// Close leaves the rules in the kernel, so that connections go on.
func (r *Relay) Close() error { return r.tables.conn.Close() }

// RemoveRules removes the rules that any Relay has left.
func RemoveRules(ns netns.NS, commit func(*nfnl.Batch) error) error {
	return nfnl.RemoveTables(ns, tableName, commit)
}

// Name is the component's name on the status board.
func (r *Relay) Name() string { return "relay" }

func (r *Relay) relayedPorts() (all []netip.AddrPort) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, a := range r.moved {
		all = append(all, a.tcpPorts...)
	}
	return all
}

// Withdraw changes what is relayed before the dataplane loses an endpoint, and before anybody announces an address. It
// never fails: without it, connections end when their address moves, and that is no reason to hold back anything else.
func (r *Relay) Withdraw(_ context.Context, next *model.Snapshot) error {
	if next.LoadBalancing == nil {
		return nil // nobody may announce anything yet
	}

	r.mu.Lock()
	defer r.mu.Unlock()
	r.planChanges(next)
	r.commitChanges()
	return nil
}

// Publish does nothing, because Withdraw has done everything.
func (r *Relay) Publish(context.Context, *model.Snapshot, func(model.ServiceName) bool) error {
	return nil
}

// planChanges plans the addresses that a snapshot concerns.
func (r *Relay) planChanges(next *model.Snapshot) {
	if r.hasInheritedTables {
		r.restoreHistories(next)
	}

	plan := r.plan.Next(next)
	obstacles := r.cfg.Path.Obstacles()
	changed := map[netip.Addr]bool{}
	plan.Diff(r.plan, func(addr netip.Addr, old, now *announce.Announcement) {
		if r.moved[addr] == nil && old != nil && now != nil && old.Node != "" && old.Node != now.Node {
			r.moved[addr] = &movedAddress{history: history{old.Node}}
		}
		if r.hasInheritedTables && !r.cfg.HasPredecessor && now != nil && now.Node == r.cfg.Node {
			r.guessLastAnnouncer(now)
		}
		if r.moved[addr] != nil {
			changed[addr] = true
		}
	})

	var gone []string
	if plan.NodesChanged() || obstacles != r.obstacles {
		r.suspects, gone = r.suspects.withSnapshot(next, r.cfg.Node, r.now())
		for addr := range r.moved {
			changed[addr] = true
		}
	}

	r.obstacles = obstacles
	for addr := range changed {
		r.planAddress(next, addr, plan.Lookup(addr), gone)
	}

	// last, so that the next call repeats the work after a panic
	r.plan = plan
	r.hasInheritedTables = false
}

// guessLastAnnouncer is for an address that this node announces from its start. While it was down, or not yet in the
// cluster, the address was probably at the next best node.
func (r *Relay) guessLastAnnouncer(planned *announce.Announcement) {
	last := planned.RunnerUp()
	if last == "" {
		return
	}

	a := cmp.Or(r.moved[planned.Addr], &movedAddress{})
	if !slices.Contains(a.history, last) {
		a.guessedNode = last
	}
	a.history = a.history.withAnnouncer(last)
	r.moved[planned.Addr] = a
}

// restoreHistories takes the histories from the elements of the last process.
func (r *Relay) restoreHistories(s *model.Snapshot) {
	names := map[netip.Addr]string{}
	if len(r.tables.installed) > 0 {
		for n := range s.Nodes() {
			for _, addr := range n.Addrs {
				names[addr] = n.Name
			}
		}
	}

	for addr, elements := range r.tables.installed {
		r.moved[addr] = &movedAddress{history: historyFromElements(elements, r.cfg.Node, names)}
	}
}

// planAddress plans one address that has moved. planned is nil if no Service has it any more.
func (r *Relay) planAddress(s *model.Snapshot, addr netip.Addr, planned *announce.Announcement, gone []string) {
	if planned == nil {
		delete(r.moved, addr)
		r.tables.setDesired(addr, nil)
		return
	}

	a := r.moved[addr]
	a.updateHistory(s, planned, gone)

	a.tcpPorts = nil
	if len(a.history) < 2 {
		r.tables.setDesired(addr, nil)
		return
	}

	var stored []element // for the next process
	for i, node := range a.history {
		stored = append(stored, element{set: setAnnouncers, number: uint16(i), node: s.NodeByName(node).Addr(addr.Is6())})
	}

	for _, f := range planned.Frontends() {
		if f.Protocol == model.TCP {
			a.tcpPorts = append(a.tcpPorts, f.Addr)
		}
	}

	r.cfg.Path.RequestCheck()

	if order := a.history.relayOrder(s.Peers, r.suspects); !slices.Equal(order, a.order) {
		a.order, a.settlesAt = order, r.now().Add(r.suspects.convergencePeriod(order))
	}

	obstacle, relayed := r.findObstacle(a.tcpPorts)
	if relayed {
		stored = append(stored, r.forwardingElements(s, planned, a)...)
	}

	r.tables.setDesired(addr, stored)

	if obstacle != "" && planned.Node == r.cfg.Node {
		text := fmt.Sprintf("connections end when %s moves to node %s: %s", addr, r.cfg.Node, obstacle)
		r.cfg.Warn(planned.Services, text)
	}
}

// findObstacle returns the first obstacle at the ports of an address, and whether the other ports can still be relayed.
func (r *Relay) findObstacle(ports []netip.AddrPort) (obstacle string, relayed bool) {
	if r.obstacles.NodeWide != "" {
		return r.obstacles.NodeWide, false
	}

	relayed = len(ports) == 0 // then only datagrams are relayed
	for _, at := range ports {
		obstacle = cmp.Or(obstacle, r.obstacles.ForPort(at))
		relayed = relayed || r.obstacles.ForPort(at) == ""
	}
	return obstacle, relayed
}

// forwardingElements returns this node's part of the way along the announcers of an address.
func (r *Relay) forwardingElements(s *model.Snapshot, planned *announce.Announcement, a *movedAddress) []element {
	addrOf := func(node string) netip.Addr { return s.NodeByName(node).Addr(planned.Addr.Is6()) }

	all := []element{{set: setMoved}, {set: setUnsettled, expiresAt: a.settlesAt}}

	announcer := a.order[0]
	if announcer != r.cfg.Node {
		all = append(all, element{set: setLast, node: addrOf(announcer)})
	}

	_, announcerIsSilent := r.suspects[announcer]
	hasAnnounced := slices.Contains(a.order[1:], r.cfg.Node)
	if hasAnnounced && planned.Node == announcer && !announcerIsSilent && !planned.CanForward(r.cfg.Node) {
		all = append(all, element{set: setNow, node: addrOf(announcer)})
	}

	next := nextInRing(r.cfg.Node, a.order[1:])
	if next == r.cfg.Node {
		return all
	}
	if since, silent := r.suspects[next]; silent {
		return append(all, stalledElements(planned, addrOf(next), since)...)
	}
	return append(all, element{set: setBefore, node: addrOf(next)})
}

// nextInRing returns the earlier announcer to which a node sends a packet that it does not know. They form a ring, which
// the packet follows until its hops are used up. So none is skipped if two nodes have seen the moves in another order.
func nextInRing(node string, earlier []string) string {
	return earlier[(slices.Index(earlier, node)+1)%len(earlier)]
}

// stalledElements returns an element for each TCP port, because the Services of an address may have different drain timeouts.
func stalledElements(planned *announce.Announcement, node netip.Addr, since time.Time) (all []element) {
	for s, f := range planned.Frontends() {
		if f.Protocol == model.TCP {
			all = append(all, element{
				set:       setStalled,
				number:    f.Addr.Port(),
				node:      node,
				expiresAt: since.Add(s.StallGracePeriod()),
			})
		}
	}
	return all
}

func (r *Relay) commitChanges() {
	if len(r.tables.pending) == 0 {
		return
	}

	err := r.cfg.Netns.Do(func() error {
		link, err := lan.InterfaceByAddr(r.cfg.Addr)
		if errors.Is(err, lan.ErrNoLink) { // as behind NAT; no packet can be relayed, and another attempt would not help
			r.tables.discardPending()
			return nil
		}
		if err != nil {
			return err
		}
		return r.tables.commit(link.Name, r.now())
	})

	const consequence = "clients may lose connections, because a load balancer address has moved"
	switch {
	case errors.Is(err, unix.ENOENT): // another attempt would run modprobe again, and delay every change of a Service
		r.cfg.Log.Warn(consequence+" and the kernel lacks the module nft_dup_ipv4 or nft_dup_ipv6", "error", err)
		r.tables.discardPending()
	case err != nil:
		r.cfg.Log.Warn(consequence, "error", err)
	}
}
