//go:build linux

// Package dsr programs direct server return (DSR). The node that announces an address distributes its TCP connections
// over all nodes with endpoints, by passing each packet to another node's MAC address. That node translates the packet
// as for traffic policy Local, and replies to the client directly.
//
//	client ──► announcing node ──► first node ──► next node ──► endpoint
//	   ▲                                              │
//	   └──────────────────────────────────────────────┘  replies
//
// Nodes share no state. Each node hashes a packet to a bucket, and announce.BucketOrders lists the nodes for that
// bucket. A SYN goes to the first node. Any other packet is passed down the list until a node finds it in conntrack.
// Connections therefore survive changes of the order, and the failure of the announcing node.
//
// The TTL counts the hops, so a SYN is never passed on twice and no packet loops. A packet that no node knows gets a
// reset, unless one of the nodes has changed its bucket orders in the last few seconds. The nodes may then disagree, so
// the packet is dropped instead, and TCP retransmits it.
//
//	dsr.go     plans the changes for each snapshot
//	family.go  tracks the node's interfaces
//	status.go  reports the state to users
//	table.go   updates the nftables set elements
//	rules.go   defines the static nftables rules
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

const (
	// heartbeatWarmupPeriod is how long a new process collects heartbeats before it replaces the previous process's rules.
	heartbeatWarmupPeriod = 500 * time.Millisecond
	// linkRefreshInterval is the minimum time between two listings of the node's interfaces.
	linkRefreshInterval = 10 * time.Second
)

// Config configures an Applier.
type Config struct {
	Node            model.Node              // only Name, Netns and Addrs are used
	Commit          func(*nfnl.Batch) error // commits an nftables batch; nil if minato is not the node's Service proxy
	EgressPath      *pass.EgressPath
	SendsHeartbeats bool // whether the node sends heartbeats, which DSR requires
	// PredecessorDone is closed once the previous process has stopped serving the node. It is nil if there was none.
	PredecessorDone <-chan struct{}
	Warn            func(services []model.ServiceName, text string) // records an Event; must not block
	Log             *slog.Logger
}

// Applier programs the DSR rules of one node. It implements apply.Programmer. Its methods are safe for concurrent use.
type Applier struct {
	cfg            Config
	conn           *nfnl.Conn
	families       map[nfnl.Family]*familyState
	unsupportedErr error // why the node cannot use DSR; nil if it can

	mu                sync.Mutex
	snapshot          *model.Snapshot            // the last snapshot that was planned
	dsrServices       map[model.ServiceName]bool // the Services that request DSR
	plan              *announce.Plan             // nil while no Service requests DSR
	addresses         map[netip.Addr]addressState
	hasInheritedRules bool            // the kernel still has the previous process's rules
	warmupStartedAt   time.Time       // since when no previous process has shared the heartbeat port
	linksListedAt     time.Time       // when the interfaces were last listed
	linksChanged      bool            // the interfaces have changed since the last plan
	obstacles         *pass.Obstacles // the firewall and qdisc problems that the last plan was based on
	stopped           bool            // Run has returned
	programErr        error           // the error of the last Program
}

// addressState is the node's DSR plan for one load balancer address.
type addressState struct {
	ports          []announce.DSRPort
	hops           []*hopTable      // one for each element of ports
	portsToProbe   []netip.AddrPort // the ports that would use DSR if no firewall or qdisc dropped their packets
	fallbackReason string           // why some or all ports use traffic policy Local without DSR
	lastWarning    string           // the text of the last Kubernetes Event about the address
}

