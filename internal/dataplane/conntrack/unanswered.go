//go:build linux

package conntrack

import (
	"context"
	"maps"
	"net/netip"
	"slices"
	"time"

	"minato/internal/dataplane/nftables"
	"minato/internal/model"
	"minato/internal/sys/nfnl"
	"minato/internal/sys/wake"
)

// lostEndpoints holds the TCP endpoints that disappeared without terminating, for example because their node died. It
// is keyed by the destination to which clients connected.
type lostEndpoints map[destination]map[netip.AddrPort]bool

// recordLostEndpoints records the TCP endpoints that a change has removed without termination, and forgets those that
// have come back. It cannot see endpoints that disappeared while no process was running. c.mu must be held.
func (c *Cleaner) recordLostEndpoints(change model.ServiceChange, node *model.Node) {
	if change.New == nil || change.Old == nil || !change.New.Proxied || !change.Old.Proxied {
		return
	}
	// Nothing is lost if neither the backends nor the list of dead nodes has changed.
	if sameBackends(change.Old, change.New) && slices.Equal(change.Old.DeadNodes, change.New.DeadNodes) {
		return
	}

	lost := c.lostEndpoints[change.Name]
	for _, f := range change.New.Frontends {
		if f.Protocol != model.TCP {
			continue
		}

		vanished, present := diffEndpoints(change.Old, change.New, f)
		if len(vanished) == 0 && len(lost) == 0 {
			continue
		}

		if lost == nil {
			lost = lostEndpoints{}
			c.lostEndpoints[change.Name] = lost
		}
		for _, dst := range frontendDestinations(change.New, f, node) {
			lost.updateDestination(dst, vanished, present)
		}
	}

	if lost != nil && len(lost) == 0 {
		delete(c.lostEndpoints, change.Name)
	}
}

// updateDestination adds the vanished endpoints of a destination, and removes those that are present again.
func (l lostEndpoints) updateDestination(dst destination, vanished []netip.AddrPort, present map[netip.AddrPort]bool) {
	if l[dst] == nil {
		l[dst] = map[netip.AddrPort]bool{}
	}
	endpoints := l[dst]

	for _, endpoint := range vanished {
		endpoints[endpoint] = true
	}
	for endpoint := range endpoints {
		if present[endpoint] {
			delete(endpoints, endpoint)
		}
	}

	if len(endpoints) == 0 {
		delete(l, dst)
	}
}

// diffEndpoints returns the endpoints of a frontend that vanished without terminating, and those that are present now.
// An endpoint on a node that misses heartbeats counts as vanished.
func diffEndpoints(
	before, after *model.Service, f model.Frontend,
) (vanished []netip.AddrPort, present map[netip.AddrPort]bool) {
	present = map[netip.AddrPort]bool{}
	for backend := range after.ReachableBackends(f.PortName, f.Protocol) {
		isRunning := backend.Ready || backend.Terminating
		if isRunning && !slices.Contains(after.DeadNodes, backend.NodeName) {
			present[backend.Addr] = true
		}
	}

	for backend := range before.ReachableBackends(f.PortName, f.Protocol) {
		wasActive := backend.Ready && !backend.Terminating
		if wasActive && !present[backend.Addr] {
			vanished = append(vanished, backend.Addr)
		}
	}
	return vanished, present
}

// takeLostEndpoints dequeues the endpoints that vanished without terminating. It leaves those of Services that could
// not be programmed, because the old rules would recreate the same flows.
func (c *Cleaner) takeLostEndpoints() lostEndpoints {
	c.mu.Lock()
	defer c.mu.Unlock()

	taken := lostEndpoints{}
	for name, lost := range c.lostEndpoints {
		if !c.unprogrammedServices[name] {
			maps.Copy(taken, lost)
			delete(c.lostEndpoints, name)
		}
	}
	return taken
}

// replyGracePeriod is how long a removed endpoint has to reply to datagrams that it has already received.
const replyGracePeriod = time.Second

// postponeDeletion queues a flow for Run to delete after replyGracePeriod. c.mu must be held.
func (c *Cleaner) postponeDeletion(flow nfnl.Flow) {
	c.postponedFlows = append(c.postponedFlows, flow)
	c.flowPostponedSignal.Notify()
}

// runPostponedDeletions deletes the flows that postponeDeletion has queued, until ctx is canceled.
func (c *Cleaner) runPostponedDeletions(ctx context.Context, table Table) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-c.flowPostponedSignal:
		}

		c.mu.Lock()
		flows := c.postponedFlows
		c.postponedFlows = nil
		c.mu.Unlock()

		if err := wake.Sleep(ctx, replyGracePeriod); err != nil {
			return
		}
		if err := c.deleteFlows(table, flows); err != nil {
			c.log.Warn("a client may get no answer", "error", err)
		}
	}
}

// runLostEndpointCleanup deletes the TCP flows whose SYN went to a lost endpoint and was never answered, until ctx is
// canceled.
func (c *Cleaner) runLostEndpointCleanup(ctx context.Context, table Table) {
	// There is no need to tell a NodePort from another frontend on the same port: any flow to a lost endpoint is stale.
	noFrontend := func(nftables.Key) bool { return false }
	isStale := func(endpoints map[netip.AddrPort]bool, flow nfnl.Flow) bool {
		return flow.State == nfnl.StateSYNSent && endpoints[flow.ReplySrc]
	}

	runThrottledSearch(ctx, c.endpointLostSignal, c.takeLostEndpoints, func(lost lostEndpoints) {
		if _, err := deleteMatchingFlows(c, table, lost, noFrontend, isStale); err != nil {
			c.log.Warn("connections to endpoints that are gone may wait for an answer", "error", err)
		}
	})
}
