//go:build linux

// Package kernel programs the plan of package nftables into the nf_tables of one node's network namespace.
//
// An Applier remembers what it last committed, in an assign.State. For each changed Service, assign.Assign computes the
// elements to change. The Applier commits them in steps, so that every lookup still succeeds between two steps. The
// work is therefore proportional to the change, not to the number of Services.
//
// The Applier reads the kernel at startup, after errors and on request. That lets it find and repair changes that
// another process made to its tables. It adopts the IDs that are in the kernel, so a restart changes no element.
//
// This package does not choose backends (model.Select does) and does not watch the API. It modifies only its own
// tables, one for each IP family. As the last step of Reap, package conntrack deletes stale flows.
//
//	kernel.go      opens and closes the tables
//	program.go     finds the Services that have changed, and later deletes removed ones
//	round.go       assigns and commits Services in groups
//	table.go       commits the changes of one table
//	generation.go  notices commits by other processes
//	shared.go      offers commits and lookups to other parts of this process
//	failclosed.go  closes frontends whose source ranges cannot be programmed
//	observe.go     reads and repairs the tables
//	hooks.go       keeps open connections through a flush of the ruleset
//	diff.go        compares the tables with the programmed state
//	live.go        reads single elements
//	lookup.go      finds out where a connection goes
//	count.go       reads connection counters
//	affinity.go    warns when a session affinity map fills up
//	unblock.go     removes Service CIDRs that cut off the node
//	features.go    supports kernels without numgen or fib
//	metrics.go     exports metrics
package kernel

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"time"

	"minato/internal/dataplane/conntrack"
	"minato/internal/dataplane/nftables"
	"minato/internal/dataplane/nftables/rules"
	"minato/internal/model"
	"minato/internal/sys/netns"
	"minato/internal/sys/nfnl"
)

// Kernel gives access to the nf_tables of one network namespace. *nfnl.Conn implements it.
type Kernel interface {
	Commit(*nfnl.Batch) error
	Generation() (uint32, error)
	Tables(nfnl.Family) ([]nfnl.Table, error)
	Chains(f nfnl.Family, table string) ([]nfnl.Chain, error)
	Rules(f nfnl.Family, table, chain string) ([]nfnl.Rule, error)
	Elements(f nfnl.Family, table, set string, restart func(), yield func(nfnl.Element)) error
	Element(f nfnl.Family, table, set string, key []byte) (e nfnl.Element, ok bool, err error)
	Count(f nfnl.Family, table, set string) (n int, ok bool, err error)
	Close() error
}

// DefaultTable is the default name of the nftables tables.
const DefaultTable = "minato"

// Config configures an Applier. All fields are optional.
type Config struct {
	Netns        netns.NS        // the node's network namespace
	Kernel       Kernel          // an open connection to use instead of opening one in Netns; Close closes it
	Conntrack    conntrack.Table // connection for deleting flows if Kernel is set; if nil, none are deleted
	Table        string          // name of the tables; defaults to DefaultTable
	IPv4Only     bool            // do not create a table for IPv6
	ServiceCIDRs []netip.Prefix  // unallocated IPs in these ranges drop packets; unused ports refuse them
	// ConntrackLimits are applied by the first Program. If they are nil, only the default timeouts are set, because the
	// size of the conntrack table affects the whole machine.
	ConntrackLimits *conntrack.Limits
	// MaxAffinityClients is how many clients session affinity remembers for each IP family. It defaults to
	// DefaultMaxAffinityClients. The limit is part of the rules, so changing it replaces the tables.
	MaxAffinityClients int
	// NodePortsOnAllAddrs serves NodePorts on all addresses of the machine, as kube-proxy does. It must be set if the node
	// has model.KubeProxySettings. Changing it replaces the tables.
	NodePortsOnAllAddrs bool
	// BeforeFullSync is called before Program writes tables that it has just read from the kernel, as after a flush of the
	// ruleset. It may call the Applier's Commit.
	BeforeFullSync func()
	Log            *slog.Logger
}

// Applier keeps the tables of one node in sync with the newest snapshot. Its methods are safe for concurrent use; they
// run one after another.
type Applier struct {
	cfg         Config
	ownsConn    bool // the Applier opened the socket itself, in cfg.Netns
	kernel      *generationTracker
	flowCleaner *conntrack.Cleaner
	metrics     metrics

	mu                     sync.Mutex
	tables                 []*table
	pendingConntrackLimits *conntrack.Limits  // nil once the first Program has applied them
	nodePlan               *nftables.NodePlan // what the kernel has; nil if unknown
	lastSnapshot           *model.Snapshot    // from the last Program; nil forces a full sync

	excludedServices     serviceSet // Services that a process on the node serves directly
	dirtyServices        serviceSet // Services that the next Program must plan, even if they did not change
	awaitingReap         serviceSet // Services with elements that Reap must delete
	failedClosedServices serviceSet // Services that failed, and drop new connections to enforce source ranges
	needsClusterSources  bool       // some Service has needed NodePlan.ClusterSourceCIDRs, which stays filled from then on

	// resyncedServiceVersions holds the version of each rejected Service that has already triggered a resync. If the
	// kernel rejects the same version again, another resync would not help.
	resyncedServiceVersions map[model.ServiceName]*model.Service
	mayHaveOrphans          bool // some elements may belong to no Service
	needsResync             bool // our copy of the tables may be wrong, and must be reloaded
}

