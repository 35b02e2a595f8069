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

// findProcesses returns the processes of a program that have the argument in their command line. program may be only a part
// of the program's name.
func findProcesses(program, argument string) (pids []int) {
	files, _ := filepath.Glob("/proc/[0-9]*/cmdline") // the pattern is valid
	for _, file := range files {
		args, err := os.ReadFile(file)
		if err == nil && bytes.Contains(args, []byte(program)) && bytes.Contains(args, []byte("\x00"+argument+"\x00")) {
			pid, _ := strconv.Atoi(filepath.Base(filepath.Dir(file)))
			pids = append(pids, pid)
		}
	}
	return pids
}

// watchExit returns a channel that is closed when a process ends. The process need not be a child of this one. The channel
// stays open if ctx ends first.
func watchExit(ctx context.Context, pid int) <-chan struct{} {
	exited := make(chan struct{})
	fd, err := unix.PidfdOpen(pid, 0)
	if err != nil {
		close(exited)
		return exited
	}

	go func() { // ends with the process or ctx
		defer unix.Close(fd)
		for ctx.Err() == nil {
			if n, _ := unix.Poll([]unix.PollFd{{Fd: int32(fd), Events: unix.POLLIN}}, 50); n > 0 {
				close(exited)
				return
			}
		}
	}()
	return exited
}

// stopTimeout is how long a process may take to end after SIGTERM.
const stopTimeout = 10 * time.Second

// terminateProcess ends a process with SIGTERM, and with SIGKILL if it is still running after stopTimeout.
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
