//go:build linux

// Package conntrack deletes conntrack flows whose destination no longer exists. It runs after the frontends and
// endpoints were deleted from nftables, because until then packets would create the same flows again.
//
// The kernel translates all packets of a flow like the first one, for as long as packets keep arriving. That is right
// for TCP. But a UDP or SCTP client never notices that its endpoint is gone, and would send to it forever, so this
// package deletes such flows. It also deletes UDP and SCTP flows whose frontend is gone, or whose client the source
// ranges now exclude. It keeps flows to endpoints that are still serving, even if a new flow would go elsewhere.
// kube-proxy follows the same rule in conntrack/cleanup.go, after other rules had caused kubernetes#139628, #48370 and
// #122740.
//
// A stale flow that has not seen a reply yet is deleted one second later. Its endpoint may be about to reply: for
// example, a CoreDNS pod that is no longer an endpoint of the DNS Service. Without the flow, the client would not
// recognize the reply. A DNS flow that was just used gets the same delay, because the kernel does not show whether its
// client is waiting for a second reply on the same port.
//
// TCP flows are deleted in only three cases, all by Run:
//
//   - The flow is still in the handshake and cannot complete it. When a node dies, its endpoints disappear without
//     terminating, and a retransmitted SYN follows the flow to the dead endpoint. For two minutes, so does any other
//     client that gets the same source port. The same applies to flows that began before the node had rules, or while
//     the rules were being replaced.
//   - Conntrack picked the flow up midstream while the node had no rules, so it lacks NAT, and it has seen no reply.
//     After a reboot, its client would wait for a reset that never comes.
//   - The flow's endpoint has terminated, but conntrack missed the reset because it crossed a packet of the peer. Such
//     a flow stays established for up to five minutes, and captures any new connection from the same port.
//
// Package reset closes open connections; this package only lists them for it.
//
// This package also sets the node's conntrack limits. It knows nothing about nftables tables and rules.
package conntrack

import (
	"errors"
	"log/slog"
	"maps"
	"net/netip"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"minato/internal/dataplane/nftables"
	"minato/internal/model"
	"minato/internal/sys/netns"
	"minato/internal/sys/nfnl"
	"minato/internal/sys/wake"
)

// Table gives access to the conntrack table of a network namespace. *nfnl.Conn implements it.
type Table interface {
	Flows(f nfnl.Family, protocol uint8, yield func(nfnl.Flow)) error
	FlowOfReply(protocol uint8, from, to netip.AddrPort) (nfnl.Flow, error)
	DeleteFlow(nfnl.Flow) error
}

// Cleaner deletes the stale flows of one node. Its methods are safe for concurrent use.
type Cleaner struct {
	table        Table
	netns        netns.NS
	log          *slog.Logger
	syncDuration prometheus.Histogram
	deletedFlows *prometheus.CounterVec

	mu                   sync.Mutex
	lastSnapshot         *model.Snapshot
	servicesToClean      map[model.ServiceName]bool // Services that may have stale flows
	removedFrontends     map[destination]bool       // frontends that the kernel may no longer have
	unprogrammedServices map[model.ServiceName]bool // Services that could not be programmed yet

	// The remaining fields are the work queues of Run, each with the signal that wakes its goroutine.
	lostEndpoints            map[model.ServiceName]lostEndpoints
	endpointLostSignal       wake.Signal
	postponedFlows           []nfnl.Flow // stale flows that may still get a reply
	flowPostponedSignal      wake.Signal
	newTableLookups          map[nfnl.Family]FrontendLookup // nftables tables that were just created
	newTableSignal           wake.Signal
	endpointTerminatedAt     map[netip.AddrPort]time.Time // when each TCP endpoint left its slice
	endpointTerminatedSignal wake.Signal
}

// New returns a Cleaner. If table is nil, the Cleaner deletes nothing.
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
		servicesToClean:          map[model.ServiceName]bool{},
		removedFrontends:         map[destination]bool{},
		lostEndpoints:            map[model.ServiceName]lostEndpoints{},
		endpointLostSignal:       wake.New(),
		flowPostponedSignal:      wake.New(),
		newTableLookups:          map[nfnl.Family]FrontendLookup{},
		newTableSignal:           wake.New(),
		endpointTerminatedAt:     map[netip.AddrPort]time.Time{},
		endpointTerminatedSignal: wake.New(),
	}
}

// flowPolicy says which flows to a destination are still valid.
type flowPolicy struct {
	endpoints       map[netip.AddrPort]bool // serving endpoints
	clients         model.SourceFilter
	clusterSources  []netip.Prefix // the addresses of nodes and pods
	frontendRemoved bool           // the frontend is gone, so all flows with DNAT are stale
}

func (p flowPolicy) keepsFlow(flow nfnl.Flow) bool {
	if p.frontendRemoved {
		return !hasDNAT(&flow)
	}
	if !p.endpoints[flow.ReplySrc] {
		return false
	}
	return p.clients.Admits(flow.Src.Addr(), p.clusterSources)
}