// Open connects to the node's nf_tables and reads the tables that a previous process left there. It adopts a table that
// has this version's rules. A table with other rules keeps working until the first complete snapshot replaces it in one
// transaction.
func Open(cfg Config) (*Applier, error) {
	if cfg.Table == "" {
		cfg.Table = DefaultTable
	}
	if cfg.MaxAffinityClients == 0 {
		cfg.MaxAffinityClients = DefaultMaxAffinityClients
	}
	if cfg.Log == nil {
		cfg.Log = slog.New(slog.DiscardHandler)
	}

	ownsConn := cfg.Kernel == nil
	if ownsConn {
		conn, err := nfnl.Open(cfg.Netns)
		if err != nil {
			return nil, err
		}
		cfg.Kernel = conn
		cfg.Conntrack = conn
		cfg.IPv4Only = cfg.IPv4Only || !netns.HasIPv6()
	}

	a := &Applier{
		cfg:                     cfg,
		ownsConn:                ownsConn,
		kernel:                  &generationTracker{Kernel: cfg.Kernel},
		flowCleaner:             conntrack.New(cfg.Conntrack, cfg.Netns, cfg.Log),
		metrics:                 newMetrics(),
		excludedServices:        serviceSet{},
		dirtyServices:           serviceSet{},
		awaitingReap:            serviceSet{},
		resyncedServiceVersions: map[model.ServiceName]*model.Service{},
	}
	if ownsConn {
		// By default, set only the timeouts. A MaxPerCore of 0 leaves the size of the conntrack table unchanged.
		a.pendingConntrackLimits = cmp.Or(cfg.ConntrackLimits, &conntrack.Limits{MaxPerCore: new(0)})
	}
	a.initTables()

	addrsErr := a.refreshLocalAddrs()
	resyncErr := a.resyncTables()
	if err := errors.Join(addrsErr, resyncErr); err != nil {
		a.kernel.Close()
		return nil, err
	}
	return a, nil
}

func (a *Applier) initTables() {
	liberal := a.cfg.ConntrackLimits != nil && a.flowCleaner.IsLiberal(*a.cfg.ConntrackLimits)
	for _, family := range []*rules.Family{rules.IPv4, rules.IPv6} {
		if family.Is6 && a.cfg.IPv4Only {
			continue
		}

		spec := rules.Table{
			Family:              family,
			Name:                a.cfg.Table,
			MaxAffinityClients:  a.cfg.MaxAffinityClients,
			NodePortsOnAllAddrs: a.cfg.NodePortsOnAllAddrs,
			ConntrackLiberal:    liberal,
		}
		if conn, ok := a.cfg.Kernel.(*nfnl.Conn); ok {
			spec = spec.AdaptToKernel(conn)
		}

		onInstalled := func() { a.flowCleaner.MarkTableInstalled(family.ID, a.lookupMasqueradedEndpoints) }
		a.tables = append(a.tables, newTable(a.kernel, spec, a.flowCleaner.MarkFrontendRemoved, onInstalled))
	}
}

// HasTables reports whether a network namespace contains minato's tables. If so, the Service addresses that an earlier
// process programmed still work.
func HasTables(ns netns.NS) (bool, error) {
	conn, err := nfnl.Open(ns)
	if err != nil {
		return false, err
	}
	defer conn.Close()

	for _, f := range []*rules.Family{rules.IPv4, rules.IPv6} {
		tables, err := conn.Tables(f.ID)
		if err != nil {
			return false, err
		}
		if slices.ContainsFunc(tables, func(t nfnl.Table) bool { return t.Name == DefaultTable }) {
			return true, nil
		}
	}
	return false, nil
}

// Name returns the name of this component in status reports.
func (a *Applier) Name() string { return "nftables" }

// SetExcluded sets the Services that get no rules, starting with the next Program, because a process on the node
// listens on their addresses. An example is kube-dns while the node-local DNS server runs.
func (a *Applier) SetExcluded(names ...model.ServiceName) {
	a.mu.Lock()
	defer a.mu.Unlock()

	maps.Copy(a.dirtyServices, a.excludedServices)
	a.excludedServices = serviceSet{}
	for _, name := range names {
		a.excludedServices[name] = true
		a.dirtyServices[name] = true
	}
}

func (a *Applier) hasOutdatedTable() bool { return anyOutdated(a.tables) }

// Run does the background work until ctx is canceled, and then returns nil. It deletes stale flows, follows the
// machine's addresses if necessary, and checks how full the session affinity maps are. It opens a socket of its own, so
// that Program does not have to wait for it.
func (a *Applier) Run(ctx context.Context) error {
	conntrackConn := a.cfg.Conntrack
	nftConn := a.cfg.Kernel
	if a.ownsConn {
		conn, err := nfnl.Open(a.cfg.Netns)
		if err != nil {
			return err
		}
		defer conn.Close()
		conntrackConn = conn
		nftConn = conn
	}

	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() { a.flowCleaner.Run(ctx, conntrackConn) })
	wg.Go(func() { a.watchLocalAddrs(ctx) })

	ticker := time.NewTicker(affinityCheckInterval)
	defer ticker.Stop()
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-ticker.C:
			a.checkAffinityUsage(nftConn)
		}
	}
}

// Close closes the socket. The tables stay in the kernel and keep working.
func (a *Applier) Close() error {
	a.flowCleaner.FlushUntranslated()

	a.mu.Lock()
	defer a.mu.Unlock()
	return a.kernel.Close()
}

// Remove deletes the tables from the kernel. Afterwards, only Close may be called.
func (a *Applier) Remove(ctx context.Context) error {
	a.mu.Lock()
	defer a.mu.Unlock()

	for _, t := range a.tables {
		if err := ctx.Err(); err != nil {
			return err
		}
		if err := t.deleteTable(); err != nil {
			return err
		}
	}
	return nil
}
