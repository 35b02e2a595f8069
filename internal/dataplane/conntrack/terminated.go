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

const quiet = time.Second

// over reports whether a flow has unacknowledged data, and has seen no retransmission for a second. This is how a flow
// looks when conntrack has ignored its reset.
func over(f nfnl.Flow, timeout time.Duration) bool {
	return f.State == nfnl.Established && f.Unacknowledged && f.TTL < timeout-quiet
}

// busyTimeout returns the least time that a packet gives to a flow with unacknowledged data.
func (c *Cleaner) busyTimeout() time.Duration {
	least := 5 * time.Minute // the kernel's default
	for _, state := range []string{"unacknowledged", "max_retrans", "established"} {
		least = min(least, c.timeout("tcp_timeout_"+state, least))
	}
	return least
}

// noteTerminated records the terminating TCP endpoints that a change has removed, and forgets those whose address is in
// use again. It reads only the slices: pods still run if their share has lost its weight, or their node is silent.
func (c *Cleaner) noteTerminated(change model.ServiceChange) {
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
				c.terminated[b.Addr] = time.Now()
			}
		}
	}

	if len(c.terminated) == 0 {
		return
	}

	for _, s := range change.New.Slices {
		for _, b := range s.Backends {
			delete(c.terminated, b.Addr)
		}
	}

	if len(c.terminated) > 0 {
		c.termination.Notify()
	}
}

// takeTerminated removes and returns the endpoints that are gone for so long that their flows are quiet.
func (c *Cleaner) takeTerminated() map[netip.AddrPort]bool {
	c.mu.Lock()
	defer c.mu.Unlock()

	taken := map[netip.AddrPort]bool{}
	left := map[netip.AddrPort]time.Time{}
	for e, gone := range c.terminated {
		if time.Since(gone) > quiet {
			taken[e] = true
		} else {
			left[e] = gone
			c.termination.Notify()
		}
	}

	c.terminated = left
	return taken
}

// deleteTerminated has its own pause, so that rollouts do not delay the search after a node has died.
func (c *Cleaner) deleteTerminated(ctx context.Context, t Table) {
	searchRarely(ctx, c.termination, c.takeTerminated, func(gone map[netip.AddrPort]bool) {
		timeout := c.busyTimeout()
		families := map[nfnl.Family]bool{}
		for e := range gone {
			families[nfnl.FamilyOf(e.Addr())] = true
		}

		var found []nfnl.Flow
		var err error
		for family := range families {
			err = errors.Join(err, t.Flows(family, uint8(model.TCP), func(f nfnl.Flow) {
				if gone[f.ReplySrc] && f.ReplySrc != f.Dst && over(f, timeout) {
					found = append(found, f)
				}
			}))
		}

		if err := errors.Join(err, c.deleteAll(t, found)); err != nil {
			c.log.Warn("a client that uses a port again may get no answer", "error", err)
		}
	})
}
