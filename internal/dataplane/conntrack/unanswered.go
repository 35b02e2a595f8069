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

// lostEndpoints has the TCP endpoints that disappeared without terminating, because their node died for example. The key
// is the address and port to which clients connected.
type lostEndpoints map[destination]map[netip.AddrPort]bool

// recordLostEndpoints records the endpoints that a change has removed, and forgets those that have come back. It does not
// know about endpoints that disappeared while no process was running.
func (c *Cleaner) recordLostEndpoints(change model.ServiceChange, node *model.Node) {
	if change.New == nil || change.Old == nil || !change.New.Proxied || !change.Old.Proxied ||
		(sameBackends(change.Old, change.New) && slices.Equal(change.Old.DeadNodes, change.New.DeadNodes)) {
		return
	}

	lost := c.lostEndpoints[change.Name]
	for _, f := range change.New.Frontends {
		if f.Protocol != model.TCP {
			continue
		}

		gone, there := diffEndpoints(change.Old, change.New, f)
		if len(gone) == 0 && len(lost) == 0 {
			continue
		}
		if lost == nil {
			lost = lostEndpoints{}
			c.lostEndpoints[change.Name] = lost
		}

		for _, d := range frontendDestinations(change.New, f, node) {
			lost.updateDestination(d, gone, there)
		}
	}

	if lost != nil && len(lost) == 0 {
		delete(c.lostEndpoints, change.Name)
	}
}

func (u lostEndpoints) updateDestination(d destination, gone []netip.AddrPort, there map[netip.AddrPort]bool) {
	if u[d] == nil {
		u[d] = map[netip.AddrPort]bool{}
	}

	for _, e := range gone {
		u[d][e] = true
	}

	for e := range u[d] {
		if there[e] {
			delete(u[d], e)
		}
	}

	if len(u[d]) == 0 {
		delete(u, d)
	}
}

// diffEndpoints returns the endpoints of a frontend that disappeared without terminating, and those that exist now. Those on
// a silent node count as gone.
func diffEndpoints(before, after *model.Service, f model.Frontend) (gone []netip.AddrPort, there map[netip.AddrPort]bool) {
	there = map[netip.AddrPort]bool{}
	for b := range after.ReachableBackends(f.PortName, f.Protocol) {
		if (b.Ready || b.Serving || b.Terminating) && !slices.Contains(after.DeadNodes, b.NodeName) {
			there[b.Addr] = true
		}
	}
	for b := range before.ReachableBackends(f.PortName, f.Protocol) {
		if (b.Ready || b.Serving) && !b.Terminating && !there[b.Addr] {
			gone = append(gone, b.Addr)
		}
	}
	return gone, there
}

// takeLostEndpoints removes and returns the recorded endpoints of all programmed Services. Those of the others stay,
// because clients would create the same flows again.
func (c *Cleaner) takeLostEndpoints() lostEndpoints {
	c.mu.Lock()
	defer c.mu.Unlock()
	all := lostEndpoints{}
	for n, lost := range c.lostEndpoints {
		if !c.pendingServices[n] {
			maps.Copy(all, lost)
			delete(c.lostEndpoints, n)
		}
	}
	return all
}

// replyGracePeriod is how long endpoints that are gone have to answer datagrams that they have received.
const replyGracePeriod = time.Second

// postponeDeletion deletes a flow after replyGracePeriod. The mutex is held.
func (c *Cleaner) postponeDeletion(f nfnl.Flow) {
	c.postponedFlows = append(c.postponedFlows, f)
	c.postponedSignal.Notify()
}

func (c *Cleaner) runPostponedCleanup(ctx context.Context, t Table) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-c.postponedSignal:
		}

		c.mu.Lock()
		waiting := c.postponedFlows
		c.postponedFlows = nil
		c.mu.Unlock()
		if wake.Sleep(ctx, replyGracePeriod) != nil {
			return
		}
		if err := c.deleteFlows(t, waiting); err != nil {
			c.log.Warn("a client may get no answer", "error", err)
		}
	}
}

// runLostCleanup deletes the TCP flows that endpoints did not answer before they disappeared.
func (c *Cleaner) runLostCleanup(ctx context.Context, t Table) {
	runThrottledSearch(ctx, c.lostSignal, c.takeLostEndpoints, func(lost lostEndpoints) {
		none := func(nftables.Key) bool { return false } // the endpoints tell whose flow it is
		if _, err := deleteMatchingFlows(c, t, lost, none, func(gone map[netip.AddrPort]bool, f nfnl.Flow) bool {
			return f.State == nfnl.SYNSent && gone[f.ReplySrc]
		}); err != nil {
			c.log.Warn("connections to endpoints that are gone may wait for an answer", "error", err)
		}
	})
}
