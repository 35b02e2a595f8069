//go:build linux

package doctor

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"minato/internal/cluster/nodes"
)

// System gives the checks access to the machine. Host is the real implementation.
type System interface {
	ReadFile(path string) ([]byte, error)
	IsRoot() bool
	IsOwnedByRoot(path string) bool
	LookPath(program string) (string, error)
	Output(ctx context.Context, program string, args ...string) (string, error)
	ProbeServiceFeatures() []Feature                 // tries the nf_tables features that Services need
	ProbeNodeFeatures() []Feature                    // tries the kernel features that nodes need
	InspectFirewall() (nodes.PreflightResult, error) // address ranges in use, and firewalls
	TryListen(address string) error                  // opens a TCP port and closes it again
	PortOwner(port uint16) string
	FreeSpace(dir string) (bytes uint64, readOnly bool, err error)
	MaxOpenFiles() (hard uint64, err error)
	IsClockSynchronized() (bool, error)
	Now() time.Time
}

// Host implements System for the local machine and the network that the instance will use.
type Host struct {
	Network nodes.Config
	IPv6    bool // the instance has IPv6 addresses
	IsNode  bool // this machine itself is the only node
}

// ReadFile is os.ReadFile.
func (Host) ReadFile(path string) ([]byte, error) { return os.ReadFile(path) }

// IsRoot reports whether this process runs as the root user of its user namespace.
func (Host) IsRoot() bool { return os.Geteuid() == 0 }

// IsOwnedByRoot reports whether a file is owned by the root user of this user namespace.
func (Host) IsOwnedByRoot(path string) bool {
	var s unix.Stat_t
	return unix.Stat(path, &s) == nil && s.Uid == 0
}

// LookPath is exec.LookPath.
func (Host) LookPath(program string) (string, error) { return exec.LookPath(program) }

// Output runs a command and returns its standard output.
func (Host) Output(ctx context.Context, program string, args ...string) (string, error) {
	out, err := exec.CommandContext(ctx, program, args...).Output()
	return string(out), err
}

// InspectFirewall reads the host's address ranges and firewalls.
func (h Host) InspectFirewall() (nodes.PreflightResult, error) { return nodes.Preflight(h.Network) }

// TryListen opens a TCP port and closes it at once.
func (Host) TryListen(address string) error {
	l, err := net.Listen("tcp", address)
	if err == nil {
		l.Close()
	}
	return err
}

// PortOwner returns the name and PID of the process that listens on a TCP port. It returns "another process" if it
// cannot find out, for example for lack of permissions.
func (Host) PortOwner(port uint16) string {
	const tcpListen = "0A" // the socket state TCP_LISTEN
	portSuffix := fmt.Sprintf(":%04X", port)
	socketLinks := map[string]bool{}
	// Find the inodes of the sockets that listen on the port.
	for _, table := range []string{"/proc/net/tcp", "/proc/net/tcp6"} {
		b, _ := os.ReadFile(table) // tcp6 is missing if IPv6 is disabled
		for line := range strings.Lines(string(b)) {
			fields := strings.Fields(line) // sl local_address rem_address st ... inode
			if len(fields) > 9 && strings.HasSuffix(fields[1], portSuffix) && fields[3] == tcpListen {
				socketLinks["socket:["+fields[9]+"]"] = true
			}
		}
	}

	// Find a process with a file descriptor that links to one of these sockets.
	links, _ := filepath.Glob("/proc/[0-9]*/fd/*")
	for _, link := range links {
		if target, err := os.Readlink(link); err == nil && socketLinks[target] {
			pid := strings.Split(link, "/")[2]
			name, _ := os.ReadFile("/proc/" + pid + "/comm")
			return fmt.Sprintf("%s (process %s)", strings.TrimSpace(string(name)), pid)
		}
	}
	return "another process"
}

// FreeSpace returns the free space on the file system that contains dir. If dir does not exist, it uses the nearest
// existing parent.
func (Host) FreeSpace(dir string) (bytes uint64, readOnly bool, err error) {
	var s unix.Statfs_t
	for {
		err = unix.Statfs(dir, &s)
		if !errors.Is(err, unix.ENOENT) || dir == "/" {
			break
		}
		dir = filepath.Dir(dir)
	}
	return s.Bavail * uint64(s.Bsize), s.Flags&unix.ST_RDONLY != 0, err
}

// MaxOpenFiles returns the maximum number of files that a process may open.
func (Host) MaxOpenFiles() (uint64, error) {
	var r unix.Rlimit
	err := unix.Getrlimit(unix.RLIMIT_NOFILE, &r)
	return r.Max, err
}

// IsClockSynchronized reports whether the clock is synchronized, for example by NTP.
func (Host) IsClockSynchronized() (bool, error) {
	var t unix.Timex
	state, err := unix.Adjtimex(&t)
	const timeError = 5 // TIME_ERROR of adjtimex(2): not synchronized
	return state != timeError, err
}

// Now is time.Now.
func (Host) Now() time.Time { return time.Now() }
