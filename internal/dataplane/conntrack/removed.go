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

// sweep collects the TCP endpoints that were removed in one way, until their flows are searched. Each sweep has its own
// pause, so that rollouts do not delay the search after a node has died.
type sweep struct {
	covers  func(*model.Backend) bool // gets the endpoint as it was before its removal
	stale   func(nfnl.Flow) bool
	removed map[model.ServiceName]removed
	work    wake.Signal // removed has new entries
}

// quietLeft tells flows that are over. After a reset that it doubts, or data that was not acknowledged, the kernel
// keeps a flow for at most five minutes instead of a day. With less than this left, a second has passed since then.
const quietLeft = 5*time.Minute - time.Second

func newSweeps() []*sweep {
	all := []*sweep{{
		covers: func(b *model.Backend) bool { return (b.Ready || b.Serving) && !b.Terminating },
		stale:  func(f nfnl.Flow) bool { return f.State == nfnl.SYNSent },
	}, {
		covers: func(b *model.Backend) bool { return b.Terminating },
		stale:  func(f nfnl.Flow) bool { return f.State == nfnl.Established && f.Left < quietLeft },
	}}
	for _, s := range all {
		s.removed, s.work = map[model.ServiceName]removed{}, wake.New()
	}
	return all
}

// removed has TCP endpoints that are gone. The key is the address and port to which clients connected.
type removed map[destination]map[netip.AddrPort]bool

// noteRemoved records the endpoints that a change has removed, and forgets those that have come back. It does not
// know about endpoints that disappeared while no process was running.
func (c *Cleaner) noteRemoved(change model.ServiceChange, node *model.Node) {
	if change.New == nil || change.Old == nil || !change.New.Proxied || !change.Old.Proxied ||
		sameBackends(change.Old, change.New) && slices.Equal(change.Old.Silent, change.New.Silent) {
		return
	}
	for _, f := range change.New.Frontends {
		if f.Protocol != model.TCP {
			continue
		}
		gone, there := changes(change.Old, change.New, f)
		for _, s := range c.sweeps {
			if len(s.removed[change.Name]) == 0 && !slices.ContainsFunc(gone, s.covers) {
				continue
			}
			for _, d := range destinations(f, node) {
				s.change(change.Name, d, gone, there)
			}
		}
	}
}

func (s *sweep) change(n model.ServiceName, d destination, gone []*model.Backend, there map[netip.AddrPort]bool) {
	if s.removed[n] == nil {
		s.removed[n] = removed{}
	}
	r := s.removed[n]
	if r[d] == nil {
		r[d] = map[netip.AddrPort]bool{}
	}
	for _, b := range gone {
		if s.covers(b) {
			r[d][b.Addr] = true
		}
	}
	maps.DeleteFunc(r[d], func(e netip.AddrPort, _ bool) bool { return there[e] })
	if len(r[d]) == 0 {
		delete(r, d)
	}
	if len(r) == 0 {
		delete(s.removed, n)
	}
}

// changes returns the endpoints of a frontend that have disappeared, and those that exist now. Those on a silent node
// count as gone.
func changes(before, after *model.Service, f model.Frontend) (gone []*model.Backend, there map[netip.AddrPort]bool) {
	there = map[netip.AddrPort]bool{}
	for b := range after.Reachable(f.PortName, f.Protocol) {
		if (b.Ready || b.Serving || b.Terminating) && !slices.Contains(after.Silent, b.NodeName) {
			there[b.Addr] = true
		}
	}
	for b := range before.Reachable(f.PortName, f.Protocol) {
		if !there[b.Addr] {
			gone = append(gone, b)
		}
	}
	return gone, there
}

// takeRemoved removes and returns the recorded endpoints of all programmed Services. Those of the others stay,
// because clients would create the same flows again.
func (c *Cleaner) takeRemoved(s *sweep) removed {
	c.mu.Lock()
	defer c.mu.Unlock()
	all := removed{}
	for n, r := range s.removed {
		if !c.pending[n] {
			maps.Copy(all, r)
			delete(s.removed, n)
		}
	}
	return all
}

// How long a sweep collects endpoints, and the shortest time between two searches for their flows.
const (
	sweepRest  = 100 * time.Millisecond
	sweepLeast = time.Second
	sweepShare = 300 // the pause is also at least this many times as long as the last search
)

// deleteRemoved deletes TCP flows. It works shortly after Clean instead of during it, because listing flows takes the
// kernel milliseconds even if there are none. It works rarely, because a rollout removes endpoints all the time.
// It uses t instead of the Cleaner's own table, because Clean would have to wait if they shared one.
func (c *Cleaner) deleteRemoved(ctx context.Context, t Table, s *sweep) {
	var next time.Time
	for {
		select {
		case <-ctx.Done():
			return
		case <-s.work:
		}
		if wake.Sleep(ctx, max(sweepRest, time.Until(next))) != nil {
			return
		}
		gone := c.takeRemoved(s)
		if len(gone) == 0 {
			continue // the endpoint is back; no flows were listed, so no pause is necessary
		}
		start := time.Now()
		none := func(nftables.Key) bool { return false } // the endpoints tell whose flow it is
		if _, err := deleteFlows(c, t, gone, none, func(endpoints map[netip.AddrPort]bool, f nfnl.Flow) bool {
			return s.stale(f) && endpoints[f.ReplySrc]
		}); err != nil {
			c.log.Warn("connections to endpoints that are gone may wait for an answer", "error", err)
		}
		next = time.Now().Add(max(sweepLeast, sweepShare*time.Since(start)))
	}
}
