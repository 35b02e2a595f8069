package teardown

import (
	"context"
	"errors"
	"fmt"
	"os"
	"time"

	"minato/internal/cluster/containerd"
	"minato/internal/run/instance"
	"minato/internal/sys/systemd"
)

// cleanupTimeout is how long a system shutdown waits for Down, on top of the pods' grace period.
const cleanupTimeout = 2 * time.Minute

// InstallShutdownUnit makes systemd run `minato down` when the machine shuts down, even if this process has exited by
// then. The caller must hold the instance lock.
func InstallShutdownUnit(ctx context.Context, inst instance.Instance, grace time.Duration) error {
	program, err := os.Executable()
	if err != nil {
		return fmt.Errorf("find this program: %w", err)
	}
	if err := removeShutdownUnit(ctx, inst); err != nil {
		return err
	}
	if err := os.Symlink(program, instance.BinarySymlink(inst)); err != nil {
		return err
	}

	return systemd.ShutdownUnit{
		Name:           instance.ShutdownUnit(inst),
		Description:    "pods of the minato instance " + inst.Name,
		Script:         shutdownScript(inst, grace),
		Timeout:        grace + cleanupTimeout,
		RequiredMounts: []string{inst.StateDir, program},
		PIDs:           append(containerd.PIDs(containerdConfig(inst)), os.Getpid()),
	}.Start(ctx)
}

// shutdownScript returns the command that the shutdown unit runs when it stops. Deleting the binary symlink turns the
// command into a no-op. That is needed because systemd cannot remove a transient unit without running its stop command.
func shutdownScript(inst instance.Instance, grace time.Duration) string {
	return fmt.Sprintf("test ! -L %[1]s || exec %[1]s down --name %s --grace %v",
		instance.BinarySymlink(inst), inst.Name, grace)
}

// removeShutdownUnit undoes InstallShutdownUnit without stopping the instance.
func removeShutdownUnit(ctx context.Context, inst instance.Instance) error {
	if err := os.Remove(instance.BinarySymlink(inst)); err != nil && !errors.Is(err, os.ErrNotExist) {
		return err
	}
	if !systemd.Available() {
		return nil
	}
	return systemd.Stop(ctx, instance.ShutdownUnit(inst))
}
