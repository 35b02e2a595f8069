//go:build linux

package kernel

import (
	"context"
	"errors"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"minato/internal/sys/nfnl"
	"minato/internal/sys/wake"
)

// CheckKernelSupport returns an error if the kernel cannot choose among endpoints. Only the first Service would show
// that, since a table without Services has no such rule.
func (a *Applier) CheckKernelSupport() error {
	conn, real := a.cfg.Kernel.(*nfnl.Conn)
	if t := a.tables[0]; real && t.NoNumgen && conn.LacksExpr(t.ID, nfnl.HashedRandom(2, nfnl.R(0))...) {
		return errors.New("the kernel has neither nft_numgen nor nft_hash; `minato doctor` on this machine has the cure")
	}
	return nil
}

// watchLocalAddrs keeps the addresses of the machine in the tables that cannot ask fib, until ctx ends.
func (a *Applier) watchLocalAddrs(ctx context.Context) {
	for slices.ContainsFunc(a.tables, func(t *table) bool { return t.NoFib }) && ctx.Err() == nil {
		if err := a.cfg.Netns.WatchLinks(ctx, a.refreshLocalAddrs, unix.RTNLGRP_IPV4_ROUTE, unix.RTNLGRP_IPV6_ROUTE); err != nil {
			a.cfg.Log.Warn("NodePorts do not follow the addresses of the machine; trying again", "error", err)
			_ = wake.Sleep(ctx, time.Second) // the loop sees whether ctx has ended
		}
	}
}

func (a *Applier) refreshLocalAddrs() error {
	a.mu.Lock()
	defer a.mu.Unlock()

	for _, t := range a.tables {
		if !t.NoFib {
			continue
		}
		var err error
		if t.localAddrs, err = a.cfg.Netns.LocalRanges(t.Is6); err == nil && a.node != nil {
			err = t.writeNodeSets(*a.node, a.cfg.ServiceCIDRs)
		}
		if err != nil {
			return err
		}
	}
	return nil
}
