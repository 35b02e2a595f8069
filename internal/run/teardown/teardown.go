// Package teardown stops instances: the process, its containers and its network. It works as well if the process has
// died.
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

// stopTimeout is how long a process may take to end after it was asked to.
const stopTimeout = 20 * time.Second

// UnlimitedGracePeriod is the limit that leaves every pod its own grace period.
const UnlimitedGracePeriod time.Duration = math.MaxInt64

// Down stops the instance: its pods, its process if one runs, containerd and network. State and loaded images stay.
// Pods get their hooks and their grace period, up to grace; with 0, they get a second and no hooks.
func Down(ctx context.Context, inst instance.Instance, grace time.Duration, out io.Writer) error {
	return DownInProcess(ctx, inst, grace, out, func() {})
}

// DownInProcess is Down for the process that runs the instance. It calls end when the instance has to end and release
// its lock.
func DownInProcess(ctx context.Context, inst instance.Instance, grace time.Duration, out io.Writer, stopInstance func()) error {
	ctx, p := containerd.WithoutLogging(ctx), progress.New(out)
	graceful := grace > 0 && len(containerd.PIDs(containerdConfig(inst))) > 0
	if graceful {
		// The process serves DNS and the API while the pods stop. If it cannot hold its kubelets, because it is starting,
		// hangs or is too old, it has to end first.
		if release, err := controlsocket.NewClient(inst.ControlSocket()).PausePodSync(ctx, stopTimeout); err == nil {
			defer release()
			_ = stopPods(ctx, inst, grace, p) // the second pass reports an error that lasts
		} else if ctx.Err() == nil && !errors.Is(err, controlsocket.ErrNotRunning) {
			p.Printf("  warning: minato is too slow or too old to serve while the pods stop, so they stop without DNS and the API")
		}
	}

	if err := ctx.Err(); err != nil {
		return err
	}

	stopInstance()
	unlock, err := stopWithoutRestart(ctx, inst, p)
	if err != nil {
		return err
	}
	defer unlock()

	if graceful { // containers may still run after the first pass, if containerd or the process died during it
		if err = containerd.RestartIfCrashed(ctx, containerdConfig(inst)); err == nil {
			err = stopPods(ctx, inst, grace, p)
		}
		if ctx.Err() != nil {
			return ctx.Err()
		} else if err != nil {
			p.Printf("  warning: the pods cannot be stopped gracefully: %v", err)
		}
	}
	return RemoveRuntimeState(ctx, inst, p)
}

// Delete is Down without grace, and also removes the state, the run folder and the context in the user's kubeconfig.
// First it says which persistent volumes it removes.
func Delete(ctx context.Context, inst instance.Instance, keepImages bool, out io.Writer) error {
	p := progress.New(out)
	if err := printVolumes(inst, p); err != nil {
		return err
	}

	cfg, _, err := inst.LoadConfig()
	if err != nil {
		p.Printf("continuing without the configuration: %v", err)
	}

	unlock, err := stopWithoutRestart(ctx, inst, p)
	if err != nil {
		return err
	}
	defer unlock()

	if err := RemoveRuntimeState(ctx, inst, p); err != nil {
		return err
	}

	return p.Step("state", func() error {
		if cfg.Kubeconfig != "" {
			if err := kubeconfig.Remove(cfg.Kubeconfig, inst.KubeContext()); err != nil {
				return err
			}
		}
		var keep []string
		if keepImages {
			keep = []string{inst.ImagesDir(), containerdConfig(inst).RootDir()}
		}
		return errors.Join(inst.RemoveStateDir(keep...), os.RemoveAll(inst.RunDir), removeIfEmpty(filepath.Dir(inst.RunDir)),
			removeIfEmpty(filepath.Dir(inst.StateDir)))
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

func removeIfEmpty(dir string) error {
	if filepath.Base(dir) != "minato" {
		return nil
	}
	err := os.Remove(dir)
	if errors.Is(err, os.ErrNotExist) || errors.Is(err, unix.ENOTEMPTY) || errors.Is(err, unix.EBUSY) {
		return nil // EBUSY: the folder is a mount point, as with a disk of its own
	}
	return err
}

const restartWarning = "  warning: systemd may start the cluster again: %v"

// stopWithoutRestart is StopProcess, and also stops a unit that is about to start the instance. Such a unit holds no
// lock: it has failed and will try again, or it still waits for the network.
func stopWithoutRestart(ctx context.Context, inst instance.Instance, p *progress.Reporter) (unlock func(), err error) {
	if unlock, err = StopProcess(ctx, inst, p); err == nil && inst.Name == instance.DefaultName && systemd.Available() {
		if err := systemd.StopServiceWithArgs(ctx, instance.BootUnit, "up"); err != nil {
			p.Printf(restartWarning, err)
		}
	}
	return unlock, err
}

// StopProcess ends the process that runs the instance, if there is one, and takes the instance's lock.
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

	err = p.Step(fmt.Sprintf("process %d to end", pid), func() error {
		if err := terminateProcess(ctx, pid, p); err != nil && !errors.Is(err, unix.ESRCH) {
			return fmt.Errorf("stop process %d: %w", pid, err)
		}

		deadline := time.Now().Add(stopTimeout)
		for {
			if unlock, err = inst.Lock(); !errors.Is(err, instance.ErrAlreadyRunning) {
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

// terminateProcess sends SIGTERM, through systemd if that runs the process. Otherwise systemd would start the cluster again
// after an error or a kill. It sends only one signal, because a second one ends minato without its cleanup.
func terminateProcess(ctx context.Context, pid int, p *progress.Reporter) error {
	if systemd.Available() {
		if stopping, err := systemd.StopServiceByPID(ctx, pid); stopping {
			return nil
		} else if err != nil {
			p.Printf(restartWarning, err)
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

// RemoveRuntimeState removes everything that runs, and every trace in the kernel. The caller holds the lock.
func RemoveRuntimeState(ctx context.Context, inst instance.Instance, p *progress.Reporter) error {
	if err := removeShutdownUnit(ctx, inst); err != nil {
		p.Printf("  warning: the unit %s may stay until the next reboot: %v", instance.ShutdownUnit(inst), err)
	}

	log := slog.New(slog.DiscardHandler)
	return errors.Join(
		p.Step("containers", func() error { return containerd.Stop(ctx, containerdConfig(inst)) }),
		p.Step("network", func() error {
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
		p.Step("volumes", func() error { return mounts.UnmountBelow(inst.StateDir) }))
}
