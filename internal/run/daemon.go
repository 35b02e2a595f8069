package run

import (
	"cmp"
	"context"
	"os"

	"minato/internal/cluster/containerd"
	"minato/internal/run/instance"
	"minato/internal/run/teardown"
	"minato/internal/sys/systemd"
)

// setUpDaemon prepares the process for memory pressure, user logout and system shutdown. It must run before containerd
// starts, which inherits the OOM score and the systemd scope. Failures are not fatal, because the cluster works
// regardless.
func (u *runner) setUpDaemon() {
	if err := containerd.LowerOOMScores(u.containerdConfig()); err != nil {
		u.opt.Log.Info("cannot lower the OOM score; without memory, the kernel may kill minato before a pod", "error", err)
	}

	if !systemd.Available() {
		if u.cfg.ShutdownGracePeriod != 0 {
			u.Printf("  warning: --shutdown-grace has no effect without systemd; run `minato down` before a shutdown")
		}
		return
	}

	ctx := context.WithoutCancel(u.Context()) // a signal must not leave running pods without their unit
	if u.opt.Detached && systemd.InLoginSession() {
		pids := append(containerd.PIDs(u.containerdConfig()), os.Getpid())
		scope := instance.ScopeUnit(u.inst, os.Getpid())
		if err := systemd.StartScope(ctx, scope, "minato instance "+u.inst.Name, pids); err != nil {
			u.Printf("  warning: the cluster may end when you log out: %v", err)
		}
	}

	gracePeriod := cmp.Or(u.cfg.ShutdownGracePeriod, instance.DefaultShutdownGracePeriod)
	if err := teardown.InstallShutdownUnit(ctx, u.inst, gracePeriod); err != nil {
		u.Printf("  warning: a shutdown will not stop the pods gracefully, so run `minato down` before it: %v", err)
	}
}

// pauseKubelets pauses pod syncing on all nodes, calls onPaused, and blocks until ctx is done or the instance stops. It
// implements controlsocket.Backend.PausePodSync.
func (u *runner) pauseKubelets(ctx context.Context, onPaused func()) {
	for _, n := range u.fleet.Nodes {
		n.Kubelet.PauseSync(ctx)
	}
	onPaused()

	select {
	case <-ctx.Done():
	case <-u.Context().Done():
	}
}
