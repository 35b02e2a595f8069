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

	"github.com/spf13/cobra"
	"golang.org/x/sys/unix"

	"minato/internal/cli/client"
	"minato/internal/run/instance"
	"minato/internal/sys/controlsocket"
	"minato/internal/sys/wake"
)

// The nodes of a process never change. So `minato node add` and `remove` save the new nodes, and start a successor in
// the background. A process in the foreground then replaces that successor in turn, and keeps its process id. So its
// terminal, systemd or container still has the cluster.

const pollInterval = 50 * time.Millisecond

// restartWithNodes lets a process with the nodes of next take over the instance. If that fails, it goes back to the saved
// ones. The caller holds LockNodes.
func restartWithNodes(ctx context.Context, inst instance.Instance, next instance.Config, stderr io.Writer) error {
	if err := awaitHandover(ctx, inst); err != nil { // a drain may have taken minutes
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

	pidfd, err := unix.PidfdOpen(pid, 0)
	if err != nil {
		return fmt.Errorf("find process %d, which runs the cluster: %w", pid, err)
	}
	defer unix.Close(pidfd)

	settings, err := readLaunchSettings(pid)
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

	cfg := old
	cfg.Nodes = next.Nodes
	cfg.NodesChanged = true
	if err := inst.SaveConfig(cfg); err != nil {
		return err
	}

	start := func() error { return settings.startReplacement(ctx, inst, exe, stderr) }
	if err = start(); err != nil {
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

	if !settings.detached && !isReadyInProcess(inst, pid) {
		fmt.Fprintf(stderr, "  waiting for process %d, in the foreground, to resume running the cluster\n", pid)
		for !isReadyInProcess(inst, pid) && !hasExited(pidfd) {
			if err := wake.Sleep(ctx, pollInterval); err != nil {
				return err
			}
		}
		if hasExited(pidfd) && client.IsRunning(inst) {
			fmt.Fprintf(stderr, "  process %d has exited, so the cluster now runs in the background\n", pid)
		}
	}
	return errors.Join(err, awaitHandover(ctx, inst))
}

// launchSettings has the settings of a `minato up` that are not saved.
type launchSettings struct {
	environment []string // names the owner of its files, and its proxies
	logLevel    slog.Level
	detached    bool
}

func readLaunchSettings(pid int) (l launchSettings, err error) {
	var lists [2][]string
	for i, file := range []string{"environ", "cmdline"} {
		b, err := os.ReadFile(fmt.Sprintf("/proc/%d/%s", pid, file))
		if err != nil {
			return l, err
		}
		lists[i] = strings.FieldsFunc(string(b), func(r rune) bool { return r == 0 })
	}

	l.environment = slices.DeleteFunc(lists[0], func(v string) bool { return strings.HasPrefix(v, progressFDEnv+"=") })
	l.detached = len(l.environment) < len(lists[0])
	c := &cobra.Command{FParseErrWhitelist: cobra.FParseErrWhitelist{UnknownFlags: true}}
	c.Flags().Var(client.SingleValue(&l.logLevel, "info", parseLogLevel), "log-level", "")
	err = c.ParseFlags(lists[1])
	return l, err
}

// startReplacement lets a program take over the instance in the background, with the saved settings and those of the launch. An
// interrupt does not reach it, because it would end together with its predecessor.
func (l launchSettings) startReplacement(ctx context.Context, inst instance.Instance, binary string, stderr io.Writer) error {
	cmd := exec.Command(binary, upReplaceArgs(inst, l.logLevel)...)
	cmd.Env = l.environment
	return startDetached(context.WithoutCancel(ctx), inst, cmd, stderr)
}

func upReplaceArgs(inst instance.Instance, level slog.Level) []string {
	return []string{"up", "--replace", "--name", inst.Name, "--state-dir", inst.StateDir, "--log-level", level.String()}
}

// resumeInForeground replaces this process by one that takes the instance over again, if it was replaced because of a change of
// the nodes. Otherwise it returns nil.
func resumeInForeground(ctx context.Context, inst instance.Instance, level slog.Level) error {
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

	for !canHandOver(inst) && nodesAreChanging() { // after a failure, the command first goes back to the former nodes
		if wake.Sleep(ctx, pollInterval) != nil {
			return nil
		}
	}

	exe, err := os.Executable()
	if err == nil {
		err = syscall.Exec(exe, append(os.Args[:1:1], upReplaceArgs(inst, level)...), os.Environ())
	}
	return fmt.Errorf("resume running the cluster after its nodes changed: %w", err)
}

// awaitHandover waits until the instance's process can be replaced without a gap, which it cannot while it starts.
func awaitHandover(ctx context.Context, inst instance.Instance) error {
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

// isReadyInProcess reports whether the process pid runs the instance, and has finished its start.
func isReadyInProcess(inst instance.Instance, pid int) bool {
	holder, err := inst.LockHolder()
	return err == nil && holder == pid && canHandOver(inst)
}

func hasExited(pidfd int) bool {
	n, _ := unix.Poll([]unix.PollFd{{Fd: int32(pidfd), Events: unix.POLLIN}}, 0)
	return n > 0
}
