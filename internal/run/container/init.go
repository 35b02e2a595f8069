// Package container adapts `minato up` to a privileged container, such as one of Docker or Podman.
//
//	init.go    the first process of a container, which lives as long as the instance
//	cgroup.go  lets the container's cgroup pass its controllers on to pods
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

// imageVariable is set in minato's own image.
const imageVariable = "MINATO_IMAGE"

// InMinatoImage reports whether this program runs in minato's own image.
func InMinatoImage() bool { return os.Getenv(imageVariable) != "" }

// IsMainProcess reports whether the container ends with this process. In minato's image, that also holds below the
// small init of `docker run --init`, but not below a shell.
func IsMainProcess() bool {
	if os.Getppid() != 1 || !InMinatoImage() {
		return os.Getpid() == 1
	}
	parent, _ := os.ReadFile("/proc/1/comm")
	return slices.Contains([]string{"docker-init", "podman-init", "init"}, strings.TrimSpace(string(parent)))
}

// handoverTimeout is how long the instance's lock may be without a holder, before a successor or `minato down` has it.
const handoverTimeout = time.Second

// RunInit runs this program again as a child with args, and returns an exit code when no process holds the instance any
// more. It reaps the orphans of containerd, which the child cannot do without taking the results of its own commands.
// SIGTERM and SIGINT take the instance down, since its pods would be killed with the container. ctx ends with an
// earlier signal.
func RunInit(ctx context.Context, inst instance.Instance, args []string) (code int, err error) {
	if err := imitateBoot(inst); err != nil {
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

	os.Unsetenv(imageVariable)
	program, err := os.Executable()
	if err != nil {
		return 0, fmt.Errorf("find this program: %w", err)
	}

	// In a session of its own, the child gets Ctrl-C only from here. A second signal would end it without its cleanup.
	sup := supervisor{inst: inst}
	sup.holderPID, err = syscall.ForkExec(program, append([]string{os.Args[0]}, args...), &syscall.ProcAttr{
		Env:   os.Environ(),
		Files: []uintptr{0, 1, 2},
		Sys:   &syscall.SysProcAttr{Setsid: true},
	})
	if err != nil {
		return 0, fmt.Errorf("start minato below the container's first process: %w", err)
	}

	sup.childPID = sup.holderPID
	for tick := time.Tick(handoverTimeout / 4); sup.update(); {
		select {
		case <-stopSignals:
			sup.update()
			sup.signaledPIDs = nil // a second signal of the user skips the cleanup
			sup.stop()
		case <-childExits:
		case <-tick: // a process of `docker exec` is no child
		}
	}
	return sup.exitCode, nil
}

// supervisor follows the process that holds an instance.
type supervisor struct {
	inst          instance.Instance
	holderPID     int
	childPID      int // 0 after its end; during `minato node add`, it lets go of the instance and takes it back
	exitCode      int // of the last holder that was reaped
	signaledPIDs  []int
	noHolderSince time.Time // since when there is no holder; zero if there is one
}

// stop asks the holder and the child to end, each only once.
func (s *supervisor) stop() {
	s.exitCode = 0
	for _, pid := range []int{s.holderPID, s.childPID} {
		if pid != 0 && !slices.Contains(s.signaledPIDs, pid) {
			s.signaledPIDs = append(s.signaledPIDs, pid)
			_ = unix.Kill(pid, unix.SIGINT) // it may have ended
		}
	}
}

// update reaps all children that have ended, and reports whether the container should go on.
func (s *supervisor) update() bool {
	for {
		var status unix.WaitStatus
		pid, err := unix.Wait4(-1, &status, unix.WNOHANG, nil)
		if pid == s.holderPID {
			s.exitCode = exitCode(status)
		}
		if pid == s.childPID {
			s.childPID = 0
		}
		if pid <= 0 && !errors.Is(err, unix.EINTR) {
			break
		}
	}

	if holder, err := s.inst.LockHolder(); err == nil && holder != s.holderPID && isAlive(holder) {
		// Only a child tells its exit code. Another `up` that nobody has stopped counts as failed, but `down` does not.
		args, _ := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", holder))
		s.exitCode = 0
		if bytes.Contains(args, []byte("\x00up\x00")) {
			s.exitCode = 1
		}
		s.holderPID = holder
		if len(s.signaledPIDs) > 0 {
			s.stop()
		}
	}

	switch {
	case s.childPID != 0 || isAlive(s.holderPID):
		s.noHolderSince = time.Time{}
	case s.noHolderSince.IsZero():
		s.noHolderSince = time.Now()
	}
	return s.noHolderSince.IsZero() || time.Since(s.noHolderSince) < handoverTimeout
}

func isAlive(pid int) bool { return unix.Kill(pid, 0) == nil }

// exitCode counts an end on request as a success, so that a restart policy for failures leaves the container alone.
func exitCode(s unix.WaitStatus) int {
	switch code := s.ExitStatus(); {
	case s.Signaled():
		return 128 + int(s.Signal())
	case code == 128+int(unix.SIGINT), code == 128+int(unix.SIGTERM):
		return 0
	default:
		return code
	}
}

// imitateBoot gives the container what a machine has after its boot. Docker keeps /run when a container starts again,
// with the sockets and process numbers of the last run. It also makes all mounts private, so that a pod could not share
// its own.
func imitateBoot(inst instance.Instance) error {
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
