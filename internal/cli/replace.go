package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"os/exec"
	"slices"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"minato/internal/cli/client"
	"minato/internal/run/instance"
	"minato/internal/sys/controlsocket"
	"minato/internal/sys/wake"
)

// The set of nodes is fixed for the lifetime of a process. `minato node add` and `remove` therefore save the new nodes
// and start a successor process in the background. If the old process ran in the foreground, it then re-executes itself
// and takes over from that successor. It keeps its PID, so the cluster stays attached to the same terminal, systemd
// unit or container.

// pollInterval is how often a command checks while it waits for another minato process or for a node.
const pollInterval = 50 * time.Millisecond

// restartWithNodes replaces the running minato process with one that runs the nodes in next.Nodes. If that fails, it
// rolls back to the previous nodes. The caller must hold LockNodes.
func restartWithNodes(ctx context.Context, inst instance.Instance, next instance.Config, stderr io.Writer) error {
	if err := awaitReadyForHandover(ctx, inst); err != nil { // check again, because draining a node can take minutes
		return err
	}

	old, _, err := inst.LoadConfig()
	if err != nil {
		return err
	}

	pid, err := inst.LockHolder()
	if err != nil {
		return err
	}

	// A pidfd lets us wait for this process later, even if its PID is reused.
	pidfd, err := unix.PidfdOpen(pid, 0)
	if err != nil {
		return fmt.Errorf("find process %d, which runs the cluster: %w", pid, err)
	}
	defer unix.Close(pidfd)

	settings, err := readLaunchSettings(inst, pid)
	if err != nil {
		return fmt.Errorf("read the settings of process %d, which runs the cluster: %w", pid, err)
	}
	if err := closeFDsOnExec(); err != nil {
		return err
	}

	exe, err := os.Executable()
	if err != nil {
		return fmt.Errorf("find the minato binary: %w", err)
	}

	// The successor reads its nodes from the saved configuration.
	cfg := old
	cfg.Nodes = next.Nodes
	cfg.NodesChanged = true
	if err := inst.SaveConfig(cfg); err != nil {
		return err
	}

	start := func() error { return settings.startReplacement(ctx, inst, exe, stderr) }
	if err = start(); err != nil {
		// Restore the configuration. If the old process has already stopped serving, start one with the old nodes.
		rollbackErr := inst.SaveConfig(old)
		if rollbackErr == nil && !isReadyInProcess(inst, pid) {
			fmt.Fprintln(stderr, "minato: rolling back to the previous nodes")
			rollbackErr = start()
		}
		if rollbackErr != nil {
			return fmt.Errorf("%w; then roll back to the previous nodes: %w", err, rollbackErr)
		}
		err = fmt.Errorf("the cluster keeps its nodes: %w", err)
	}

	// If the old process ran in the foreground, it now restarts itself and takes the instance back (see
	// resumeInForeground). Wait for that, even after a rollback.
	if !settings.detached && !isReadyInProcess(inst, pid) {
		if err := awaitForegroundProcess(ctx, inst, pid, pidfd, stderr); err != nil {
			return err
		}
	}
	return errors.Join(err, awaitReadyForHandover(ctx, inst))
}

// awaitForegroundProcess waits until the foreground process pid runs the instance again or has exited. pidfd refers to
// the same process.
func awaitForegroundProcess(ctx context.Context, inst instance.Instance, pid, pidfd int, stderr io.Writer) error {
	fmt.Fprintf(stderr, "  waiting for process %d, in the foreground, to resume running the cluster\n", pid)
	for !isReadyInProcess(inst, pid) && !hasExited(pidfd) {
		if err := wake.Sleep(ctx, pollInterval); err != nil {
			return err
		}
	}

	if hasExited(pidfd) && client.IsRunning(inst) {
		fmt.Fprintf(stderr, "  process %d has exited, so the cluster now runs in the background\n", pid)
	}
	return nil
}

