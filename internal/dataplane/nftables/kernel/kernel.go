//go:build linux

// Package kernel programs the plan of package nftables into the nf_tables of one node's network namespace.
//
// An Applier knows what it last committed (assign.State). For each changed Service, assign.Assign computes the elements
// to change. The Applier commits them in steps, and between two steps every look-up still finds what it needs. So the
// work is proportional to the change, whatever the number of Services. The Applier reads the kernel again when it
// starts, after errors and on request; it finds and repairs changes that another process made to the table. It adopts
// the ids that are in the kernel, so a restart changes no element.
//
// It does not choose backends (model.Select does) and does not watch the API. It touches no table but its own, one for
// each IP family. Package conntrack deletes the flows that lead nowhere, as the last step of Reap.
//
//	kernel.go    opens and closes the tables
//	program.go   finds the Services that have changed, and later deletes what is gone
//	round.go     assigns and commits Services in groups
//	table.go     commits the changes of one table
//	generation.go   notices commits of other processes
//	shared.go     commits and looks up for other parts of this process
//	failclosed.go   closes frontends whose source ranges cannot be programmed
//	observe.go   reads and repairs the tables
//	diff.go      compares them with what was programmed
//	live.go      reads single elements
//	lookup.go    tells where a connection goes
//	count.go     counts connections
//	affinity.go  warns when session affinity has no room for more clients
//	unblock.go    removes Service ranges that cut off the node
//	features.go     serves on a kernel without numgen or fib
//	metrics.go   exports metrics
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

// Kernel is the nf_tables of one network namespace. *nfnl.Conn is the real one.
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

// DefaultTable is the name of the tables when Config has none.
const DefaultTable = "minato"

// Config configures an Applier. Every field may be left zero.
type Config struct {
	Netns        netns.NS        // the node's namespace
	Kernel       Kernel          // an open connection to use instead of Netns; Close closes it
	Conntrack    conntrack.Table // used together with Kernel; nil: no flows are deleted
	Table        string          // name of the tables; default: DefaultTable
	IPv4Only     bool            // no table for IPv6
	ServiceCIDRs []netip.Prefix  // packets to unused addresses in them are dropped, to unused ports refused
	// ConntrackLimits are those of conntrack, which the first Program sets. If they are nil, it sets only the timeouts,
	// because the size belongs to the whole machine.
	ConntrackLimits *conntrack.Limits
	// MaxAffinityClients is how many clients are remembered for each IP family; the default is DefaultMaxAffinityClients.
	// The limit is part of the rules, so changing it replaces the tables.
	MaxAffinityClients int
	// NodePortsOnAllAddrs is needed for a node with ProxySettings, whose NodePorts answer at all addresses of the machine.
	// It is part of the rules too.
	NodePortsOnAllAddrs bool
	Log                 *slog.Logger
}

// Applier keeps the tables of one node in line with the newest snapshot. Its methods may be called from any goroutine;
// they run one after another.
type Applier struct {
	cfg      Config
	ownsConn bool // the Applier opened the socket itself, in cfg.Netns
	kernel   *generationTracker
	flows    *conntrack.Cleaner
	metrics  metrics

	mu            sync.Mutex
	tables        []*table
	pendingLimits *conntrack.Limits                    // still to be set; nil: none
	excluded      serviceSet                           // Services that the node itself serves
	node          *nftables.NodePlan                   // in the kernel; nil: not known
	lastSnapshot  *model.Snapshot                      // of the last Program; nil: all Services have to be planned
	dirty         serviceSet                           // to be planned again, although they did not change since
	awaitingReap  serviceSet                           // some of their elements wait for Reap
	failedClosed  serviceSet                           // failed Services that drop connections to exclude clients
	resyncedFor   map[model.ServiceName]*model.Service // Services that the kernel refused even after it was read again
	needsSweep    bool                                 // there may be elements that belong to no Service
	needsResync   bool                                 // the kernel has to be read before anything else
}