// New creates an Applier. It must be called before the dataplane reads the kernel's nftables state, because it commits
// a test transaction to find out which features the kernel supports.
func New(cfg Config) (*Applier, error) {
	conn, err := nfnl.Open(netns.FromPath(cfg.Node.Netns))
	if err != nil {
		return nil, err
	}

	a := &Applier{cfg: cfg, conn: conn, families: map[nfnl.Family]*familyState{}}
	if !cfg.SendsHeartbeats {
		a.unsupportedErr = errors.New("it sends no heartbeats")
	}
	// DSR needs minato's Service proxy. Without it, the Applier only removes the rules that a previous process has left.
	if cfg.Commit == nil {
		a.unsupportedErr = errors.New("its agent does not run the component proxy")
		cfg.Commit = conn.Commit
	}

	anyTableExists := false
	for _, family := range []nfnl.Family{nfnl.IPv4, nfnl.IPv6} {
		nodeAddr := cfg.Node.Addr(family == nfnl.IPv6)
		if !nodeAddr.IsValid() {
			continue
		}

		state := &familyState{
			table:    table{ruleset: ruleset{family: family}, conn: conn, commit: cfg.Commit},
			nodeAddr: nodeAddr,
		}
		a.families[family] = state

		exists, _, _ := state.checkTable() // an error here is reported later, by Program
		anyTableExists = anyTableExists || exists
		if a.unsupportedErr == nil {
			a.unsupportedErr = CheckKernelSupport(conn, family)
		}
	}

	// If the previous process has left rules, they still work, so other nodes may keep passing packets to this one.
	a.hasInheritedRules = anyTableExists && a.unsupportedErr == nil
	if a.hasInheritedRules {
		cfg.EgressPath.AdvertiseDSRSupport(true)
	}

	a.Reset()
	cfg.EgressPath.AddPortSource(a.portsToProbe)
	return a, nil
}

// Name returns the component's name in the status.
func (a *Applier) Name() string { return "direct return" }

// Close closes the netlink connection. The rules stay in the kernel, so that open connections keep working.
func (a *Applier) Close() error { return a.conn.Close() }

// Reset discards all cached state, so that the next Program plans from scratch and compares the result with the kernel.
func (a *Applier) Reset() {
	a.mu.Lock()
	defer a.mu.Unlock()

	a.snapshot = nil
	a.plan = nil
	a.dsrServices = map[model.ServiceName]bool{}
	a.addresses = map[netip.Addr]addressState{}
	for _, state := range a.families {
		state.installedPorts = nil
		state.pendingChanges = hopsByPort{}
	}
}

// Run blocks until ctx is canceled, and then freezes the nftables rules for the next process. This process no longer
// receives heartbeats, so it could not plan correct changes.
func (a *Applier) Run(ctx context.Context) error {
	<-ctx.Done()

	a.mu.Lock()
	defer a.mu.Unlock()
	a.stopped = true
	return nil
}

// Program updates the DSR rules for a snapshot. It never returns an error, because Services also work without DSR.
// Instead, Problem reports the error, and DetectDrift requests a retry.
func (a *Applier) Program(_ context.Context, next *model.Snapshot) (map[model.ServiceName]error, error) {
	a.mu.Lock()
	defer a.mu.Unlock()

	if a.stopped || next.LoadBalancing == nil || a.shouldKeepInheritedRules(next) {
		return nil, nil
	}

	isFirstPlan := a.snapshot == nil
	a.planChanges(next)
	if isFirstPlan {
		// The ports that use DSR are now known, so the EgressPath can remove a previous process's rules if no port needs
		// them.
		a.cfg.EgressPath.RequestCheck()
	}

	a.programErr = nil
	for family := range a.families {
		a.programErr = errors.Join(a.programErr, a.programFamily(family))
	}

	a.cfg.EgressPath.AdvertiseDSRSupport(a.unsupportedErr == nil && a.programErr == nil)
	return nil, nil
}

// programFamily writes the pending changes of one IP family to the kernel. It falls back to a full sync if the kernel's
// state is unknown or the incremental update fails.
func (a *Applier) programFamily(family nfnl.Family) error {
	state := a.families[family]

	var err error
	if state.installedPorts != nil {
		err = state.applyChanges(state.pendingChanges)
	}
	if state.installedPorts == nil || err != nil {
		err = state.syncPorts(a.plannedHops(family))
	}

	state.pendingChanges = hopsByPort{}
	return err
}

// Restore writes the last plan again if another process has removed its rules.
func (a *Applier) Restore() {
	a.mu.Lock()
	defer a.mu.Unlock()

	if a.stopped || a.plan == nil {
		return
	}

	a.forgetDamagedTables()
	for family, state := range a.families {
		if state.installedPorts == nil {
			_ = state.syncPorts(a.plannedHops(family)) // Program tries again, and reports the error
		}
	}
}

