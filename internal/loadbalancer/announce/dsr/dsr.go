//go:build linux

// Package dsr applies direct server return: the node that announces an address spreads its TCP connections over all
// nodes with endpoints. It passes a packet on by MAC address. The other node translates it as for policy Local, and
// replies directly.
//
//	client ──► announcing node ──► first node ──► next node ──► endpoint
//	   ▲                                              │
//	   └──────────────────────────────────────────────┘  replies
//
// Nodes share no state. Each one hashes a packet to a bucket, and announce.BucketOrders has the nodes for that bucket.
// A SYN goes to the first one. Any other packet walks down the order until a node's conntrack knows it. So connections
// survive changes of the order, and the death of the announcing node.
//
// The TTL counts the hops, so a SYN is never passed on twice, and no packet loops. A packet that no node knows gets a
// reset, unless one of the nodes has changed its orders in the last seconds. The nodes may then disagree, so the packet
// is dropped, and TCP sends it again.
//
//	dsr.go  follows the snapshots
//	family.go  knows the node's links
//	status.go  tells users what the node does
//	table.go   changes the elements
//	rules.go   has the static rules
package dsr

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

	"minato/internal/loadbalancer/announce"
	"minato/internal/loadbalancer/announce/lan"
	"minato/internal/loadbalancer/announce/pass"
	"minato/internal/model"
	"minato/internal/sys/netns"
	"minato/internal/sys/nfnl"
)

// Config is what an Applier works with.
type Config struct {
	Node            model.Node              // its Name, its namespace and its Addrs
	Commit          func(*nfnl.Batch) error // see kernel.Applier.Commit; nil if minato does not proxy Services on the node
	Path            *pass.Path
	SendsHeartbeats bool // the node sends them
	// PredecessorDone is closed when no earlier process serves the node; nil if there was none.
	PredecessorDone <-chan struct{}
	Warn            func(services []model.ServiceName, text string) // records an Event; it must not block
	Log             *slog.Logger
}

// Applier is the apply.Programmer for one node. Its methods may be called from any goroutine.
type Applier struct {
	cfg            Config
	conn           *nfnl.Conn
	families       map[nfnl.Family]*familyState
	unsupportedErr error // why the node takes no part

	mu                sync.Mutex
	snapshot          *model.Snapshot
	dsrServices       map[model.ServiceName]bool // for direct server return
	plan              *announce.Plan             // nil while no Service asks
	addresses         map[netip.Addr]addressState
	hasInheritedRules bool            // the rules are still those of the last process
	heartbeatsSince   time.Time       // since when this process has the heartbeats for itself
	linksListedAt     time.Time       // when the links were read
	linksChanged      bool            // they have changed since the last plan
	obstacles         *pass.Obstacles // of the Path, as of the last plan
	stopped           bool
	programErr        error
}

// addressState is what the node does for one address.
type addressState struct {
	ports       []announce.DSRPort
	hops        []*hopTable      // of each spread
	wantedPorts []netip.AddrPort // the ports that it would spread without an obstacle of the Path
	obstacle    string           // why some or all ports are served as with plain Local
	lastWarning string           // the last Event
}

// New makes an Applier. It commits a trial, so call it before the dataplane reads the kernel.
func New(cfg Config) (*Applier, error) {
	conn, err := nfnl.Open(netns.FromPath(cfg.Node.Netns))
	if err != nil {
		return nil, err
	}

	a := &Applier{cfg: cfg, conn: conn, families: map[nfnl.Family]*familyState{}}
	if !cfg.SendsHeartbeats {
		a.unsupportedErr = errors.New("it sends no heartbeats")
	}
	if cfg.Commit == nil {
		a.unsupportedErr = errors.New("its agent does not run the component proxy")
		cfg.Commit = conn.Commit
	}

	for _, id := range []nfnl.Family{nfnl.IPv4, nfnl.IPv6} {
		if own := cfg.Node.Addr(id == nfnl.IPv6); own.IsValid() {
			a.families[id] = &familyState{table: table{ruleset: ruleset{family: id}, conn: conn, commit: cfg.Commit}, nodeAddr: own}
			exists, _, _ := a.families[id].checkTable() // the first Program reports an error
			a.hasInheritedRules = a.hasInheritedRules || exists
			if a.unsupportedErr == nil {
				a.unsupportedErr = CheckKernelSupport(conn, id)
			}
		}
	}

	a.hasInheritedRules = a.hasInheritedRules && a.unsupportedErr == nil
	if a.hasInheritedRules {
		cfg.Path.AdvertiseDSRSupport()
	}

	a.Reset()
	cfg.Path.AddPortSource(a.wantedPorts)
	return a, nil
}

