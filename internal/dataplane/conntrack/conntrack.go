//go:build linux

// Package conntrack deletes flows whose destination no longer exists. It runs after nftables has deleted the frontends
// and endpoints, because before that, packets would create the same flows again.
//
// The kernel translates all packets of a flow like the first one, for as long as packets arrive. For TCP this is right.
// But a client of UDP or SCTP never notices that its endpoint is gone, and would send to it forever. So this package
// deletes such flows. It also deletes UDP and SCTP flows whose frontend is gone, and those whose client is now excluded
// by source ranges. It keeps flows to endpoints that still serve, even if a new flow would go elsewhere. kube-proxy has
// the same rule in conntrack/cleanup.go, because other rules had caused kubernetes#139628, #48370 and #122740.
//
// A stale flow that has not been answered yet is deleted a second later. Its endpoint may be about to answer, for
// example a pod of CoreDNS that is no longer an endpoint of the DNS Service. Without the flow, the client would not
// recognize the answer. The kernel does not say whether a client waits for a second answer at the same port. So a flow
// of DNS gets this second too if it was just used.
//
// For TCP there are two exceptions. When a node dies, its endpoints disappear without terminating. A client that waits
// for an answer from such an endpoint sends its SYN again, and the flow still leads to the dead endpoint. For two
// minutes, the same happens to another client that gets the same port. Run deletes such unanswered flows, and those
// that began before the node had rules, or while they were replaced.
//
// And a flow stays established for up to five minutes if its reset has crossed a packet of the other end. A new
// connection from the same port follows it. Run deletes such flows when their endpoint has terminated.
//
// Package reset ends open connections; this package only lists them for it.
//
// The package also sets the conntrack limits of the node. It does not know tables and rules.
package conntrack

import (
	"errors"
	"log/slog"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"minato/internal/dataplane/nftables"
	"minato/internal/model"
	"minato/internal/sys/netns"
	"minato/internal/sys/nfnl"
	"minato/internal/sys/wake"
)

// Table is the conntrack table of a network namespace. *nfnl.Conn is the real one.
type Table interface {
	Flows(f nfnl.Family, protocol uint8, yield func(nfnl.Flow)) error
	FlowOfReply(protocol uint8, from, to netip.AddrPort) (nfnl.Flow, error)
	DeleteFlow(nfnl.Flow) error
}

// Cleaner deletes stale flows of one node. Its methods may be called from any goroutine.
type Cleaner struct {
	table        Table
	netns        netns.NS
	log          *slog.Logger
	syncDuration prometheus.Histogram
	deletedFlows *prometheus.CounterVec

	mu               sync.Mutex
	lastSnapshot     *model.Snapshot
	staleServices    map[model.ServiceName]bool // Services whose flows have to be checked
	removedFrontends map[destination]bool       // frontends that the kernel may no longer have
	lostEndpoints    map[model.ServiceName]lostEndpoints
	pendingServices  map[model.ServiceName]bool     // Services that could not be programmed yet
	lostSignal       wake.Signal                    // for Run: lost has new entries
	postponedFlows   []nfnl.Flow                    // stale, but maybe about to be answered
	postponedSignal  wake.Signal                    // for Run: waiting has new entries
	newTables        map[nfnl.Family]FrontendLookup // see Opened
	newTableSignal   wake.Signal                    // for Run: opened has new entries

	terminatedAt     map[netip.AddrPort]time.Time // TCP endpoints, and when they were removed
	terminatedSignal wake.Signal                  // for Run: terminated has entries
}

// New returns a Cleaner. If t is nil, it deletes nothing.
func New(table Table, ns netns.NS, log *slog.Logger) *Cleaner {
	return &Cleaner{
		table: table,
		netns: ns,
		log:   log.With("namespace", ns.String()),
		syncDuration: prometheus.NewHistogram(prometheus.HistogramOpts{
			Name:    "kubeproxy_conntrack_reconciler_sync_duration_seconds",
			Help:    "How long it took to find and delete flows to endpoints that are gone.",
			Buckets: prometheus.ExponentialBuckets(0.0001, 2, 18),
		}),
		deletedFlows: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "kubeproxy_conntrack_reconciler_deleted_entries_total",
			Help: "Flows to endpoints that are gone, deleted.",
		}, []string{"ip_family"}),
		staleServices:    map[model.ServiceName]bool{},
		removedFrontends: map[destination]bool{},
		lostEndpoints:    map[model.ServiceName]lostEndpoints{},
		newTables:        map[nfnl.Family]FrontendLookup{},
		lostSignal:       wake.New(),
		postponedSignal:  wake.New(),
		newTableSignal:   wake.New(),
		terminatedAt:     map[netip.AddrPort]time.Time{},
		terminatedSignal: wake.New(),
	}
}

// needsFlowCleanup reports whether clients of this protocol do not notice that their endpoint is gone.
func needsFlowCleanup(p model.Protocol) bool { return p == model.UDP || p == model.SCTP }