// forgetDamagedTables forgets the installed ports of each damaged table, so that it is read and repaired.
func (a *Applier) forgetDamagedTables() {
	for _, state := range a.families {
		if len(state.installedPorts) == 0 {
			continue
		}

		_, intact, _ := state.checkTable() // an error here is reported later, by Program
		if !intact {
			state.installedPorts = nil
		}
	}
}

// Reap implements apply.Programmer. DSR has nothing to clean up after a port is removed.
func (a *Applier) Reap(context.Context, *model.Snapshot) error { return nil }

// shouldKeepInheritedRules reports whether the previous process's rules must stay in place for now. A new plan would
// leave out the nodes whose heartbeats this process has not received yet.
func (a *Applier) shouldKeepInheritedRules(next *model.Snapshot) bool {
	// The previous process receives some of the heartbeats until it stops. Once it has, set PredecessorDone to nil.
	select {
	case <-a.cfg.PredecessorDone:
		a.cfg.PredecessorDone = nil
	default:
	}

	// Start the warm-up when the previous process is gone, and the snapshot tells which nodes are alive.
	if a.cfg.PredecessorDone == nil && a.warmupStartedAt.IsZero() && next.Liveness.HasStarted() {
		a.warmupStartedAt = time.Now()
	}

	warmedUp := !a.warmupStartedAt.IsZero() && time.Since(a.warmupStartedAt) >= heartbeatWarmupPeriod
	if warmedUp {
		a.hasInheritedRules = false
	}
	return a.hasInheritedRules
}

// planChanges replans the addresses that the snapshot affects, and records the pending kernel changes.
func (a *Applier) planChanges(next *model.Snapshot) {
	for _, change := range model.Diff(a.snapshot, next).Services {
		delete(a.dsrServices, change.Name)
		if change.New != nil && change.New.DSR {
			a.dsrServices[change.Name] = true
		}
	}
	a.snapshot = next

	// Skip planning while no Service uses DSR, and no address is left to clean up.
	if len(a.dsrServices) == 0 && len(a.addresses) == 0 {
		a.plan = nil
		return
	}

	a.refreshLinks()
	oldPlan := cmp.Or(a.plan, &announce.Plan{})
	a.plan = oldPlan.Next(next)
	changed := map[netip.Addr]bool{}
	a.plan.Diff(oldPlan, func(addr netip.Addr, _, _ *announce.Announcement) { changed[addr] = true })

	// A change of nodes, interfaces, firewalls or qdiscs can affect every address.
	obstacles := a.cfg.EgressPath.Obstacles()
	if a.plan.NodesChanged() || a.linksChanged || obstacles != a.obstacles {
		a.obstacles = obstacles
		for addr := range a.addresses {
			changed[addr] = true
		}
	}

	hopsByMembers := map[string]*hopTable{}
	for addr := range changed {
		if family := a.families[nfnl.FamilyOf(addr)]; family != nil {
			a.planAddress(family, addr, hopsByMembers)
		}
	}
	a.linksChanged = false
}

// planAddress replans one address, and queues its changed ports in family.pendingChanges. hopsByMembers caches the hop
// tables, so that ports with the same members share one.
func (a *Applier) planAddress(family *familyState, addr netip.Addr, hopsByMembers map[string]*hopTable) {
	// Queue the removal of all old ports. The loop below cancels the removal of each port that still uses DSR.
	old := a.addresses[addr]
	for _, port := range old.ports {
		family.pendingChanges[port.AddrPort] = nil
	}

	announcement := a.plan.Lookup(addr)
	if announcement == nil || len(announcement.DSRServices()) == 0 {
		delete(a.addresses, addr)
		return
	}

	state := a.selectPorts(family, announcement)
	for _, port := range state.ports {
		// A port whose members are the same as before keeps its hops, and needs no kernel change.
		unchangedIndex := slices.IndexFunc(old.ports, func(oldPort announce.DSRPort) bool {
			return oldPort.AddrPort == port.AddrPort && slices.Equal(oldPort.Members, port.Members)
		})
		if unchangedIndex >= 0 {
			state.hops = append(state.hops, old.hops[unchangedIndex])
			delete(family.pendingChanges, port.AddrPort)
			continue
		}

		key := fmt.Sprint(port.Members)
		if hopsByMembers[key] == nil {
			hopsByMembers[key] = newHopTable(port.Members, a.cfg.Node.Name)
		}
		state.hops = append(state.hops, hopsByMembers[key])
		family.pendingChanges[port.AddrPort] = hopsByMembers[key]
	}

	state.lastWarning = a.warnIfDegraded(announcement, state, old.lastWarning)
	a.addresses[addr] = state
}