// Name names the component in the status.
func (a *Applier) Name() string { return "direct return" }

// Close leaves the rules in the kernel, so that connections go on.
func (a *Applier) Close() error { return a.conn.Close() }

// Reset makes the next Program plan everything, and compare it with the kernel.
func (a *Applier) Reset() {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.snapshot = nil
	a.plan = nil
	a.dsrServices = map[model.ServiceName]bool{}
	a.addresses = map[netip.Addr]addressState{}
	for _, f := range a.families {
		f.installed = nil
		f.pending = hopsByPort{}
	}
}

// Run waits until ctx ends, and then leaves the rules to the next process. This one hears no more heartbeats then.
func (a *Applier) Run(ctx context.Context) error {
	<-ctx.Done()
	a.mu.Lock()
	defer a.mu.Unlock()
	a.stopped = true
	return nil
}

// Program never fails, because Services work without it. Problem reports an error, and Observe asks for another try.
func (a *Applier) Program(_ context.Context, next *model.Snapshot) (map[model.ServiceName]error, error) {
	a.mu.Lock()
	defer a.mu.Unlock()

	if a.stopped || next.LoadBalancing == nil || a.shouldKeepInheritedRules(next) {
		return nil, nil
	}

	first := a.snapshot == nil
	a.planChanges(next)
	if first {
		a.cfg.Path.RequestCheck() // only now is it known whether the last process's rules of the Path can go
	}

	a.programErr = nil
	for id, f := range a.families {
		if f.installed == nil || f.applyChanges(f.pending) != nil {
			a.programErr = errors.Join(a.programErr, f.syncPorts(a.plannedHops(id)))
		}
		f.pending = hopsByPort{}
	}

	if a.unsupportedErr == nil && a.programErr == nil {
		a.cfg.Path.AdvertiseDSRSupport()
	}
	return nil, nil
}

// Reap does nothing: the rules of a port that is gone lead to no endpoint anyway.
func (a *Applier) Reap(context.Context, *model.Snapshot) error { return nil }

// shouldKeepInheritedRules reports whether the rules of the last process are better than a plan, because this process has not
// had the time to hear the other nodes.
func (a *Applier) shouldKeepInheritedRules(next *model.Snapshot) bool {
	select {
	case <-a.cfg.PredecessorDone:
		a.cfg.PredecessorDone = nil
	default:
	}
	if a.cfg.PredecessorDone == nil && a.heartbeatsSince.IsZero() && len(next.Peers) > 0 {
		a.heartbeatsSince = time.Now()
	}
	const enough = 500 * time.Millisecond
	a.hasInheritedRules = a.hasInheritedRules && (a.heartbeatsSince.IsZero() || time.Since(a.heartbeatsSince) < enough)
	return a.hasInheritedRules
}

// planChanges plans the addresses that a snapshot changes.
func (a *Applier) planChanges(next *model.Snapshot) {
	for _, c := range model.Diff(a.snapshot, next).Services {
		delete(a.dsrServices, c.Name)
		if c.New != nil && c.New.DSR {
			a.dsrServices[c.Name] = true
		}
	}

	a.snapshot = next
	if len(a.dsrServices)+len(a.addresses) == 0 {
		a.plan = nil
		return
	}

	a.refreshLinks()
	old := cmp.Or(a.plan, &announce.Plan{})
	known := map[string]*hopTable{}
	a.plan = old.Next(next)
	changed := map[netip.Addr]bool{}
	a.plan.Diff(old, func(addr netip.Addr, _, _ *announce.Announcement) { changed[addr] = true })
	blocked := a.cfg.Path.Obstacles()
	if a.plan.NodesChanged() || a.linksChanged || blocked != a.obstacles {
		a.obstacles = blocked
		for addr := range a.addresses {
			changed[addr] = true
		}
	}

	for addr := range changed {
		if f := a.families[nfnl.FamilyOf(addr)]; f != nil {
			a.planAddress(f, addr, known)
		}
	}
	a.linksChanged = false
}

