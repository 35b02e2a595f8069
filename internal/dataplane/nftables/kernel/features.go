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

// CheckKernelSupport returns an error if the kernel has no expression that can pick a random endpoint. Without this
// check the problem would appear only with the first Service, because an empty table has no such rule.
func (a *Applier) CheckKernelSupport() error {
	conn, isRealKernel := a.cfg.Kernel.(*nfnl.Conn)
	t := a.tables[0]
	if isRealKernel && t.NoNumgen && conn.LacksExpr(t.ID, nfnl.HashedRandom(2, nfnl.R(0))...) {
		return errors.New("the kernel has neither nft_numgen nor nft_hash; `minato doctor` on this machine has the cure")
	}
	return nil
}

// watchLocalAddrs keeps the NodePort addresses in sync with the machine's addresses until ctx is canceled. This is
// needed only if the kernel lacks the fib expression; otherwise it returns immediately.
func (a *Applier) watchLocalAddrs(ctx context.Context) {
	lacksFib := func(t *table) bool { return t.NoFib }
	for slices.ContainsFunc(a.tables, lacksFib) && ctx.Err() == nil {
		err := a.cfg.Netns.WatchLinks(ctx, a.refreshLocalAddrs, unix.RTNLGRP_IPV4_ROUTE, unix.RTNLGRP_IPV6_ROUTE)
		if err != nil {
			a.cfg.Log.Warn("NodePorts do not follow the addresses of the machine; trying again", "error", err)
			_ = wake.Sleep(ctx, time.Second) // the loop condition checks for cancellation
		}
	}
}

// refreshLocalAddrs reads the machine's addresses for each table that cannot use fib. If the node is already
// programmed, it also writes them to the kernel.
func (a *Applier) refreshLocalAddrs() error {
	a.mu.Lock()
	defer a.mu.Unlock()

	for _, t := range a.tables {
		if !t.NoFib {
			continue
		}

		var err error
		t.localAddrs, err = a.cfg.Netns.LocalRanges(t.Is6)
		if err != nil {
			return err
		}

		if a.nodePlan == nil {
			continue
		}
		if err := t.writeNodeSets(*a.nodePlan, a.cfg.ServiceCIDRs); err != nil {
			return err
		}
	}
	return nil
}
