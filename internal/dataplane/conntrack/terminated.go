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

const minQuietTime = time.Second

// missedReset reports whether a flow has unacknowledged data, and has seen no retransmission for a second. This is how a flow
// looks when conntrack has ignored its reset.
func missedReset(f nfnl.Flow, timeout time.Duration) bool {
	return f.State == nfnl.Established && f.Unacknowledged && f.TTL < timeout-minQuietTime
}

// unacknowledgedTimeout returns the least time that a packet gives to a flow with unacknowledged data.
func (c *Cleaner) unacknowledgedTimeout() time.Duration {
	least := 5 * time.Minute // the kernel's default
	for _, state := range []string{"unacknowledged", "max_retrans", "established"} {
		least = min(least, c.readTimeout("tcp_timeout_"+state, least))
	}
	return least
}

// recordTerminatedEndpoints records the terminating TCP endpoints that a change has removed, and forgets those whose address is in
// use again. It reads only the slices: pods still run if their share has lost its weight, or their node is silent.
func (c *Cleaner) recordTerminatedEndpoints(change model.ServiceChange) {
	if change.New == nil {
		return
	}

	var before []*model.BackendSlice
	if change.Old != nil {
		before = change.Old.Slices
	}

	for _, s := range before {
		if slices.Contains(change.New.Slices, s) {
			continue
		}
		for _, b := range s.Backends {
			if b.Terminating && b.Protocol == model.TCP {
				c.terminatedAt[b.Addr] = time.Now()
			}
		}
	}

	if len(c.terminatedAt) == 0 {
		return
	}

	for _, s := range change.New.Slices {
		for _, b := range s.Backends {
			delete(c.terminatedAt, b.Addr)
		}
	}

	if len(c.terminatedAt) > 0 {
		c.terminatedSignal.Notify()
	}
}

// takeTerminatedEndpoints removes and returns the endpoints that are gone for so long that their flows are quiet.
func (c *Cleaner) takeTerminatedEndpoints() map[netip.AddrPort]bool {
	c.mu.Lock()
	defer c.mu.Unlock()

	taken := map[netip.AddrPort]bool{}
	left := map[netip.AddrPort]time.Time{}
	for e, gone := range c.terminatedAt {
		if time.Since(gone) > minQuietTime {
			taken[e] = true
		} else {
			left[e] = gone
			c.terminatedSignal.Notify()
		}
	}

	c.terminatedAt = left
	return taken
}

// runTerminatedCleanup has its own pause, so that rollouts do not delay the search after a node has died.
func (c *Cleaner) runTerminatedCleanup(ctx context.Context, t Table) {
	runThrottledSearch(ctx, c.terminatedSignal, c.takeTerminatedEndpoints, func(gone map[netip.AddrPort]bool) {
		timeout := c.unacknowledgedTimeout()
		families := map[nfnl.Family]bool{}
		for e := range gone {
			families[nfnl.FamilyOf(e.Addr())] = true
		}

		var found []nfnl.Flow
		var err error
		for family := range families {
			err = errors.Join(err, t.Flows(family, uint8(model.TCP), func(f nfnl.Flow) {
				if gone[f.ReplySrc] && f.ReplySrc != f.Dst && missedReset(f, timeout) {
					found = append(found, f)
				}
			}))
		}

		if err := errors.Join(err, c.deleteFlows(t, found)); err != nil {
			c.log.Warn("a client that uses a port again may get no answer", "error", err)
		}
	})
}
