// Package teardown stops an instance's process, containers and network. It also works if the process has crashed.
package teardown

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"math"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"

	"minato/internal/cluster/containerd"
	"minato/internal/cluster/kubeconfig"
	"minato/internal/cluster/kubelet/volumes"
	"minato/internal/cluster/localpv"
	"minato/internal/cluster/mounts"
	"minato/internal/cluster/nodes"
	"minato/internal/run/instance"
	"minato/internal/run/progress"
	"minato/internal/sys/controlsocket"
	"minato/internal/sys/systemd"
)

// stopTimeout is how long a process may take to exit after SIGTERM before it is killed.
const stopTimeout = 20 * time.Second

// UnlimitedGracePeriod is a grace period limit that lets every pod use its full terminationGracePeriodSeconds.
const UnlimitedGracePeriod time.Duration = math.MaxInt64

// Down stops the instance's pods, process, containerd and network, but keeps its state and loaded images. Pods run
// their hooks and get their grace period, capped at grace. If grace is 0, they get one second and no hooks.
func Down(ctx context.Context, inst instance.Instance, grace time.Duration, out io.Writer) error {
	return DownInProcess(ctx, inst, grace, out, func() {})
}

// DownInProcess is like Down, but is called by the process that runs the instance. It calls stopInstance when the
// instance must stop and release its lock.
func DownInProcess(
	ctx context.Context, inst instance.Instance, grace time.Duration, out io.Writer, stopInstance func(),
) error {
	ctx = containerd.WithoutLogging(ctx)
	p := progress.New(out)
	graceful := grace > 0 && len(containerd.PIDs(containerdConfig(inst))) > 0
	if graceful {
		// First, try to stop the pods while the instance still serves DNS and the API. The kubelets must be paused, or they
		// would restart the pods. If pausing fails, the pods are stopped further below.
		release, err := controlsocket.NewClient(inst.ControlSocket()).PausePodSync(ctx, stopTimeout)
		if err == nil {
			defer release()
			_ = stopPods(ctx, inst, grace, p) // the second stopPods call below reports any lasting error
		} else if ctx.Err() == nil && !errors.Is(err, controlsocket.ErrNotRunning) {
			p.Printf("  warning: minato is too slow to serve while the pods stop, so they stop without DNS and the API")
		}
	}

	if err := ctx.Err(); err != nil {
		return err
	}

	stopInstance()
	unlock, err := stopProcessAndBootUnit(ctx, inst, p)
	if err != nil {
		return err
	}
	defer unlock()

	// Stop any pods that still run. The first attempt may have been skipped, or interrupted by a crash.
	if graceful {
		if err = containerd.RestartIfCrashed(ctx, containerdConfig(inst)); err == nil {
			err = stopPods(ctx, inst, grace, p)
		}
		if ctx.Err() != nil {
			return ctx.Err()
		}
		if err != nil {
			p.Printf("  warning: the pods cannot be stopped gracefully: %v", err)
		}
	}
	return RemoveRuntimeState(ctx, inst, p)
}

// Delete is like Down without a grace period, but also removes the state and run directories and the kubeconfig
// context. It first prints the persistent volumes that it will delete.
func Delete(ctx context.Context, inst instance.Instance, keepImages bool, out io.Writer) error {
	p := progress.New(out)
	if err := printVolumes(inst, p); err != nil {
		return err
	}

	cfg, _, err := inst.LoadConfig()
	if err != nil {
		p.Printf("continuing without the configuration: %v", err)
	}

	unlock, err := stopProcessAndBootUnit(ctx, inst, p)
	if err != nil {
		return err
	}
	defer unlock()

	if err := RemoveRuntimeState(ctx, inst, p); err != nil {
		return err
	}

	return p.Step("the state to be deleted", "state deleted", func() error {
		if cfg.Kubeconfig != "" {
			if err := kubeconfig.Remove(cfg.Kubeconfig, inst.KubeContext()); err != nil {
				return err
			}
		}

		var keep []string
		if keepImages {
			keep = []string{inst.ImagesDir(), containerdConfig(inst).RootDir()}
		}
		return errors.Join(
			inst.RemoveStateDir(keep...),
			os.RemoveAll(inst.RunDir),
			removeIfEmpty(filepath.Dir(inst.RunDir)),
			removeIfEmpty(filepath.Dir(inst.StateDir)),
		)
	})
}

func printVolumes(inst instance.Instance, p *progress.Reporter) error {
	entries, err := os.ReadDir(inst.VolumesDir())
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return fmt.Errorf("list the persistent volumes: %w", err)
	}
	for _, e := range entries {
		bytes, _, err := volumes.DiskUsage(filepath.Join(inst.VolumesDir(), e.Name()))
		if err != nil {
			return fmt.Errorf("measure a persistent volume: %w", err)
		}
		p.Printf("deleting the data of claim %s: %d MiB", localpv.ClaimNames([]string{e.Name()})[0], bytes>>20)
	}
	return nil
}

