//go:build linux

package dataplane_test

import (
	"errors"
	"testing"

	"minato/test/kit/netnstest"
)

func TestOpenConnectionsWorkAfterAFlushWithoutAnyRepair(t *testing.T) {
	w := newDrainWorld(t)
	w.database(1, remoteBackend)
	all := w.connectAll()

	// As in a handover, the first process exits after the second has started.
	first, second := w.open(), w.open()
	if err := errors.Join(first.HoldNATHooks(), second.HoldNATHooks(), first.Close()); err != nil {
		t.Fatal(err)
	}

	netnstest.Run(t, w.node, "nft", "flush", "ruleset")
	for _, s := range all {
		w.expectOpen(s)
	}

	if err := second.Close(); err != nil {
		t.Fatal(err)
	}
	w.await("the table ends with its socket", func() bool { return !w.hasTable("hooks") })
}
