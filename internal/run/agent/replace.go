package agent

import (
	"cmp"
	"context"
	"errors"
	"path/filepath"
	"time"

	"minato/internal/run/podcontrol"
	"minato/internal/source/kube"
	"minato/internal/sys/handover"
	"minato/internal/sys/lockfile"
	"minato/internal/sys/wake"
)

func (c Config) handoverSocket() string { return filepath.Join(c.StateDir, "handover.sock") }

const pollInterval = 200 * time.Millisecond // whether the other agent on the node is still there

// Run works until ctx ends. The rules stay in the kernel then, and go on working; Cleanup removes them.
//
// If another agent runs on the node, as during a rolling update, Run takes over its sockets when it has a complete
// state. If another agent comes later, Run gives its sockets to that one and then stands by until ctx ends, because a
// container that ended would be started again and take them back. If the other agent ends first, this one goes on.
func Run(ctx context.Context, cfg Config) error {
	kube.SetClientLogger(cfg.Log)
	if err := cfg.checkStateDir(); err != nil {
		cfg.readOnly = true
		cfg.Log.Warn("cannot write to the state folder; this agent leaves nothing for the next one, and may be "+
			"unable to hand over to it", "folder", cfg.StateDir, "error", err)
	}
	cfg.control = podcontrol.Start(cfg.Log)
	defer cfg.control.Stop()
	err := cfg.runOrStandBy(ctx)
	if ctx.Err() != nil && (errors.Is(err, context.Canceled) || errors.As(err, new(restartError))) {
		return nil
	}
	return err
}

// runOrStandBy runs the agent whenever no newer one runs on the node.
func (c Config) runOrStandBy(ctx context.Context) error {
	for {
		replaced, err := run(ctx, c)
		c.kubeProxy = kubeProxyConfig{}
		if again := (restartError{}); errors.As(err, &again) && ctx.Err() == nil {
			c.restarted = true
			c.kubeProxy = again.kubeProxy
			if again.components != nil {
				c.Components = *again.components
				c.ComponentsExplicit = true
			}
			continue
		}

		if !replaced || err != nil {
			return err
		}

		c.Log.Info("another agent has taken over this node; standing by")
		c.control.SetProcess(podcontrol.Process{Components: c.Components.names(), Standby: true})
		unlock, err := c.waitForNodeLock(ctx, func() error { return nil })
		if err != nil {
			return err
		}

		unlock()
		c.Log.Info("the other agent has ended; taking over again")
	}
}

// acquireNode takes the lock of the node, until the agent ends. If another agent has it, acquire takes over its sockets
// first. That cannot be undone without a gap, so it waits until this agent has a complete state.
func (a *agent) acquireNode() error {
	ctx := a.Context()
	unlock, err := a.waitForNodeLock(ctx, func() error {
		a.initialSync.otherAgentServing.Store(true)
		if a.sockets.HasPredecessor() || a.initialSync.checkComplete() != nil {
			return nil
		}
		err := a.sockets.Inherit(ctx, a.handoverSocket())
		if err == nil || errors.Is(err, handover.ErrNoPredecessor) { // it has just started, or is about to end
			return nil
		}
		return cmp.Or(context.Cause(ctx), err)
	})
	if err == nil {
		a.initialSync.otherAgentServing.Store(false)
		a.OnClose(unlock)
	}
	return err
}

// waitForNodeLock waits for the lock of the node. Meanwhile it calls takeOver, which may make the other agent release the lock.
func (c Config) waitForNodeLock(ctx context.Context, takeOver func() error) (unlock func(), err error) {
	for {
		if unlock, err = c.tryNodeLock(takeOver); err != nil || unlock != nil {
			return unlock, err
		}
		if err := wake.Sleep(ctx, pollInterval); err != nil {
			return nil, err
		}
	}
}

// tryNodeLock makes one attempt. Agents take turns, because the lock is free for a moment during a handover, and a third
// agent must not get it then.
func (c Config) tryNodeLock(takeOver func() error) (unlock func(), err error) {
	endTurn, err := c.tryLock("turn.lock")
	if endTurn == nil {
		return nil, err
	}
	defer endTurn()
	if unlock, err = c.tryLock(nodeLockFile); err != nil || unlock != nil {
		return unlock, err
	}
	if err := takeOver(); err != nil {
		return nil, err
	}
	return c.tryLock(nodeLockFile)
}

// nodeLockFile is the file that the agent which serves the node keeps locked.
const nodeLockFile = "lock"

// tryLock locks a file of the state folder, or returns nil if another agent has done so.
func (c Config) tryLock(name string) (unlock func(), err error) {
	f, err := lockfile.Lock(filepath.Join(c.StateDir, name))
	if errors.Is(err, lockfile.ErrLocked) {
		return nil, nil
	}
	if err != nil && c.readOnly {
		return func() {}, nil // forwarding matters more than being the only agent
	}
	if err != nil {
		return nil, err
	}
	return func() { f.Close() }, nil
}
