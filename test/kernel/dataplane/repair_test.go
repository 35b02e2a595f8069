//go:build linux

package dataplane_test

import (
	"context"
	"log/slog"
	"testing"
	"time"

	"minato/internal/apply"
	"minato/internal/apply/status"
	"minato/internal/model"
	"minato/test/kit/netnstest"
	"minato/test/kit/poll"
)

// fixed is a source of one snapshot.
type fixed struct{ *model.Snapshot }

func (f fixed) Current() *model.Snapshot { return f.Snapshot }

func (fixed) Subscribe() (<-chan struct{}, func()) {
	now := make(chan struct{}, 1)
	now <- struct{}{}
	return now, func() {}
}

func TestWhatSomebodyDeletesIsBack(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	w.serve(2)
	snap := model.EmptySnapshot().Edit(func(e *model.Editor) {
		e.SetComplete()
		e.SetService(w.service("web", 1, nil, "10.244.1.2"))
	})
	board := new(status.Board)
	loop := apply.New(apply.Config{Source: fixed{snap}, Node: *w.self, Board: board, Log: slog.New(slog.DiscardHandler),
		Programmers: []apply.Programmer{w.dp}})
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- loop.Run(ctx) }()
	t.Cleanup(func() { cancel(); <-done })
	wait, stop := context.WithTimeout(ctx, poll.Timeout)
	defer stop()
	if err := board.Wait(wait, status.ReachedRevision(snap.Revision)); err != nil {
		t.Fatal(err)
	}
	netnstest.MustEcho(t, w.node, "tcp", "10.96.0.1:80")
	// The differences end when the loop has read the kernel, which is a moment before it writes the elements.
	repaired := func() bool {
		_, err := netnstest.EchoWithShortTimeout(w.node, "tcp", "10.96.0.1:80")
		return err == nil && len(w.differences()) == 0
	}
	for _, command := range []string{"nft flush map ip minato svc", "nft flush chain ip minato output",
		"nft delete table ip minato", "nft flush ruleset"} {
		netnstest.Shell(w.t, w.node, command)
		for deadline := time.Now().Add(poll.Timeout); !repaired(); time.Sleep(20 * time.Millisecond) {
			if time.Now().After(deadline) {
				t.Fatalf("not repaired after %s: %v", command, w.differences())
			}
		}
		netnstest.MustEcho(t, w.node, "tcp", "10.96.0.1:80")
	}
}