// Open opens the node's nf_tables and reads what a previous process left there. It adopts a table with the present
// rules. A table with other rules keeps working until the first complete snapshot replaces it in one transaction.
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

	own := cfg.Kernel == nil
	if own {
		conn, err := nfnl.Open(cfg.Netns)
		if err != nil {
			return nil, err
		}
		cfg.Kernel, cfg.Conntrack = conn, conn
		cfg.IPv4Only = cfg.IPv4Only || !netns.HasIPv6()
	}

	a := &Applier{
		cfg:          cfg,
		ownsConn:     own,
		kernel:       &generationTracker{Kernel: cfg.Kernel},
		flows:        conntrack.New(cfg.Conntrack, cfg.Netns, cfg.Log),
		metrics:      newMetrics(),
		excluded:     serviceSet{},
		dirty:        serviceSet{},
		awaitingReap: serviceSet{},
		resyncedFor:  map[model.ServiceName]*model.Service{},
	}
	if own {
		a.pendingLimits = cmp.Or(cfg.ConntrackLimits, &conntrack.Limits{MaxPerCore: new(0)})
	}

	liberal := cfg.ConntrackLimits != nil && a.flows.IsLiberal(*cfg.ConntrackLimits)
	for _, f := range []*rules.Family{rules.IPv4, rules.IPv6} {
		if !f.Is6 || !cfg.IPv4Only {
			r := rules.Table{
				Family:              f,
				Name:                cfg.Table,
				MaxAffinityClients:  cfg.MaxAffinityClients,
				NodePortsOnAllAddrs: cfg.NodePortsOnAllAddrs,
				ConntrackLiberal:    liberal,
			}
			if conn, real := cfg.Kernel.(*nfnl.Conn); real {
				r = r.AdaptToKernel(conn)
			}
			a.tables = append(a.tables,
				newTable(a.kernel, r, a.flows.MarkFrontendRemoved, func() { a.flows.MarkTableInstalled(f.ID, a.lookupMasqueradedEndpoints) }))
		}
	}

	if err := errors.Join(a.refreshLocalAddrs(), a.resyncTables()); err != nil {
		a.kernel.Close()
		return nil, err
	}
	return a, nil
}

// HasTables reports whether a node's namespace has minato's tables. If so, the addresses that an earlier process
// programmed still work.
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

// Name names the component in the status.
func (a *Applier) Name() string { return "nftables" }

// SetExcluded leaves out the frontends of these Services from the next Program on, because the node itself answers at
// their addresses: for example kube-dns while the node-local DNS server runs. Each call replaces the previous list.
func (a *Applier) SetExcluded(names ...model.ServiceName) {
	a.mu.Lock()
	defer a.mu.Unlock()
	maps.Copy(a.dirty, a.excluded)
	a.excluded = serviceSet{}
	for _, n := range names {
		a.excluded[n], a.dirty[n] = true, true
	}
}

func (a *Applier) hasOutdatedTable() bool { return anyOutdated(a.tables) }

// Run does the periodic work until ctx ends, and then returns nil: it deletes stale flows, and checks how many clients
// session affinity remembers. It uses a socket of its own, because Program would have to wait if they shared one.
func (a *Applier) Run(ctx context.Context) error {
	flows := a.cfg.Conntrack
	rules := a.cfg.Kernel
	if a.ownsConn {
		conn, err := nfnl.Open(a.cfg.Netns)
		if err != nil {
			return err
		}
		defer conn.Close()
		flows, rules = conn, conn
	}

	var work sync.WaitGroup
	defer work.Wait()

	work.Go(func() { a.flows.Run(ctx, flows) })
	work.Go(func() { a.watchLocalAddrs(ctx) })
	check := time.NewTicker(affinityCheckInterval)
	defer check.Stop()

	for {
		select {
		case <-ctx.Done():
			return nil
		case <-check.C:
			a.checkAffinityUsage(rules)
		}
	}
}

// Close closes the socket. The tables stay and keep working.
func (a *Applier) Close() error {
	a.flows.FlushUntranslated()
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.kernel.Close()
}

// Remove deletes the tables. Afterwards the Applier can only be closed.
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
