//go:build linux

package conntrack

import (
	"context"
	"errors"
	"net/netip"

	"minato/internal/model"
	"minato/internal/sys/nfnl"
	"minato/internal/sys/wake"
)

// Opened records that a new table has got the Services of a snapshot, as after a boot or a flush of the rules. TCP
// flows from before it are not translated. For two minutes, each would fail every connection from the same port.
func (c *Cleaner) Opened(s *model.Snapshot, f nfnl.Family) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.opened[f] = s
	c.early.Notify()
}

func (c *Cleaner) deleteEarly(ctx context.Context, t Table) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-c.early:
		}
		if wake.Sleep(ctx, searchRest) != nil { // for packets that have passed the hook already
			return
		}
		c.mu.Lock()
		opened := c.opened
		c.opened = map[nfnl.Family]*model.Snapshot{}
		c.mu.Unlock()
		for family, s := range opened {
			if err := c.deleteUntranslated(t, family, s); err != nil {
				c.log.Warn("connections from before the rules may wait for an answer", "error", err)
			}
		}
	}
}

// deleteUntranslated deletes the unanswered TCP flows to frontends that were not translated. It leaves out NodePorts,
// because the node itself has refused those connections.
func (c *Cleaner) deleteUntranslated(t Table, family nfnl.Family, s *model.Snapshot) error {
	waiting := map[netip.AddrPort][]nfnl.Flow{}
	err := t.Flows(family, uint8(model.TCP), func(f nfnl.Flow) {
		if f.State == nfnl.SYNSent && f.ReplySrc == f.Dst {
			waiting[f.Dst] = append(waiting[f.Dst], f)
		}
	})
	if len(waiting) == 0 {
		return err
	}
	for svc := range s.Services() {
		for _, f := range svc.Frontends {
			if !svc.Proxied || f.Protocol != model.TCP {
				continue
			}
			err = errors.Join(err, c.deleteAll(t, waiting[f.Addr]))
			delete(waiting, f.Addr)
		}
	}
	return err
}
