//go:build linux

package containerd

import (
	"bytes"
	"context"
	"os"
	"path/filepath"
	"strconv"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// findProcesses returns the PIDs of the processes whose command line contains the text program, and has one argument
// that equals argument.
func findProcesses(program, argument string) (pids []int) {
	files, _ := filepath.Glob("/proc/[0-9]*/cmdline")
	for _, file := range files {
		args, err := os.ReadFile(file)
		if err == nil && bytes.Contains(args, []byte(program)) && bytes.Contains(args, []byte("\x00"+argument+"\x00")) {
			pid, _ := strconv.Atoi(filepath.Base(filepath.Dir(file)))
			pids = append(pids, pid)
		}
	}
	return pids
}

// watchExit returns a channel that is closed when a process exits. The process need not be a child of this one. The
// channel stays open if ctx is canceled first.
func watchExit(ctx context.Context, pid int) <-chan struct{} {
	exited := make(chan struct{})
	fd, err := unix.PidfdOpen(pid, 0)
	// Treat a process that cannot be opened as gone.
	if err != nil {
		close(exited)
		return exited
	}

	go func() {
		defer unix.Close(fd)
		for ctx.Err() == nil {
			// A pidfd becomes readable when its process exits. Wake up every 50 ms to check ctx.
			if n, _ := unix.Poll([]unix.PollFd{{Fd: int32(fd), Events: unix.POLLIN}}, 50); n > 0 {
				close(exited)
				return
			}
		}
	}()
	return exited
}

// stopTimeout is how long a process may take to exit after SIGTERM.
const stopTimeout = 10 * time.Second

// terminateProcess sends SIGTERM and waits for the process to exit. It sends SIGKILL after stopTimeout.
func terminateProcess(ctx context.Context, pid int) error {
	exited := watchExit(ctx, pid)
	syscall.Kill(pid, syscall.SIGTERM)
	kill := time.NewTimer(stopTimeout)
	defer kill.Stop()

	for {
		select {
		case <-exited:
			return nil
		case <-kill.C:
			syscall.Kill(pid, syscall.SIGKILL)
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}
