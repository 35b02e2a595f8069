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

// FrontendLookup reports whether a frontend exists in nftables. If the frontend masquerades its connections, it also
// returns the frontend's endpoints.
type FrontendLookup func(nftables.Key) (masqueraded []netip.AddrPort, ok bool)

// MarkTableInstalled schedules the deletion of TCP flows that missed NAT. Call it once a new nftables table has all
// Services: after a boot, a flush of the ruleset, or an upgrade that replaced the table.
//
// A flow misses NAT if it began before the table existed, or while the table was being replaced. For two minutes, such
// a flow would break every connection from the same source port. A booting node also tracks the packets of connections
// from before its reboot. Without NAT they reach no pod, so their clients would never get a reset.
func (c *Cleaner) MarkTableInstalled(family nfnl.Family, lookup FrontendLookup) {
	c.mu.Lock()
	defer c.mu.Unlock()

	if c.table != nil {
		c.newTableLookups[family] = lookup
		c.newTableSignal.Notify()
	}
}

// FlushUntranslated immediately does the cleanup that MarkTableInstalled has scheduled and Run has not started yet. It
// must be called before exiting, because the next process cannot tell that the table is new.
func (c *Cleaner) FlushUntranslated() { c.deletePendingUntranslatedFlows(c.table) }

// runUntranslatedCleanup does the cleanup that MarkTableInstalled schedules, until ctx is canceled.
func (c *Cleaner) runUntranslatedCleanup(ctx context.Context, table Table) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-c.newTableSignal:
		}

		// Give packets that passed the old rules time to create their conntrack entries.
		if err := wake.Sleep(ctx, searchDelay); err != nil {
			return
		}
		c.deletePendingUntranslatedFlows(table)
	}
}

// deletePendingUntranslatedFlows dequeues the IP families that have a new nftables table, and deletes their
// untranslated flows.
func (c *Cleaner) deletePendingUntranslatedFlows(table Table) {
	c.mu.Lock()
	newTables := c.newTableLookups
	c.newTableLookups = map[nfnl.Family]FrontendLookup{}
	c.mu.Unlock()

	for family, lookup := range newTables {
		if err := c.deleteUntranslatedFlows(table, family, lookup); err != nil {
			c.log.Warn("connections from before the rules may wait for an answer", "error", err)
		}
	}
}

// deleteUntranslatedFlows deletes the unanswered TCP flows to frontends that are missing their DNAT or SNAT. UDP flows
// are left to Clean, because many of them are never answered.
//
// A healthy TCP flow looks the same if the node only routes one of its directions to another owner of the frontend's
// address. It is deleted too, and the frontend takes it over as it does new connections.
func (c *Cleaner) deleteUntranslatedFlows(table Table, family nfnl.Family, lookup FrontendLookup) error {
	unansweredByDst := map[netip.AddrPort][]nfnl.Flow{}
	err := table.Flows(family, uint8(model.TCP), func(flow nfnl.Flow) {
		if flow.State == nfnl.StateSYNSent || flow.IsUnreplied {
			unansweredByDst[flow.Dst] = append(unansweredByDst[flow.Dst], flow)
		}
	})

	var stale []nfnl.Flow
	for dst, flows := range unansweredByDst {
		// Pods and outside clients have separate frontends, and a flow does not show which one it used. Look up the one for
		// pods: if it masquerades, the other one does too.
		key := nftables.Key{Scope: model.Inside, Addr: dst.Addr(), Protocol: model.TCP, Port: dst.Port()}
		masqueraded, isFrontend := lookup(key)
		if !isFrontend {
			// The destination may be a NodePort. An unanswered flow to it can only lack SNAT: without DNAT, the node itself
			// would have answered the SYN with a reset.
			masqueraded, _ = lookup(key.WithUnspecifiedAddr())
		}

		for _, flow := range flows {
			isHairpin := isFrontend && flow.ReplySrc.Addr() == flow.Src.Addr()
			needsSNAT := isHairpin || slices.Contains(masqueraded, flow.ReplySrc)
			missesSNAT := needsSNAT && flow.ReplyDst == flow.Src // replies would go straight to the client
			missesDNAT := isFrontend && !hasDNAT(&flow)
			if missesDNAT || missesSNAT {
				stale = append(stale, flow)
			}
		}
	}
	return errors.Join(err, c.deleteFlows(table, stale))
}
