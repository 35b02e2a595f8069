package cli

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"os"
	"os/exec"
	"os/user"
	"path/filepath"
	"strconv"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"minato/internal/cli/client"
	"minato/internal/run"
	"minato/internal/run/container"
	"minato/internal/run/instance"
	"minato/internal/run/progress"
	"minato/internal/run/teardown"
)

// progressFDEnv is the environment variable that gives a background instance the file descriptor for its progress
// messages.
const progressFDEnv = "MINATO_PROGRESS_FD"

// progressEndMarker follows the last progress message. If the start failed, the error text comes after it.
const progressEndMarker = "\x00"

// closeFDsOnExec marks all file descriptors except the standard ones as close-on-exec. The background instance and its
// containerd outlive this command, and would otherwise keep the caller's pipes and locks open.
func closeFDsOnExec() error {
	if err := unix.CloseRange(3, math.MaxUint32, unix.CLOSE_RANGE_CLOEXEC); err != nil {
		return fmt.Errorf("mark inherited descriptors as close-on-exec: %w", err)
	}
	return nil
}

// runInForeground runs the instance until it stops or receives a signal. SIGINT also shuts down the pods. After SIGTERM
// the pods keep running, and the next start adopts them. If the start fails, it restarts the replaced process, if any.
func runInForeground(ctx context.Context, inst instance.Instance, cfg instance.Config, opts run.Options,
	previous *predecessor, stderr io.Writer) error {
	// A background process reports its progress, and then the outcome of its start, through a pipe to its parent.
	opts.Progress = stderr
	finishProgress := func(error) {}
	if fd, err := strconv.Atoi(os.Getenv(progressFDEnv)); err == nil {
		pipe := os.NewFile(uintptr(fd), "progress")
		os.Unsetenv(progressFDEnv)
		_ = os.Chdir("/") // the flags, which may hold relative paths, are parsed by now
		opts.Progress = pipe
		opts.Detached = true

		finishProgress = func(err error) { // the parent process may be gone, so ignore errors
			message := progressEndMarker
			if err != nil {
				message += err.Error()
			}
			_, _ = io.WriteString(pipe, message)
			pipe.Close()
		}
	}

	// During startup, a signal cancels the instance immediately. Once the instance is ready, the code below decides when
	// to cancel it, because after SIGINT it must keep running until its pods have stopped.
	runCtx, cancel := context.WithCancelCause(context.WithoutCancel(ctx))
	forwardSignal := func() { cancel(context.Cause(ctx)) }
	defer forwardSignal()

	stopForwarding := context.AfterFunc(ctx, forwardSignal)
	onReady := opts.OnReady
	opts.OnReady = func() {
		stopForwarding()
		onReady()
	}

	running, err := upWithUpgradeBackup(runCtx, inst, cfg, opts)
	err = client.WithDiskFullHint(err)
	finishProgress(err)
	if err = previous.rollBackOnError(ctx, err, stderr); err != nil {
		return err
	}

	select {
	case <-running.Done():
	case <-ctx.Done():
	}

	// After SIGTERM, a handover or a failure, stop only this process and leave the pods running.
	if !errors.Is(context.Cause(ctx), client.ErrInterrupted) || running.Replaced() {
		forwardSignal()
		return running.Wait()
	}

	// After Ctrl-C, do what `minato down` does: stop the pods first, and then the instance.
	err = teardown.DownInProcess(context.WithoutCancel(ctx), inst, teardown.UnlimitedGracePeriod, stderr, func() {
		forwardSignal()
		<-running.Done()
	})
	if err != nil {
		fmt.Fprintln(stderr, "minato:", err) // print it here, because WithGracefulInterrupt would hide it
	} else {
		fmt.Fprintln(stderr, stoppedMessage(inst))
	}
	return client.ErrInterrupted
}

// runAsInit acts as the container's init process, and runs the instance as its child. It returns only on error.
func runAsInit(ctx context.Context, inst instance.Instance, args []string) error {
	code, err := container.RunInit(ctx, inst, args)
	if err != nil {
		return err
	}
	os.Exit(code) // bypass WithGracefulInterrupt, which would report a stop signal as an error
	return nil
}

// restartProcess replaces this process with a new `minato up` that uses the saved configuration.
func restartProcess(inst instance.Instance, logLevel string) error {
	exe, err := os.Executable()
	if err != nil {
		return fmt.Errorf("find the minato binary: %w", err)
	}

	argv := []string{os.Args[0], "up", "--name", inst.Name, "--state-dir", inst.StateDir, "--log-level", logLevel}
	if err := syscall.Exec(exe, argv, os.Environ()); err != nil {
		return fmt.Errorf("start again: %w", err)
	}
	return nil // never reached
}

// startInBackground runs this binary again as a background process, and shows its progress until it is ready.
func startInBackground(ctx context.Context, inst instance.Instance, args []string, stderr io.Writer) error {
	exe, err := os.Executable()
	if err != nil {
		return fmt.Errorf("find the minato binary: %w", err)
	}
	return startDetached(ctx, inst, exec.Command(exe, append(args, "--detach=false")...), stderr)
}

