//go:build linux

package xtables_test

import (
	"errors"
	"os"
	"testing"

	"golang.org/x/sys/unix"

	"minato/internal/sys/xtables"
	"minato/test/kit/netnstest"
)

func TestOnlyAChangeNeedsTheLock(t *testing.T) {
	ns := netnstest.NewNamespace(t, "node")
	netnstest.Run(t, ns, "iptables-legacy", "-w", "-N", "mine")
	lock, err := os.Open(xtables.LockFile)
	if err != nil {
		t.Fatal(err)
	}
	defer lock.Close()
	if err := unix.Flock(int(lock.Fd()), unix.LOCK_EX); err != nil {
		t.Fatal(err)
	}
	found := false
	err = xtables.Edit(ns, false, "filter", func(x *xtables.Table) bool { found = x.Chain("mine") != nil; return false })
	if err != nil || !found {
		t.Errorf("a look finds the chain: %t, %v", found, err)
	}
	err = xtables.Edit(ns, false, "filter", func(x *xtables.Table) bool { x.AddChain("new"); return true })
	if !errors.Is(err, xtables.ErrBusy) {
		t.Errorf("a change: %v, want %v", err, xtables.ErrBusy)
	}
}
