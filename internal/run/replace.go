package run

import (
	"context"
	"errors"
	"fmt"
	"os"
	"time"

	"minato/internal/cluster/nodes"
	"minato/internal/run/fleet"
	"minato/internal/run/instance"
	"minato/internal/run/teardown"
	"minato/internal/sys/busy"
	"minato/internal/sys/handover"
)

// lockOrTakeOverInstance takes the instance lock. With --replace, it first takes over from the running process and
// inherits its sockets. replaced reports whether there was such a process.
func (r *runner) lockOrTakeOverInstance(ctx context.Context) (unlock func(), replaced bool, err error) {
	r.sockets = handover.New()
	unlock, err = r.inst.Lock()
	switch {
	case !errors.Is(err, instance.ErrAlreadyRunning): // the lock was free, or locking failed for another reason
		return unlock, false, err
	case !r.opt.Replace:
		return nil, false, fmt.Errorf("%w; stop it with `minato down --name %s`, replace it with `minato up --replace`, or "+
			"choose another --name", err, r.inst.Name)
	}

	// Check the new settings before the takeover, so that the old process keeps running if they are invalid.
	if _, err := nodes.Preflight(NetworkConfig(r.inst, r.cfg, r.opt.Log)); err != nil {
		return nil, false, fmt.Errorf("%w; the running process continues", err)
	}

	err = r.Step("the old process to stop", "old process stopped", func() error {
		sockets, err := handover.Inherit(ctx, r.inst.HandoverSocket())
		if err == nil {
			r.sockets = sockets
		}
		return err
	})
	// The old process is starting, has exited, or does not support handover. Stop it without taking its sockets.
	if errors.Is(err, handover.ErrNoPredecessor) {
		unlock, err = teardown.StopProcess(ctx, r.inst, r.Reporter)
		return unlock, err == nil, err
	}
	if err != nil {
		return nil, false, err
	}

	// The old process has handed over its sockets and released the lock.
	if unlock, err = r.inst.Lock(); err != nil {
		r.sockets.Close()
	}
	return unlock, true, err
}

// completeHandover waits until every node's servers have claimed their sockets, and then tells the old process to exit.
// It does not wait for partitioned nodes, because they receive no updates. A paused node keeps serving, but this
// process lacks the snapshot at which it was paused, so it gets the current one.
func (r *runner) completeHandover() error {
	deadline, cancel := busy.WithTimeout(context.Background(), startupTimeout, os.Getpid())
	defer cancel()

	for _, n := range r.fleet.Nodes {
		isPaused := n.Condition() == fleet.AgentPaused
		for (isPaused || !n.View.IsFrozen()) && !n.Services.HasClaimedSockets() {
			if isPaused {
				n.View.CatchUp()
			}
			select {
			case <-r.Context().Done():
				return context.Cause(r.Context())
			case <-deadline.Done():
				return fmt.Errorf("gave up waiting for the ports of node %s after %v; see %s", n.Name, startupTimeout,
					r.inst.LogFile())
			case <-time.After(10 * time.Millisecond):
			}
		}
	}

	if err := r.sockets.NotifyReady(); err != nil {
		r.opt.Log.Warn("the replaced process was not told to end", "error", err)
	}
	return nil
}
