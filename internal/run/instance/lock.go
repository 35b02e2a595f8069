package instance

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"minato/internal/sys/lockfile"
)

// ErrAlreadyRunning means that another process has locked the instance.
var ErrAlreadyRunning = errors.New("already running")

// LockHolder returns the PID of the process that holds the instance lock, or held it last.
func (i Instance) LockHolder() (pid int, err error) {
	b, err := os.ReadFile(i.runPath(lockFile))
	if err != nil {
		return 0, fmt.Errorf("read the lock: %w", err)
	}
	if pid, err = strconv.Atoi(strings.TrimSpace(string(b))); err != nil {
		return 0, fmt.Errorf("read the lock: %w", err)
	}
	return pid, nil
}

// Lock locks the instance until the returned function is called or the process ends. It fails with ErrAlreadyRunning if
// another process holds the lock.
func (i Instance) Lock() (unlock func(), err error) {
	f, err := lockfile.Lock(i.runPath(lockFile))
	if errors.Is(err, lockfile.ErrLocked) {
		return nil, fmt.Errorf("instance %s: %w", i.Name, ErrAlreadyRunning)
	}
	if err != nil {
		return nil, err
	}

	// Record this process's PID for LockHolder.
	if err = f.Truncate(0); err == nil {
		_, err = f.WriteString(strconv.Itoa(os.Getpid()))
	}
	if err != nil {
		f.Close()
		return nil, fmt.Errorf("write the lock: %w", err)
	}

	state, err := i.lockStateDir()
	if err != nil {
		f.Close()
		return nil, err
	}
	return func() { state.Close(); f.Close() }, nil
}

// lockStateDir keeps two containers from using the same state directory. The lock in the run directory cannot, because
// each container has its own /run. It returns a nil file if the state directory does not exist yet.
func (i Instance) lockStateDir() (*os.File, error) {
	// Retry, because a process that the previous holder has just forked inherits the lock until it calls exec.
	const attempts, pause = 50, 20 * time.Millisecond
	for attempt := range attempts {
		// Lock the marker file, not the directory, which other users could open and lock too.
		f, err := lockfile.LockExisting(i.statePath(ownershipMarkerFile))
		if errors.Is(err, fs.ErrNotExist) && attempt == 0 {
			return nil, nil
		}
		if !errors.Is(err, lockfile.ErrLocked) {
			return f, err
		}
		time.Sleep(pause)
	}
	return nil, i.stateDirInUseError()
}

// ReserveStateDir keeps other containers from using the state directory until this process exits or calls release. The
// container's init holds it, so it has no gap when Lock passes from an old process to a new one.
func (i Instance) ReserveStateDir() (release func(), err error) {
	if err := os.MkdirAll(filepath.Dir(i.StateDir), 0o755); err != nil {
		return nil, fmt.Errorf("make the parent of the state folder: %w", err)
	}
	f, err := lockfile.Lock(i.StateDir + ".lock")
	if errors.Is(err, lockfile.ErrLocked) {
		return nil, i.stateDirInUseError()
	}
	return func() { f.Close() }, err
}

func (i Instance) stateDirInUseError() error {
	return fmt.Errorf("another container or instance uses %s; stop it first", i.StateDir)
}