// launchSettings holds the settings of a `minato up` process that are not part of the saved configuration.
type launchSettings struct {
	environment []string // determines the file owner (SUDO_UID) and the HTTP proxies
	logLevel    slog.Level
	detached    bool
}

// readLaunchSettings recovers the launch settings of process pid, which runs the instance.
func readLaunchSettings(inst instance.Instance, pid int) (launchSettings, error) {
	environ, err := os.ReadFile(fmt.Sprintf("/proc/%d/environ", pid))
	if err != nil {
		return launchSettings{}, err
	}
	variables := strings.FieldsFunc(string(environ), func(r rune) bool { return r == 0 })

	// Only a background process has progressFDEnv.
	isProgressFD := func(variable string) bool { return strings.HasPrefix(variable, progressFDEnv+"=") }
	settings := launchSettings{logLevel: inst.LogLevel(), detached: slices.ContainsFunc(variables, isProgressFD)}
	settings.environment = slices.DeleteFunc(variables, isProgressFD)
	return settings, nil
}

// startReplacement runs binary in the background to take over the instance, with the saved configuration and these
// launch settings. Interrupts are not forwarded to it, because both the old and the new process would then exit.
func (l launchSettings) startReplacement(
	ctx context.Context, inst instance.Instance, binary string, stderr io.Writer,
) error {
	cmd := exec.Command(binary, upReplaceArgs(inst, l.logLevel)...)
	cmd.Env = l.environment
	return startDetached(context.WithoutCancel(ctx), inst, cmd, stderr)
}

func upReplaceArgs(inst instance.Instance, level slog.Level) []string {
	return []string{"up", "--replace", "--name", inst.Name, "--state-dir", inst.StateDir, "--log-level", level.String()}
}

// resumeInForeground re-executes this process to take the instance back after `minato node add` or `remove` has
// replaced it. It returns nil if no node change is in progress.
func resumeInForeground(ctx context.Context, inst instance.Instance, level slog.Level) error {
	// `minato node add` and `remove` hold the nodes lock until they are done.
	nodesAreChanging := func() bool {
		unlock, err := inst.LockNodes()
		if err == nil {
			unlock()
		}
		return errors.Is(err, instance.ErrNodesChanging)
	}
	if ctx.Err() != nil || !nodesAreChanging() {
		return nil
	}

	// Wait until the new process is ready to be replaced. If it fails to start, wait for the rollback instead.
	for !canHandOver(inst) && nodesAreChanging() {
		if wake.Sleep(ctx, pollInterval) != nil {
			return nil
		}
	}

	// Exec returns only on failure.
	exe, err := os.Executable()
	if err == nil {
		argv := append(os.Args[:1:1], upReplaceArgs(inst, level)...)
		err = syscall.Exec(exe, argv, os.Environ())
	}
	return fmt.Errorf("resume running the cluster after its nodes changed: %w", err)
}

// awaitReadyForHandover waits until the instance's process has finished starting, and so can be replaced without
// downtime.
func awaitReadyForHandover(ctx context.Context, inst instance.Instance) error {
	for !canHandOver(inst) {
		if !client.IsRunning(inst) {
			return controlsocket.ErrNotRunning
		}
		if err := wake.Sleep(ctx, pollInterval); err != nil {
			return err
		}
	}
	return nil
}

func canHandOver(inst instance.Instance) bool {
	_, err := os.Stat(inst.HandoverSocket())
	return err == nil
}

// isReadyInProcess reports whether process pid runs the instance and has finished starting.
func isReadyInProcess(inst instance.Instance, pid int) bool {
	holder, err := inst.LockHolder()
	return err == nil && holder == pid && canHandOver(inst)
}

func hasExited(pidfd int) bool {
	n, _ := unix.Poll([]unix.PollFd{{Fd: int32(pidfd), Events: unix.POLLIN}}, 0)
	return n > 0
}
