package agent

import (
	"cmp"
	"context"
	"errors"
	"path/filepath"
	"time"

	"minato/internal/agent/podcontrol"
	"minato/internal/source/kube"
	"minato/internal/sys/handover"
	"minato/internal/sys/lockfile"
	"minato/internal/sys/wake"
)

func (c Config) handoverSocket() string { return filepath.Join(c.StateDir, "handover.sock") }

// pollInterval is how often the agent rechecks conditions that it cannot watch, such as the node lock.
const pollInterval = 200 * time.Millisecond

// Run runs the agent until ctx is done. The kernel rules keep working after it returns, unless kube-proxy runs.
//
// During a rolling update, the new agent takes over the old agent's sockets once its initial sync is complete. The old
// agent then stands by, and resumes if the new one exits. It does not exit itself, because Kubernetes would restart its
// container, which would take the sockets back.
func Run(ctx context.Context, cfg Config) error {
	kube.SetClientLogger(cfg.Log)
	if err := cfg.checkStateDir(); err != nil {
		cfg.isStateDirReadOnly = true
		cfg.Log.Warn("cannot write to the state folder; this agent leaves nothing for the next one, and may be "+
			"unable to hand over to it", "folder", cfg.StateDir, "error", err)
	}

	cfg.controlServer = podcontrol.Start(cfg.Log)
	defer cfg.controlServer.Stop()

	err := cfg.runOrStandBy(ctx)
	if ctx.Err() != nil && (errors.Is(err, context.Canceled) || errors.As(err, new(restartError))) {
		return nil
	}
	return err
}

// runOrStandBy runs the agent, and runs it again after a restartError. When a newer agent takes over the node, it
// stands by until that agent exits.
func (c Config) runOrStandBy(ctx context.Context) error {
	for {
		replaced, err := run(ctx, c)
		c.kubeProxy = kubeProxyConfig{} // forget the configuration, so that the next run reads it again
		var restart restartError
		if errors.As(err, &restart) && ctx.Err() == nil {
			c.hasRestarted = true
			c.kubeProxy = restart.kubeProxy
			if restart.components != nil {
				c.Components = *restart.components
				c.ComponentsExplicit = true
			}
			continue
		}

		if !replaced || err != nil {
			return err
		}

		c.Log.Info("another agent has taken over this node; standing by")
		c.controlServer.SetProcess(podcontrol.Process{Components: c.Components.enabledNames(), Standby: true})

		// Wait for the other agent to exit, which frees the node lock. Release the lock at once, because run takes it again.
		unlock, err := c.waitForNodeLock(ctx, func() error { return nil })
		if err != nil {
			return err
		}

		unlock()
		c.Log.Info("the other agent has ended; taking over again")
	}
}

// takeOverNode takes the node lock and holds it until the agent stops. If another agent holds the lock, takeOverNode
// first takes over its sockets. A takeover cannot be undone without downtime, so it happens only after the
// initial sync.
func (a *agent) takeOverNode() error {
	ctx := a.Context()
	unlock, err := a.waitForNodeLock(ctx, func() error {
		a.initialSync.isOtherAgentServing.Store(true)
		// Do nothing if the sockets are already inherited, or if this agent is not ready to serve.
		if a.sockets.HasPredecessor() || a.initialSync.checkComplete() != nil {
			return nil
		}

		err := a.sockets.Inherit(ctx, a.handoverSocket())
		// ErrNoPredecessor means that the other agent is starting or about to exit, so try again later.
		if err == nil || errors.Is(err, handover.ErrNoPredecessor) {
			return nil
		}
		return cmp.Or(context.Cause(ctx), err)
	})
	if err == nil {
		a.initialSync.isOtherAgentServing.Store(false)
		a.OnClose(unlock)
	}
	return err
}

// waitForNodeLock blocks until it holds the node lock. Each time it finds that another agent holds the lock, it calls
// takeOver, which may make that agent release it.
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

// tryNodeLock makes one attempt to take the node lock, and returns a nil unlock if that fails. It holds "turn.lock"
// meanwhile, so that a third agent cannot grab the node lock while a handover leaves it briefly free.
func (c Config) tryNodeLock(takeOver func() error) (unlock func(), err error) {
	releaseTurnLock, err := c.tryLockFile("turn.lock")
	if releaseTurnLock == nil {
		return nil, err
	}
	defer releaseTurnLock()

	if unlock, err = c.tryLockFile(nodeLockFile); err != nil || unlock != nil {
		return unlock, err
	}
	if err := takeOver(); err != nil {
		return nil, err
	}
	return c.tryLockFile(nodeLockFile)
}

// nodeLockFile is locked by the agent that currently serves the node.
const nodeLockFile = "lock"

// tryLockFile locks a file in the state directory. It returns nil, nil if another agent holds the lock.
func (c Config) tryLockFile(name string) (unlock func(), err error) {
	f, err := lockfile.Lock(filepath.Join(c.StateDir, name))
	if errors.Is(err, lockfile.ErrLocked) {
		return nil, nil
	}
	if err != nil && c.isStateDirReadOnly {
		return func() {}, nil // run without a lock: a second agent on the node is better than none
	}
	if err != nil {
		return nil, err
	}
	return func() { f.Close() }, nil
}
