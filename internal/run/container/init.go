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

// handoverTime is how long the instance's lock may be without a holder, before a successor or `minato down` has it.
const handoverTime = time.Second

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

	stops := make(chan os.Signal, 2)
	ends := make(chan os.Signal, 1)
	signal.Notify(stops, syscall.SIGTERM, os.Interrupt)
	signal.Notify(ends, syscall.SIGCHLD)
	if ctx.Err() != nil {
		return 0, nil
	}

	os.Unsetenv(imageVariable)
	program, err := os.Executable()
	if err != nil {
		return 0, fmt.Errorf("find this program: %w", err)
	}

	// In a session of its own, the child gets Ctrl-C only from here. A second signal would end it without its cleanup.
	f := follower{inst: inst}
	f.pid, err = syscall.ForkExec(program, append([]string{os.Args[0]}, args...), &syscall.ProcAttr{
		Env:   os.Environ(),
		Files: []uintptr{0, 1, 2},
		Sys:   &syscall.SysProcAttr{Setsid: true},
	})
	if err != nil {
		return 0, fmt.Errorf("start minato below the container's first process: %w", err)
	}

	f.child = f.pid
	for tick := time.Tick(handoverTime / 4); f.update(); {
		select {
		case <-stops:
			f.update()
			f.stopped = nil // a second signal of the user skips the cleanup
			f.stop()
		case <-ends:
		case <-tick: // a process of `docker exec` is no child
		}
	}
	return f.code, nil
}

// follower follows the process that holds an instance.
type follower struct {
	inst    instance.Instance
	pid     int
	child   int // 0 after its end; during `minato node add`, it lets go of the instance and takes it back
	code    int // of the last holder that was reaped
	stopped []int
	gone    time.Time // since when there is no holder; zero if there is one
}

// stop asks the holder and the child to end, each only once.
func (f *follower) stop() {
	f.code = 0
	for _, pid := range []int{f.pid, f.child} {
		if pid != 0 && !slices.Contains(f.stopped, pid) {
			f.stopped = append(f.stopped, pid)
			_ = unix.Kill(pid, unix.SIGINT) // it may have ended
		}
	}
}

// update reaps all children that have ended, and reports whether the container should go on.
func (f *follower) update() bool {
	for {
		var status unix.WaitStatus
		pid, err := unix.Wait4(-1, &status, unix.WNOHANG, nil)
		if pid == f.pid {
			f.code = exitCode(status)
		}
		if pid == f.child {
			f.child = 0
		}
		if pid <= 0 && !errors.Is(err, unix.EINTR) {
			break
		}
	}

	if holder, err := f.inst.LockHolder(); err == nil && holder != f.pid && alive(holder) {
		// Only a child tells its exit code. Another `up` that nobody has stopped counts as failed, but `down` does not.
		args, _ := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", holder))
		f.code = 0
		if bytes.Contains(args, []byte("\x00up\x00")) {
			f.code = 1
		}
		f.pid = holder
		if len(f.stopped) > 0 {
			f.stop()
		}
	}

	switch {
	case f.child != 0 || alive(f.pid):
		f.gone = time.Time{}
	case f.gone.IsZero():
		f.gone = time.Now()
	}
	return f.gone.IsZero() || time.Since(f.gone) < handoverTime
}

func alive(pid int) bool { return unix.Kill(pid, 0) == nil }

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
