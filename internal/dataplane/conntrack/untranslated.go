//go:build linux

package conntrack

import (
	"context"
	"errors"
	"net/netip"
	"slices"

	"minato/internal/dataplane/nftables"
	"minato/internal/model"
	"minato/internal/sys/nfnl"
	"minato/internal/sys/wake"
)

// FrontendLookup reports whether a table has a frontend, and returns its endpoints if it masquerades.
type FrontendLookup func(nftables.Key) (masqueraded []netip.AddrPort, ok bool)

// MarkTableInstalled records that a new table has got all Services: after a boot, a flush of the rules, or in place of
// another version's table. A TCP flow lacks a translation if it is older, or if its first packet met parts of both
// tables. For two minutes, it would fail every connection from the same port.
func (c *Cleaner) MarkTableInstalled(f nfnl.Family, frontends FrontendLookup) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.table != nil {
		c.newTables[f] = frontends
		c.newTableSignal.Notify()
	}
}

// FlushUntranslated does what Run has left of the work for Opened, because the next process cannot know that the table
// is new.
func (c *Cleaner) FlushUntranslated() { c.cleanNewTables(c.table) }

func (c *Cleaner) runUntranslatedCleanup(ctx context.Context, t Table) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-c.newTableSignal:
		}
		if wake.Sleep(ctx, searchDelay) != nil { // for packets that have passed the hook already
			return
		}
		c.cleanNewTables(t)
	}
}

func (c *Cleaner) cleanNewTables(t Table) {
	c.mu.Lock()
	opened := c.newTables
	c.newTables = map[nfnl.Family]FrontendLookup{}
	c.mu.Unlock()
	for family, frontends := range opened {
		if err := c.deleteUntranslatedFlows(t, family, frontends); err != nil {
			c.log.Warn("connections from before the rules may wait for an answer", "error", err)
		}
	}
}

// deleteUntranslatedFlows deletes the unanswered TCP flows to frontends that lack a translation. A flow of UDP may be unanswered
// and healthy, so Clean alone judges those.
func (c *Cleaner) deleteUntranslatedFlows(t Table, family nfnl.Family, frontends FrontendLookup) error {
	waiting := map[netip.AddrPort][]nfnl.Flow{}
	err := t.Flows(family, uint8(model.TCP), func(f nfnl.Flow) {
		if f.State == nfnl.SYNSent {
			waiting[f.Dst] = append(waiting[f.Dst], f)
		}
	})

	var astray []nfnl.Flow
	for to, flows := range waiting {
		// A flow does not tell its scope. A frontend that masquerades pods does so with all clients.
		k := nftables.Key{Scope: model.Inside, Addr: to.Addr(), Protocol: model.TCP, Port: to.Port()}
		masqueraded, isFrontend := frontends(k)
		if !isFrontend { // maybe a NodePort; there, the node itself has refused what was not translated
			masqueraded, _ = frontends(k.WithUnspecifiedAddr())
		}
		for _, f := range flows {
			needsSource := slices.Contains(masqueraded, f.ReplySrc) || (isFrontend && f.ReplySrc.Addr() == f.Src.Addr())
			if (isFrontend && f.ReplySrc == f.Dst) || (needsSource && f.ReplyDst == f.Src) {
				astray = append(astray, f)
			}
		}
	}
	return errors.Join(err, c.deleteFlows(t, astray))
}