// canLeaveStaleFlows reports whether a change of a Service can leave stale flows at its remaining frontends. This happens if
// an endpoint is removed, if the first endpoint is added, if an address becomes a frontend (earlier flows to it were
// not translated), or if clients are excluded.
func canLeaveStaleFlows(c model.ServiceChange) bool {
	if c.New == nil || !c.New.Proxied {
		return false
	}

	var old model.Service
	if c.Old != nil && c.Old.Proxied {
		old = *c.Old
	}

	same := sameBackends(&old, c.New)
	for _, f := range c.New.Frontends {
		switch {
		case !needsFlowCleanup(f.Protocol):
		case !slices.Equal(old.ShadowingFrontends, c.New.ShadowingFrontends):
			return true
		case !slices.Contains(old.Frontends, f), excludesClients(old.AllowedSourceRanges(f, nil), c.New.AllowedSourceRanges(f, nil)):
			return true
		case same:
		case needsEndpointCleanup(servingEndpoints(&old, f), servingEndpoints(c.New, f)):
			return true
		}
	}
	return false
}

// sameBackends reports whether pointers show that two versions of a Service have the same backends.
func sameBackends(a, b *model.Service) bool {
	return slices.Equal(a.Slices, b.Slices) && len(a.Shares)+len(b.Shares) == 0
}

// excludesClients reports whether some clients lose access. An empty list of ranges admits all clients.
func excludesClients(before, after []netip.Prefix) bool {
	return len(after) > 0 && (len(before) == 0 || !model.PrefixesCover(after, before))
}

func needsEndpointCleanup(before, after map[netip.AddrPort]bool) bool {
	if len(before) == 0 && len(after) > 0 {
		return true
	}
	for a := range before {
		if !after[a] {
			return true
		}
	}
	return false
}

// servingEndpoints returns the endpoints of a frontend that accept packets, on all nodes, including terminating ones.
func servingEndpoints(s *model.Service, f model.Frontend) map[netip.AddrPort]bool {
	out := map[netip.AddrPort]bool{}
	for b := range s.ReachableBackends(f.PortName, f.Protocol) {
		if (b.Ready || b.Serving) && b.Addr.Addr().Is6() == f.Addr.Addr().Is6() {
			out[b.Addr] = true
		}
	}
	return out
}

// destination is the address and port to which a client sent a flow.
type destination struct {
	protocol model.Protocol
	addr     netip.AddrPort
}

// flowPolicy says which flows to a destination are kept.
type flowPolicy struct {
	endpoints       map[netip.AddrPort]bool
	sourceRanges    []netip.Prefix // client ranges that are admitted; empty: all clients
	frontendRemoved bool           // the destination is no longer a frontend: only flows that were never translated are kept
}

func (a flowPolicy) keepsFlow(f nfnl.Flow) bool {
	if a.frontendRemoved {
		return f.ReplySrc == f.Dst
	}
	return a.endpoints[f.ReplySrc] && (len(a.sourceRanges) == 0 || model.PrefixesContain(a.sourceRanges, f.Src.Addr()))
}

// MarkFrontendRemoved records that a frontend was deleted or replaced. Clean then asks whether the kernel still has it.
func (c *Cleaner) MarkFrontendRemoved(k nftables.Key) {
	if needsFlowCleanup(k.Protocol) {
		c.mu.Lock()
		defer c.mu.Unlock()
		c.removedFrontends[destination{k.Protocol, netip.AddrPortFrom(k.Addr, k.Port)}] = true
	}
}

// MarkChangedServices records the Services whose flows must be cleaned up once next is programmed. The first call
// records all Services with UDP or SCTP ports, because it is unknown what has changed since the previous process ended.
func (c *Cleaner) MarkChangedServices(next *model.Snapshot) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.table == nil || !next.Complete {
		return
	}
	for _, change := range model.Diff(c.lastSnapshot, next).Services {
		if canLeaveStaleFlows(change) {
			c.staleServices[change.Name] = true
		}
		c.recordLostEndpoints(change, next.Node)
		c.recordTerminatedEndpoints(change)
	}
	c.lastSnapshot = next
}

// ProgrammedState describes how much of a snapshot the kernel has.
type ProgrammedState struct {
	Snapshot     *model.Snapshot
	Excluded     map[model.ServiceName]bool // Services that another program on the node serves
	Pending      map[model.ServiceName]bool // Services that could not be programmed
	FailedClosed map[model.ServiceName]bool // pending Services that are closed to excluded clients
	HasFrontend  func(nftables.Key) bool    // reports whether the kernel has a frontend
}

