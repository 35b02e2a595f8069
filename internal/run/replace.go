package run

import (
	"context"
	"errors"
	"fmt"
	"os"
	"time"

	"minato/internal/cluster/nodes"
	"minato/internal/run/instance"
	"minato/internal/run/teardown"
	"minato/internal/sys/busy"
	"minato/internal/sys/handover"
)

// acquireInstance takes the instance lock. With --replace, it first inherits the sockets of the running process.
func (u *runner) acquireInstance(ctx context.Context) (unlock func(), replaced bool, err error) {
	u.sockets = handover.New()
	unlock, err = u.inst.Lock()
	switch {
	case !errors.Is(err, instance.ErrAlreadyRunning):
		return unlock, false, err
	case !u.opt.Replace:
		return nil, false, fmt.Errorf("%w; stop it with `minato down --name %s`, replace it with `minato up --replace`, or "+
			"choose another --name", err, u.inst.Name)
	}

	if _, err := nodes.Preflight(NetworkConfig(u.inst, u.cfg, u.opt.Log)); err != nil {
		return nil, false, fmt.Errorf("%w; the running process continues", err)
	}

	err = u.Step("old process to stop", func() error {
		sockets, err := handover.Inherit(ctx, u.inst.HandoverSocket())
		if err == nil {
			u.sockets = sockets
		}
		return err
	})
	if errors.Is(err, handover.ErrNoPredecessor) { // the process is starting, has exited, or does not support handover
		unlock, err = teardown.StopProcess(ctx, u.inst, u.Reporter)
		return unlock, err == nil, err
	}
	if err != nil {
		return nil, false, err
	}

	if unlock, err = u.inst.Lock(); err != nil {
		u.sockets.Close()
	}
	return unlock, true, err
}

// completeHandover tells the replaced process to exit once the Ingress proxy of every node knows its ports. Frozen
// nodes are skipped, because they receive no updates.
func (u *runner) completeHandover() error {
	deadline, cancel := busy.WithTimeout(context.Background(), startupTimeout, os.Getpid())
	defer cancel()

	for _, n := range u.fleet.Nodes {
		for !n.View.IsFrozen() && !n.Services.IngressPortsKnown() {
			select {
			case <-u.Context().Done():
				return context.Cause(u.Context())
			case <-deadline.Done():
				return fmt.Errorf("gave up waiting for the Ingress proxy of node %s after %v; see %s", n.Name, startupTimeout,
					u.inst.LogFile())
			case <-time.After(10 * time.Millisecond):
			}
		}
	}

	if err := u.sockets.NotifyReady(); err != nil {
		u.opt.Log.Warn("the replaced process was not told to end", "error", err)
	}
	return nil
}