// startDetached starts cmd in its own session, with its output going to the instance's log file. It copies progress
// messages to stderr until the instance is ready or has failed.
func startDetached(ctx context.Context, inst instance.Instance, cmd *exec.Cmd, stderr io.Writer) error {
	if err := inst.MakeDirs(); err != nil {
		return err
	}

	logFile, err := os.OpenFile(inst.LogFile(), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o640)
	if err != nil {
		return fmt.Errorf("open the log: %w", err)
	}
	defer logFile.Close()

	r, w, err := os.Pipe()
	if err != nil {
		return fmt.Errorf("open a pipe: %w", err)
	}
	defer r.Close()

	cmd.Stdout, cmd.Stderr = logFile, logFile
	cmd.ExtraFiles = []*os.File{w}
	// The first of ExtraFiles becomes descriptor 3 in the child.
	cmd.Env = append(cmd.Environ(), progressFDEnv+"=3")
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	if err := cmd.Start(); err != nil {
		w.Close()
		return fmt.Errorf("start in the background: %w", err)
	}

	// Close our write end, so that reading ends with EOF if the child dies.
	w.Close()
	if err := awaitStart(ctx, cmd, r, detachTimeout, stderr); err != nil {
		return fmt.Errorf("%w (log: %s)", err, inst.LogFile())
	}
	return nil
}

// detachTimeout is how long to wait for a background start. It is a last resort: the start has shorter timeouts itself.
const detachTimeout = 30 * time.Minute

var errStartStopped = errors.New("the start was stopped from outside, as by `minato down`")

// awaitStart copies a background process's progress messages from pipe to stderr until the process is ready or has
// failed. It kills the process after timeout.
func awaitStart(ctx context.Context, cmd *exec.Cmd, pipe *os.File, timeout time.Duration, stderr io.Writer) error {
	if err := pipe.SetReadDeadline(time.Now().Add(timeout)); err != nil {
		return fmt.Errorf("limit the wait for the start: %w", err)
	}

	stop := context.AfterFunc(ctx, func() { // forward the signal that this command received
		signal := syscall.SIGTERM
		if context.Cause(ctx) == client.ErrInterrupted {
			signal = syscall.SIGINT
		}
		_ = cmd.Process.Signal(signal)
	})
	defer stop()

	sawEnd, failure, err := copyProgress(stderr, pipe)
	switch {
	case errors.Is(err, os.ErrDeadlineExceeded):
		timeoutErr := fmt.Errorf("gave up waiting for the start after %v, and killed the background process", timeout)
		return errors.Join(timeoutErr, cmd.Process.Kill())
	case err != nil:
		return fmt.Errorf("read the progress: %w", err)
	case sawEnd && failure == "" && ctx.Err() == nil: // the instance is ready, so leave it running
		return cmd.Process.Release()
	}

	// The start failed or was interrupted. Wait for the process to exit, and find the cause.
	err = progress.RunWithTimeout("the background process to exit", time.Minute, cmd.Wait)
	exit, exited := errors.AsType[*exec.ExitError](err)
	switch {
	case ctx.Err() != nil:
		return context.Cause(ctx)
	case exited && client.IsSignalExitCode(exit.ExitCode()):
		return errStartStopped
	case !sawEnd:
		return fmt.Errorf("the instance exited before it was ready: %w", err)
	}
	return errors.New(failure)
}

// copyProgress copies progress messages up to progressEndMarker, and returns any error text after the marker as
// failure. sawEnd is false if the instance was killed before it could write the marker.
func copyProgress(w io.Writer, r io.Reader) (sawEnd bool, failure string, err error) {
	buf := make([]byte, 4096)
	for {
		n, err := r.Read(buf)
		text, rest, found := bytes.Cut(buf[:n], []byte(progressEndMarker))
		if _, err := w.Write(text); err != nil {
			return false, "", err
		}

		switch {
		case found:
			// Read the error text after the marker, with a timeout. EOF may never come if the child is minato's first release,
			// which lets containerd inherit the pipe.
			if pipe, ok := r.(*os.File); ok {
				_ = pipe.SetReadDeadline(time.Now().Add(3 * time.Second))
			}
			remainder, err := io.ReadAll(r)
			if errors.Is(err, os.ErrDeadlineExceeded) {
				err = nil
			}
			return true, string(rest) + string(remainder), err
		case errors.Is(err, io.EOF):
			return false, "", nil
		case err != nil:
			return false, "", err
		}
	}
}

// fileOwner returns the user who should own the control socket and the kubeconfig. Under sudo, this is the invoking
// user.
func fileOwner() run.Owner {
	owner := run.Owner{UID: os.Getuid(), GID: os.Getgid()}
	if uid, err := strconv.Atoi(os.Getenv("SUDO_UID")); err == nil && owner.UID == 0 {
		owner.UID = uid
		if gid, err := strconv.Atoi(os.Getenv("SUDO_GID")); err == nil {
			owner.GID = gid
		}
	}
	return owner
}

// kubeconfigPath returns the path given with --kubeconfig, or else the kubeconfig that the invoking user's kubectl
// reads. It returns "" if the home directory is unknown.
func kubeconfigPath(flagValue string) string {
	if flagValue != "" {
		if abs, err := filepath.Abs(flagValue); err == nil {
			return abs
		}
		return flagValue
	}

	if list := filepath.SplitList(os.Getenv("KUBECONFIG")); len(list) > 0 && list[0] != "" {
		return list[0]
	}

	// Under sudo, HOME may be root's, so prefer the invoking user's entry in the user database.
	home, err := os.UserHomeDir()
	if u, lookErr := user.LookupId(strconv.Itoa(fileOwner().UID)); lookErr == nil {
		home = u.HomeDir
		err = nil
	}
	if err != nil {
		return ""
	}
	return filepath.Join(home, ".kube", "config")
}