// MarkFrontendRemoved records that a frontend was deleted or replaced. Clean later deletes its flows, unless the kernel
// has the frontend again by then.
func (c *Cleaner) MarkFrontendRemoved(k nftables.Key) {
	if !needsFlowCleanup(k.Protocol) {
		return
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	c.removedFrontends[destination{protocol: k.Protocol, addr: netip.AddrPortFrom(k.Addr, k.Port)}] = true
}

// MarkChangedServices records the Services whose flows must be cleaned up once next is programmed. The first call
// records all Services with UDP or SCTP ports, because anything may have changed since the previous process exited.
func (c *Cleaner) MarkChangedServices(next *model.Snapshot) {
	c.mu.Lock()
	defer c.mu.Unlock()

	if c.table == nil || !next.Complete {
		return
	}

	for _, change := range model.Diff(c.lastSnapshot, next).Services {
		if canLeaveStaleFlows(change) {
			c.servicesToClean[change.Name] = true
		}
		c.recordLostEndpoints(change, next.Node)
		c.recordTerminatedEndpoints(change)
	}
	c.lastSnapshot = next
}

// ProgrammedState describes which parts of a snapshot are programmed in the kernel.
type ProgrammedState struct {
	Snapshot     *model.Snapshot
	Excluded     map[model.ServiceName]bool // Services that another process on the node serves
	Unprogrammed map[model.ServiceName]bool // Services that could not be programmed
	FailedClosed map[model.ServiceName]bool // unprogrammed Services that drop all new connections instead
	HasFrontend  func(nftables.Key) bool    // reports whether the kernel has a frontend
	// ClusterSources lists the addresses of nodes and pods, if any Service's source ranges admit them.
	ClusterSources []netip.Prefix
}

// Clean deletes the stale UDP and SCTP flows of the frontends and Services that were marked as changed.
//
// It skips a Service that could not be programmed, because the old rules would recreate the same flows. If such a
// Service now drops all new connections, its flows cannot come back, so it is cleaned too.
func (c *Cleaner) Clean(state ProgrammedState) {
	c.mu.Lock()
	defer c.mu.Unlock()

	policies := c.buildFlowPolicies(state)
	succeeded := true
	if c.table != nil {
		succeeded = c.deleteStaleFlows(policies, state.HasFrontend)
	}
	// After a failure, keep the list of Services and frontends, so that the next call tries again.
	if succeeded {
		c.clearCompletedWork(state.Unprogrammed)
	}

	// The new rules are in place, so Run may now delete the TCP flows to endpoints that vanished without terminating.
	c.unprogrammedServices = maps.Clone(state.Unprogrammed)
	if len(c.lostEndpoints) > 0 {
		c.endpointLostSignal.Notify()
	}
}

// buildFlowPolicies returns a policy for each destination whose flows Clean must check. c.mu must be held.
func (c *Cleaner) buildFlowPolicies(state ProgrammedState) map[destination]flowPolicy {
	policies := map[destination]flowPolicy{}
	// A removed frontend may have been added again since. Its flows are then still valid.
	for dst := range c.removedFrontends {
		key := nftables.Key{Addr: dst.addr.Addr(), Protocol: dst.protocol, Port: dst.addr.Port()}
		if !state.HasFrontend(key) {
			policies[dst] = flowPolicy{frontendRemoved: true}
		}
	}

	node := state.Snapshot.Node
	for name := range c.servicesToClean {
		svc := state.Snapshot.Service(name)
		hasOldRules := state.Unprogrammed[name] && !state.FailedClosed[name]
		if svc == nil || !svc.Proxied || state.Excluded[name] || hasOldRules {
			continue
		}

		for _, f := range svc.Frontends {
			if !needsFlowCleanup(f.Protocol) {
				continue
			}
			policy := flowPolicy{
				endpoints:      servingEndpoints(svc, f),
				clients:        svc.SourceFilter(f, node),
				clusterSources: state.ClusterSources,
			}
			for _, dst := range frontendDestinations(svc, f, node) {
				policies[dst] = policy
			}
		}
	}
	return policies
}

// clearCompletedWork empties the lists of frontends and Services to clean, except for the Services in pending. It
// allocates new maps, because Go maps never shrink and ranging over the old ones would stay slow. c.mu must be held.
func (c *Cleaner) clearCompletedWork(pending map[model.ServiceName]bool) {
	stillStale := map[model.ServiceName]bool{}
	for name := range c.servicesToClean {
		if pending[name] {
			stillStale[name] = true
		}
	}

	c.servicesToClean = stillStale
	c.removedFrontends = map[destination]bool{}
}

// deleteStaleFlows deletes the flows that violate the policy of their destination, and reports whether it succeeded.
// Flows that may be about to get a reply are left to Run. c.mu must be held.
func (c *Cleaner) deleteStaleFlows(policies map[destination]flowPolicy, hasFrontend func(nftables.Key) bool) bool {
	if len(policies) == 0 {
		return true
	}
	start := time.Now()

	// deleteNow reports whether a flow can be deleted right away. It sets aside those that may still get a reply.
	var dnsFlows []nfnl.Flow
	deleteNow := func(policy flowPolicy, flow nfnl.Flow) bool {
		switch {
		case policy.keepsFlow(flow):
			return false
		case hasDNAT(&flow) && flow.State == nfnl.StateUnreplied:
			// The old endpoint has not replied yet, so give it a moment.
			c.postponeDeletion(flow)
			return false
		case hasDNAT(&flow) && isDNSFlow(flow) && !policy.frontendRemoved && !policy.endpoints[flow.ReplySrc]:
			// A resolver may send two queries from one port, and still wait for the second reply. Check these flows below.
			dnsFlows = append(dnsFlows, flow)
			return false
		}
		return true
	}
	deleted, err := deleteMatchingFlows(c, c.table, policies, hasFrontend, deleteNow)

	deleted += len(dnsFlows)
	err = errors.Join(err, c.deleteDNSFlows(dnsFlows))

	c.syncDuration.Observe(time.Since(start).Seconds())
	if err != nil {
		c.log.Warn("stale flows may be left until the next change", "error", err)
		return false
	}
	if deleted > 0 {
		c.log.Debug("deleted stale flows", "flows", deleted)
	}
	return true
}