// selectPorts returns the state of an address without its hop tables: the ports that can use DSR on this node, and why
// any others cannot.
func (a *Applier) selectPorts(family *familyState, announcement *announce.Announcement) addressState {
	state := addressState{fallbackReason: a.findFallbackReason(family, announcement)}
	if state.fallbackReason != "" {
		return state
	}

	for svc, frontend := range announcement.Frontends() {
		if svc.DSR && svc.PortSupportsDSR(frontend) {
			state.portsToProbe = append(state.portsToProbe, frontend.Addr)
		}
	}
	a.cfg.EgressPath.RequestCheck() // have the firewall probed for these ports

	// Leave out the ports whose packets the node's firewall or qdisc would drop.
	state.fallbackReason = a.obstacles.AllPorts
	if state.fallbackReason != "" {
		return state
	}

	for _, port := range announcement.DSRPorts(family.subnets) {
		if obstacle := a.obstacles.ForPort(port.AddrPort); obstacle != "" {
			state.fallbackReason = cmp.Or(state.fallbackReason, obstacle)
		} else {
			state.ports = append(state.ports, port)
		}
	}
	return state
}

// portsToProbe returns the ports that want DSR. The EgressPath checks that the firewall lets their packets leave the
// node.
func (a *Applier) portsToProbe() []netip.AddrPort {
	a.mu.Lock()
	defer a.mu.Unlock()

	var ports []netip.AddrPort
	for _, state := range a.addresses {
		ports = append(ports, state.portsToProbe...)
	}
	return ports
}

// plannedHops returns the desired hop tables of all DSR ports in an IP family.
func (a *Applier) plannedHops(family nfnl.Family) hopsByPort {
	planned := hopsByPort{}
	for addr, state := range a.addresses {
		for i, port := range state.ports {
			if nfnl.FamilyOf(addr) == family {
				planned[port.AddrPort] = state.hops[i]
			}
		}
	}
	return planned
}

// refreshLinks lists the node's interfaces, unless they were listed within linkRefreshInterval.
func (a *Applier) refreshLinks() {
	if time.Since(a.linksListedAt) < linkRefreshInterval {
		return
	}

	links, err := lan.ListLinks(netns.FromPath(a.cfg.Node.Netns), a.cfg.Node.Addrs)
	if err != nil {
		a.cfg.Log.Warn("cannot list the interfaces for direct server return", "error", err)
		return
	}
	a.linksListedAt = time.Now()

	for _, state := range a.families {
		changed := state.setLinks(links)
		a.linksChanged = a.linksChanged || changed
	}
}

// DetectDrift reports whether Program must run although there is no new snapshot, for example after
// `nft flush ruleset`.
func (a *Applier) DetectDrift(context.Context) (differs bool, err error) {
	a.mu.Lock()
	defer a.mu.Unlock()

	if a.stopped {
		return false, nil
	}
	// There is no plan yet, or no Service uses DSR. Program must then run only to replace a previous process's rules, or
	// to retry after an error.
	if a.plan == nil {
		return a.hasInheritedRules || a.programErr != nil, nil
	}

	a.refreshLinks()
	a.forgetDamagedTables()
	for _, state := range a.families {
		differs = differs || state.installedPorts == nil
	}
	return differs || a.linksChanged || a.obstacles != a.cfg.EgressPath.Obstacles(), nil
}
