// Package container adapts `minato up` to a privileged container, such as one of Docker or Podman.
//
//	init.go    the container's init process, which lives as long as the instance
//	cgroup.go  delegates the container's cgroup controllers to pods
//	host.go    finds the machine that runs the container
package container

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"os/signal"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"minato/internal/run/instance"
)

// imageEnvVar is an environment variable that minato's own container image sets.
const imageEnvVar = "MINATO_IMAGE"

// InMinatoImage reports whether the process runs in minato's own container image.
func InMinatoImage() bool { return os.Getenv(imageEnvVar) != "" }

// IsMainProcess reports whether the container exits when this process does. That is true for PID 1, and in minato's
// image also for the process that `docker run --init` starts.
func IsMainProcess() bool {
	if os.Getppid() != 1 || !InMinatoImage() {
		return os.Getpid() == 1
	}
	parent, _ := os.ReadFile("/proc/1/comm")
	return slices.Contains([]string{"docker-init", "podman-init", "init"}, strings.TrimSpace(string(parent)))
}

// handoverTimeout is how long the container stays up after the lock holder exits, in case a successor or `minato down`
// takes the instance lock.
const handoverTimeout = time.Second

// RunInit acts as the container's init. It runs this binary as a child with args, and returns an exit code once no
// process holds the instance lock. It also reaps orphaned processes; doing that in the child would steal exit statuses
// from os/exec.
//
// SIGTERM and SIGINT shut the instance down, since its pods would be killed with the container. If ctx is already
// canceled by an earlier signal, RunInit starts no child.
func RunInit(ctx context.Context, inst instance.Instance, args []string) (code int, err error) {
	if err := prepareMounts(inst); err != nil {
		return 0, err
	}

	release, err := inst.ReserveStateDir()
	if err != nil {
		return 0, err
	}
	defer release()

	if err := unix.Prctl(unix.PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0); err != nil {
		return 0, fmt.Errorf("adopt orphans: %w", err)
	}

	stopSignals := make(chan os.Signal, 2)
	childExits := make(chan os.Signal, 1)
	signal.Notify(stopSignals, syscall.SIGTERM, os.Interrupt)
	signal.Notify(childExits, syscall.SIGCHLD)
	if ctx.Err() != nil {
		return 0, nil
	}

	// Unset the variable, so that IsMainProcess returns false in the child.
	os.Unsetenv(imageEnvVar)
	program, err := os.Executable()
	if err != nil {
		return 0, fmt.Errorf("find this program: %w", err)
	}

	// Give the child its own session, so that Ctrl-C reaches it only through this process. Otherwise it would get the
	// signal twice, and a second signal makes it skip its cleanup.
	sup := supervisor{inst: inst}
	sup.lockHolderPID, err = syscall.ForkExec(program, append([]string{os.Args[0]}, args...), &syscall.ProcAttr{
		Env:   os.Environ(),
		Files: []uintptr{0, 1, 2},
		Sys:   &syscall.SysProcAttr{Setsid: true},
	})
	if err != nil {
		return 0, fmt.Errorf("start minato below the container's first process: %w", err)
	}

	sup.childPID = sup.lockHolderPID
	tick := time.Tick(handoverTimeout / 4)
	for sup.reapAndTrackLockHolder() {
		select {
		case <-stopSignals:
			sup.reapAndTrackLockHolder() // the lock may have a new holder
			sup.signaledPIDs = nil       // forward repeated signals too: a second one makes minato skip its cleanup
			sup.stop()
		case <-childExits:
		case <-tick: // poll too, because a lock holder started by `docker exec` is not a child
		}
	}
	return sup.exitCode, nil
}

// supervisor tracks the process that holds the instance lock, which changes when the instance is replaced.
type supervisor struct {
	inst          instance.Instance
	lockHolderPID int
	childPID      int // 0 once reaped; tracked separately, because `minato node add` briefly frees the lock
	exitCode      int // exit code of the last lock holder
	signaledPIDs  []int
	unlockedSince time.Time // zero while the lock holder or the child is alive
}

// stop sends SIGINT to the lock holder and the child, at most once each.
func (s *supervisor) stop() {
	s.exitCode = 0
	for _, pid := range []int{s.lockHolderPID, s.childPID} {
		if pid != 0 && !slices.Contains(s.signaledPIDs, pid) {
			s.signaledPIDs = append(s.signaledPIDs, pid)
			_ = unix.Kill(pid, unix.SIGINT) // the process may have exited already
		}
	}
}

// reapChildren collects all exited children, and records the exit code of the lock holder.
func (s *supervisor) reapChildren() {
	for {
		var status unix.WaitStatus
		pid, err := unix.Wait4(-1, &status, unix.WNOHANG, nil)
		if pid == s.lockHolderPID {
			s.exitCode = exitCode(status)
		}
		if pid == s.childPID {
			s.childPID = 0
		}
		if pid <= 0 && !errors.Is(err, unix.EINTR) {
			return
		}
	}
}

// reapAndTrackLockHolder reaps children and follows the lock to a new holder. It reports whether the container should
// keep running.
func (s *supervisor) reapAndTrackLockHolder() bool {
	s.reapChildren()

	// Another process has taken the lock, such as `minato up --replace` or `minato down`.
	if holder, err := s.inst.LockHolder(); err == nil && holder != s.lockHolderPID && isAlive(holder) {
		// The new holder may not be a child, so its real exit code may never be known. Assume failure for `minato up`, which
		// should not exit on its own, and success for `minato down`.
		args, _ := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", holder))
		s.exitCode = 0
		if bytes.Contains(args, []byte("\x00up\x00")) {
			s.exitCode = 1
		}
		s.lockHolderPID = holder
		if len(s.signaledPIDs) > 0 { // a stop was requested earlier, and applies to the new holder too
			s.stop()
		}
	}

	// Keep running for handoverTimeout after the last process has gone, in case a successor takes the lock.
	switch {
	case s.childPID != 0 || isAlive(s.lockHolderPID):
		s.unlockedSince = time.Time{}
	case s.unlockedSince.IsZero():
		s.unlockedSince = time.Now()
	}
	return s.unlockedSince.IsZero() || time.Since(s.unlockedSince) < handoverTimeout
}

func isAlive(pid int) bool { return unix.Kill(pid, 0) == nil }

// exitCode converts a wait status to the container's exit code. A requested stop counts as success, so that an
// on-failure restart policy does not restart the container.
func exitCode(s unix.WaitStatus) int {
	if s.Signaled() {
		return 128 + int(s.Signal())
	}

	code := s.ExitStatus()
	if code == 128+int(unix.SIGINT) || code == 128+int(unix.SIGTERM) {
		return 0
	}
	return code
}

// prepareMounts sets up the container like a freshly booted machine. It mounts an empty run directory, because Docker
// keeps /run across restarts, with stale sockets and PID files. It also makes all mounts shared, because Docker's
// private mounts break mount propagation for pods.
func prepareMounts(inst instance.Instance) error {
	dir := filepath.Dir(inst.RunDir)
	err := os.MkdirAll(dir, 0o755)
	if err == nil {
		err = unix.Mount("tmpfs", dir, "tmpfs", unix.MS_NOSUID|unix.MS_NODEV, "mode=755")
	}
	if err != nil {
		return fmt.Errorf("mount an empty %s: %w", dir, err)
	}
	if err := unix.Mount("", "/", "", unix.MS_SHARED|unix.MS_REC, ""); err != nil {
		return fmt.Errorf("share the container's mounts: %w", err)
	}
	return nil
}