// planAddress plans one address, and records the ports that change. known has the hops of this round, by their members.
func (a *Applier) planAddress(f *familyState, addr netip.Addr, known map[string]*hopTable) {
	old, planned := a.addresses[addr], a.plan.Lookup(addr)
	for _, s := range old.ports {
		f.pending[s.AddrPort] = nil
	}

	if planned == nil || len(planned.DSRServices()) == 0 {
		delete(a.addresses, addr)
		return
	}

	now := addressState{obstacle: a.findObstacle(f, planned)}
	if now.obstacle == "" {
		for s, frontend := range planned.Frontends() {
			if s.DSR && s.PortSupportsDSR(frontend) {
				now.wantedPorts = append(now.wantedPorts, frontend.Addr)
			}
		}
		a.cfg.Path.RequestCheck()
		now.obstacle = a.obstacles.NodeWide
	}

	if now.obstacle == "" {
		for _, s := range planned.DSRPorts(f.subnets) {
			if blocked := a.obstacles.ForPort(s.AddrPort); blocked != "" {
				now.obstacle = cmp.Or(now.obstacle, blocked)
			} else {
				now.ports = append(now.ports, s)
			}
		}
	}

	for _, s := range now.ports {
		same := func(o announce.DSRPort) bool { return o.AddrPort == s.AddrPort && slices.Equal(o.Members, s.Members) }
		if i := slices.IndexFunc(old.ports, same); i >= 0 {
			now.hops = append(now.hops, old.hops[i])
			delete(f.pending, s.AddrPort)
			continue
		}
		members := fmt.Sprint(s.Members)
		if known[members] == nil {
			known[members] = newHopTable(s.Members, a.cfg.Node.Name)
		}
		now.hops, f.pending[s.AddrPort] = append(now.hops, known[members]), known[members]
	}

	now.lastWarning = a.warnIfDegraded(planned, now, old.lastWarning)
	a.addresses[addr] = now
}

func (a *Applier) wantedPorts() (all []netip.AddrPort) {
	a.mu.Lock()
	defer a.mu.Unlock()
	for _, planned := range a.addresses {
		all = append(all, planned.wantedPorts...)
	}
	return all
}

// plannedHops returns all ports of a family.
func (a *Applier) plannedHops(id nfnl.Family) hopsByPort {
	all := hopsByPort{}
	for addr, planned := range a.addresses {
		for i, s := range planned.ports {
			if nfnl.FamilyOf(addr) == id {
				all[s.AddrPort] = planned.hops[i]
			}
		}
	}
	return all
}

// refreshLinks reads the links if the last time is long ago.
func (a *Applier) refreshLinks() {
	const every = 10 * time.Second
	if time.Since(a.linksListedAt) < every {
		return
	}
	links, err := lan.ListLinks(netns.FromPath(a.cfg.Node.Netns), a.cfg.Node.Addrs)
	if err != nil {
		a.cfg.Log.Warn("cannot list the interfaces for direct server return", "error", err)
		return
	}
	a.linksListedAt = time.Now()
	for _, f := range a.families {
		a.linksChanged = f.setLinks(links) || a.linksChanged
	}
}

// DetectDrift reports whether Program has work without a new snapshot, as after `nft flush ruleset`.
func (a *Applier) DetectDrift(context.Context) (differs bool, err error) {
	a.mu.Lock()
	defer a.mu.Unlock()

	if a.stopped || a.plan == nil {
		return !a.stopped && (a.hasInheritedRules || a.programErr != nil), nil
	}

	a.refreshLinks()
	for _, f := range a.families {
		if len(f.installed) > 0 {
			if _, intact, _ := f.checkTable(); !intact { // Program reports an error
				f.installed = nil
			}
		}
		differs = differs || f.installed == nil
	}
	return differs || a.linksChanged || a.obstacles != a.cfg.Path.Obstacles(), nil
}