// removeIfEmpty removes dir if it is empty and named "minato", so that directories chosen by the user are left alone.
func removeIfEmpty(dir string) error {
	if filepath.Base(dir) != "minato" {
		return nil
	}
	err := os.Remove(dir)
	if errors.Is(err, os.ErrNotExist) || errors.Is(err, unix.ENOTEMPTY) || errors.Is(err, unix.EBUSY) {
		return nil // EBUSY means that dir is a mount point, such as a dedicated disk
	}
	return err
}

const restartWarningFormat = "  warning: systemd may start the cluster again: %v"

// stopProcessAndBootUnit calls StopProcess, and also stops the systemd unit that starts the instance at boot. That unit
// holds no lock while it waits for the network or for a retry, so StopProcess alone would miss it.
func stopProcessAndBootUnit(
	ctx context.Context, inst instance.Instance, p *progress.Reporter,
) (unlock func(), err error) {
	unlock, err = StopProcess(ctx, inst, p)
	if err == nil && inst.Name == instance.DefaultName && systemd.Available() {
		if err := systemd.StopServiceWithArgs(ctx, instance.BootUnit, "up"); err != nil {
			p.Printf(restartWarningFormat, err)
		}
	}
	return unlock, err
}

// StopProcess stops the process that runs the instance, if any, and takes the instance lock.
func StopProcess(ctx context.Context, inst instance.Instance, p *progress.Reporter) (unlock func(), err error) {
	if err := os.MkdirAll(inst.RunDir, 0o755); err != nil {
		return nil, fmt.Errorf("make the run folder: %w", err)
	}

	unlock, err = inst.Lock()
	if !errors.Is(err, instance.ErrAlreadyRunning) {
		return unlock, err
	}

	pid, pidErr := inst.LockHolder()
	if pidErr != nil {
		return nil, pidErr
	}

	err = p.Step(fmt.Sprintf("process %d to exit", pid), fmt.Sprintf("process %d stopped", pid), func() error {
		if err := terminateProcess(ctx, pid, p); err != nil && !errors.Is(err, unix.ESRCH) {
			return fmt.Errorf("stop process %d: %w", pid, err)
		}

		// The lock becomes free when the process exits. Poll for it, and send SIGKILL after each stopTimeout.
		deadline := time.Now().Add(stopTimeout)
		for {
			unlock, err = inst.Lock()
			if !errors.Is(err, instance.ErrAlreadyRunning) {
				return err
			}

			if time.Now().After(deadline) {
				if err := unix.Kill(pid, unix.SIGKILL); err != nil && !errors.Is(err, unix.ESRCH) {
					return fmt.Errorf("kill process %d: %w", pid, err)
				}
				deadline = deadline.Add(stopTimeout)
			}

			select {
			case <-ctx.Done():
				return ctx.Err()
			case <-time.After(20 * time.Millisecond):
			}
		}
	})
	return unlock, err
}

// terminateProcess sends SIGTERM to pid. If systemd runs the process, it stops the unit instead, so that systemd does
// not restart the cluster. It sends only one signal, because a second one makes minato skip its cleanup.
func terminateProcess(ctx context.Context, pid int, p *progress.Reporter) error {
	if systemd.Available() {
		stopping, err := systemd.StopServiceByPID(ctx, pid)
		if stopping {
			return nil
		}
		if err != nil {
			p.Printf(restartWarningFormat, err)
		}
	}
	return unix.Kill(pid, unix.SIGTERM)
}

// HasRunningPods reports whether the last start of the instance has left pods or a containerd.
func HasRunningPods(name string) bool {
	last, err := instance.New(name, "")
	return err == nil && containerd.InUse(containerdConfig(last))
}

func containerdConfig(inst instance.Instance) containerd.Config {
	return containerd.Config{
		Dir:        inst.ContainerdDir(),
		RunDir:     inst.ContainerdRunDir(),
		CgroupRoot: inst.CgroupRoot(),
		Log:        slog.New(slog.DiscardHandler),
	}
}

// RemoveRuntimeState removes the instance's shutdown unit, containers, network and mounts. The caller must hold the
// lock.
func RemoveRuntimeState(ctx context.Context, inst instance.Instance, p *progress.Reporter) error {
	if err := removeShutdownUnit(ctx, inst); err != nil {
		p.Printf("  warning: the unit %s may stay until the next reboot: %v", instance.ShutdownUnit(inst), err)
	}

	log := slog.New(slog.DiscardHandler)
	return errors.Join(
		p.Step("the containers to stop", "containers stopped", func() error {
			return containerd.Stop(ctx, containerdConfig(inst))
		}),
		p.Step("the network to be removed", "network removed", func() error {
			notices, err := nodes.Delete(ctx, nodes.Config{Name: inst.Name, StateDir: inst.StateDir, Log: log})
			for _, n := range notices {
				if n.Command == "" {
					p.Printf("  note: %s", n.Problem)
				} else {
					p.Printf("  note: %s, run as root: %s", n.Problem, n.Command)
				}
			}
			return err
		}),
		p.Step("the volumes to be unmounted", "volumes unmounted", func() error {
			return mounts.UnmountBelow(inst.StateDir)
		}))
}
