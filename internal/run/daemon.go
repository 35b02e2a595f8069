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

// setUpOOMScoreAndSystemd prepares the process for memory pressure, user logout and system shutdown. It must run before
// containerd starts, because containerd inherits the OOM score and the systemd scope. Failures are not fatal, because
// the cluster works regardless.
func (r *runner) setUpOOMScoreAndSystemd() {
	if err := containerd.LowerOOMScores(r.containerdConfig()); err != nil {
		r.opt.Log.Info("cannot lower the OOM score; without memory, the kernel may kill minato before a pod", "error", err)
	}

	if !systemd.Available() {
		if r.cfg.ShutdownGracePeriod != 0 {
			r.Printf("  warning: --shutdown-grace has no effect without systemd; run `minato down` before a shutdown")
		}
		return
	}

	// Ignore cancellation, so that a signal cannot leave running pods without the systemd unit that stops them at
	// shutdown.
	ctx := context.WithoutCancel(r.Context())

	// Move the processes out of the login session, where a logout could kill them.
	if r.opt.Detached && systemd.InLoginSession() {
		pids := append(containerd.PIDs(r.containerdConfig()), os.Getpid())
		scope := instance.ScopeUnit(r.inst, os.Getpid())
		if err := systemd.StartScope(ctx, scope, "minato instance "+r.inst.Name, pids); err != nil {
			r.Printf("  warning: the cluster may end when you log out: %v", err)
		}
	}

	gracePeriod := cmp.Or(r.cfg.ShutdownGracePeriod, instance.DefaultShutdownGracePeriod)
	if err := teardown.InstallShutdownUnit(ctx, r.inst, gracePeriod); err != nil {
		r.Printf("  warning: a shutdown will not stop the pods gracefully, so run `minato down` before it: %v", err)
	}
}

// pauseKubelets pauses pod syncing on all nodes, calls onPaused, and blocks until ctx is done or the instance stops. It
// implements controlsocket.Backend.PausePodSync.
func (r *runner) pauseKubelets(ctx context.Context, onPaused func()) {
	for _, n := range r.fleet.Nodes {
		n.Kubelet.PauseSync(ctx)
	}
	onPaused()

	select {
	case <-ctx.Done():
	case <-r.Context().Done():
	}
}
