//go:build linux

package conntrack

import (
	"context"
	"errors"

	"minato/internal/dataplane/nftables"
	"minato/internal/model"
	"minato/internal/sys/nfnl"
	"minato/internal/sys/wake"
)

// Frontends reports whether a table masquerades the connections with a key, and whether it has that frontend.
type Frontends func(nftables.Key) (masquerades, ok bool)

// Opened records that a new table has got all Services: after a boot, a flush of the rules, or in place of another
// version's table. Flows from before it are not translated. Neither is one whose first packet met parts of both tables,
// or it is not masqueraded. For two minutes, each would fail every connection from the same port.
func (c *Cleaner) Opened(f nfnl.Family, frontends Frontends) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.table != nil {
		c.opened[f] = frontends
		c.early.Notify()
	}
}

// deleteEarly also works once when ctx ends, because the next process cannot know that the table is new.
func (c *Cleaner) deleteEarly(ctx context.Context, t Table) {
	for ended := false; !ended; {
		select {
		case <-ctx.Done():
		case <-c.early:
		}
		ended = wake.Sleep(ctx, searchRest) != nil // for packets that have passed the hook already
		c.mu.Lock()
		opened := c.opened
		c.opened = map[nfnl.Family]Frontends{}
		c.mu.Unlock()
		for family, frontends := range opened {
			if err := c.deleteAstray(t, family, frontends); err != nil {
				c.log.Warn("connections from before the rules may wait for an answer", "error", err)
			}
		}
	}
}

// deleteAstray deletes the unanswered flows to frontends that lack a translation.
func (c *Cleaner) deleteAstray(t Table, family nfnl.Family, frontends Frontends) (err error) {
	untranslated, unmasqueraded := map[nftables.Key][]nfnl.Flow{}, map[nftables.Key][]nfnl.Flow{}
	for _, p := range []model.Protocol{model.TCP, model.UDP, model.SCTP} {
		err = errors.Join(err, t.Flows(family, uint8(p), func(f nfnl.Flow) {
			// A flow does not tell its scope. A frontend that masquerades pods does so with all clients.
			k := nftables.Key{Scope: model.Inside, Addr: f.Dst.Addr(), Protocol: p, Port: f.Dst.Port()}
			switch {
			case !f.Unanswered():
			case f.ReplySrc == f.Dst:
				untranslated[k] = append(untranslated[k], f)
			case f.ReplyDst == f.Src:
				unmasqueraded[k] = append(unmasqueraded[k], f)
			}
		}))
	}
	for k, flows := range untranslated { // at a NodePort, the node itself has refused them
		if _, ok := frontends(k); ok {
			err = errors.Join(err, c.deleteAll(t, flows))
		}
	}
	for k, flows := range unmasqueraded {
		masquerades, ok := frontends(k)
		if !ok {
			masquerades, _ = frontends(k.AtAllAddrs())
		}
		if masquerades {
			err = errors.Join(err, c.deleteAll(t, flows))
		}
	}
	return err
}
