//go:build linux

package conntrack

import (
	"context"
	"errors"
	"net/netip"
	"slices"
	"time"

	"minato/internal/model"
	"minato/internal/sys/nfnl"
)

// minQuietTime is how long a flow to a terminated endpoint must go without packets before it counts as dead.
const minQuietTime = time.Second

// hasMissedRST reports whether a TCP connection was probably reset without conntrack noticing. Such a flow has
// unacknowledged data, but no retransmission for minQuietTime. timeout must come from unacknowledgedTimeout.
func hasMissedRST(flow nfnl.Flow, timeout time.Duration) bool {
	return flow.State == nfnl.StateEstablished && flow.HasUnackedData && flow.TTL < timeout-minQuietTime
}

// unacknowledgedTimeout returns the conntrack timeout of a TCP flow with unacknowledged data. The kernel applies one of
// three sysctls, so this is the lowest of them.
func (c *Cleaner) unacknowledgedTimeout() time.Duration {
	timeout := 5 * time.Minute // the kernel's default
	for _, state := range []string{"unacknowledged", "max_retrans", "established"} {
		timeout = min(timeout, c.readTimeout("tcp_timeout_"+state, timeout))
	}
	return timeout
}

// recordTerminatedEndpoints records the terminating TCP endpoints that a change has removed, and forgets those whose
// address is in use again. c.mu must be held.
//
// Only removal from the EndpointSlices counts. A pod may still be running if it has merely lost its traffic weight, or
// if its node misses heartbeats.
func (c *Cleaner) recordTerminatedEndpoints(change model.ServiceChange) {
	if change.New == nil {
		return
	}

	var oldSlices []*model.BackendSlice
	if change.Old != nil {
		oldSlices = change.Old.Slices
	}

	// Record the terminating endpoints of all changed slices.
	for _, slice := range oldSlices {
		if slices.Contains(change.New.Slices, slice) {
			continue
		}
		for _, backend := range slice.Backends {
			if backend.Terminating && backend.Protocol == model.TCP {
				c.endpointTerminatedAt[backend.Addr] = time.Now()
			}
		}
	}
	if len(c.endpointTerminatedAt) == 0 {
		return
	}

	// Forget the addresses that are still, or again, in a slice.
	for _, slice := range change.New.Slices {
		for _, backend := range slice.Backends {
			delete(c.endpointTerminatedAt, backend.Addr)
		}
	}
	if len(c.endpointTerminatedAt) > 0 {
		c.endpointTerminatedSignal.Notify()
	}
}

// takeTerminatedEndpoints dequeues the endpoints that were removed more than minQuietTime ago. If newer ones remain, it
// schedules another search.
func (c *Cleaner) takeTerminatedEndpoints() map[netip.AddrPort]bool {
	c.mu.Lock()
	defer c.mu.Unlock()

	due := map[netip.AddrPort]bool{}
	remaining := map[netip.AddrPort]time.Time{}
	for endpoint, removedAt := range c.endpointTerminatedAt {
		if time.Since(removedAt) > minQuietTime {
			due[endpoint] = true
		} else {
			remaining[endpoint] = removedAt
			c.endpointTerminatedSignal.Notify()
		}
	}

	c.endpointTerminatedAt = remaining
	return due
}

// runTerminatedEndpointCleanup deletes the dead flows of terminated endpoints until ctx is canceled. It is throttled
// separately from runLostEndpointCleanup, so that rollouts do not delay the cleanup after a node has died.
func (c *Cleaner) runTerminatedEndpointCleanup(ctx context.Context, table Table) {
	runThrottledSearch(ctx, c.endpointTerminatedSignal, c.takeTerminatedEndpoints,
		func(endpoints map[netip.AddrPort]bool) {
			if err := c.deleteFlowsWithMissedRST(table, endpoints); err != nil {
				c.log.Warn("a client that uses a port again may get no answer", "error", err)
			}
		})
}

// deleteFlowsWithMissedRST deletes the TCP flows to endpoints that conntrack still considers established, although they
// were reset.
func (c *Cleaner) deleteFlowsWithMissedRST(table Table, endpoints map[netip.AddrPort]bool) error {
	timeout := c.unacknowledgedTimeout()
	families := map[nfnl.Family]bool{}
	for endpoint := range endpoints {
		families[nfnl.FamilyOf(endpoint.Addr())] = true
	}

	var stale []nfnl.Flow
	collect := func(flow nfnl.Flow) {
		if endpoints[flow.ReplySrc] && hasDNAT(&flow) && hasMissedRST(flow, timeout) {
			stale = append(stale, flow)
		}
	}
	var err error
	for family := range families {
		err = errors.Join(err, table.Flows(family, uint8(model.TCP), collect))
	}

	return errors.Join(err, c.deleteFlows(table, stale))
}