// Clean deletes the recorded flows. It skips Services that could not be programmed, because their clients would create
// the same flows again. Services that are closed to excluded clients are not skipped: these clients cannot come back.
func (c *Cleaner) Clean(r ProgrammedState) {
	c.mu.Lock()
	defer c.mu.Unlock()

	admitted := map[destination]flowPolicy{}
	for d := range c.removedFrontends {
		if k := (nftables.Key{Addr: d.addr.Addr(), Protocol: d.protocol, Port: d.addr.Port()}); !r.HasFrontend(k) {
			admitted[d] = flowPolicy{frontendRemoved: true}
		}
	}

	for n := range c.staleServices {
		s := r.Snapshot.Service(n)
		if s == nil || !s.Proxied || r.Excluded[n] || (r.Pending[n] && !r.FailedClosed[n]) {
			continue
		}
		for _, f := range s.Frontends {
			if needsFlowCleanup(f.Protocol) {
				a := flowPolicy{endpoints: servingEndpoints(s, f), sourceRanges: s.AllowedSourceRanges(f, r.Snapshot.Node)}
				for _, d := range frontendDestinations(s, f, r.Snapshot.Node) {
					admitted[d] = a
				}
			}
		}
	}

	if c.table == nil || c.deleteStaleFlows(admitted, r.HasFrontend) {
		c.removedFrontends = map[destination]bool{} // Go maps never shrink, so ranging over the old one would stay slow
		stale := c.staleServices
		c.staleServices = map[model.ServiceName]bool{}
		for n := range stale {
			if r.Pending[n] {
				c.staleServices[n] = true
			}
		}
	}

	c.pendingServices = maps.Clone(r.Pending)
	if len(c.lostEndpoints) > 0 {
		c.lostSignal.Notify()
	}
}

// frontendDestinations returns the addresses to which clients of a frontend send. The unspecified address stands for all
// addresses of the machine.
func frontendDestinations(s *model.Service, f model.Frontend, node *model.Node) (all []destination) {
	for _, a := range nftables.FrontendAddrs(s, f, node) {
		all = append(all, destination{f.Protocol, netip.AddrPortFrom(a, f.Addr.Port())})
	}
	return all
}

// deleteStaleFlows deletes the flows that are not admitted to their destinations.
func (c *Cleaner) deleteStaleFlows(admitted map[destination]flowPolicy, has func(nftables.Key) bool) (ok bool) {
	if len(admitted) == 0 {
		return true
	}

	start := time.Now()
	var dns []nfnl.Flow
	n, err := deleteMatchingFlows(c, c.table, admitted, has, func(a flowPolicy, f nfnl.Flow) bool {
		switch translated := f.ReplySrc != f.Dst; {
		case a.keepsFlow(f):
		case translated && f.State == nfnl.Unreplied:
			c.postponeDeletion(f)
		case translated && isDNSFlow(f) && !a.frontendRemoved && !a.endpoints[f.ReplySrc]:
			dns = append(dns, f)
		default:
			return true
		}
		return false
	})

	n, err = n+len(dns), errors.Join(err, c.deleteDNSFlows(dns))
	c.syncDuration.Observe(time.Since(start).Seconds())
	if err != nil {
		c.log.Warn("stale flows may be left until the next change", "error", err)
		return false
	}
	if n > 0 {
		c.log.Debug("deleted stale flows", "flows", n)
	}
	return true
}

// deleteMatchingFlows deletes the stale ones of the flows that findFlows finds.
func deleteMatchingFlows[V any](c *Cleaner, t Table, to map[destination]V, has func(nftables.Key) bool,
	stale func(V, nfnl.Flow) bool) (n int, err error) {
	var found []nfnl.Flow
	err = findFlows(c.netns, t, to, has, func(v V, f nfnl.Flow) {
		if stale(v, f) {
			found = append(found, f)
		}
	})
	return len(found), errors.Join(err, c.deleteFlows(t, found))
}

// findFlows calls yield for the flows to some destinations. It lists conntrack once for each protocol and IP family,
// however many destinations there are. has reports the frontends that go before a NodePort with the same port.
func findFlows[V any](ns netns.NS, t Table, to map[destination]V, has func(nftables.Key) bool,
	yield func(V, nfnl.Flow)) error {
	type kind struct {
		Family   nfnl.Family
		protocol model.Protocol
	}

	kinds := map[kind]bool{}
	for d := range to {
		kinds[kind{nfnl.FamilyOf(d.addr.Addr()), d.protocol}] = true
	}

	machine := localAddrCache{ns, map[netip.Addr]bool{}}
	shadowed := map[nftables.Key]bool{} // has may take a lock
	var errs []error
	for k := range kinds {
		errs = append(errs, t.Flows(k.Family, uint8(k.protocol), func(f nfnl.Flow) {
			v, ok := to[destination{k.protocol, f.Dst}]
			if !ok {
				key := nftables.Key{Addr: f.Dst.Addr(), Protocol: k.protocol, Port: f.Dst.Port()}
				v, ok = to[destination{k.protocol, netip.AddrPortFrom(key.WithUnspecifiedAddr().Addr, key.Port)}]
				if _, asked := shadowed[key]; ok && !asked {
					shadowed[key] = has(key)
				}
				ok = ok && !shadowed[key] && machine.isLocal(key.Addr)
			}
			if ok {
				yield(v, f)
			}
		}))
	}
	return errors.Join(errs...)
}

func (c *Cleaner) deleteFlows(t Table, flows []nfnl.Flow) error {
	var errs []error
	for _, f := range flows {
		errs = append(errs, t.DeleteFlow(f))
		c.deletedFlows.WithLabelValues(f.Family.MetricLabel()).Inc()
	}
	return errors.Join(errs...)
}
