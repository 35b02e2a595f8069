// Package systemd creates transient units: a scope that outlives a login, and a service that runs a command at
// shutdown. Neither of them survives a reboot. It also stops the service that runs minato.
package systemd

import (
	"context"
	"fmt"
	"math"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/coreos/go-systemd/v22/dbus"
	godbus "github.com/godbus/dbus/v5"
)

// callTimeout limits each operation on systemd's D-Bus API.
const callTimeout = time.Minute

// Available reports whether systemd runs the machine, and whether its units see the same network and files as this
// process.
func Available() bool {
	for _, kind := range []string{"net", "mnt"} {
		own, _ := os.Readlink("/proc/thread-self/ns/" + kind) // not /proc/self: the main thread may be in a node's namespace
		if first, err := os.Readlink("/proc/1/ns/" + kind); err != nil || first != own {
			return false
		}
	}
	_, err := os.Stat("/run/systemd/system")
	return err == nil
}

// InLoginSession reports whether this process belongs to a user's login, and not to a service of the system.
func InLoginSession() bool {
	cgroups, _ := os.ReadFile("/proc/self/cgroup")
	return isUserSlice(string(cgroups))
}

func isUserSlice(cgroups string) bool { return strings.Contains(cgroups, ":/user.slice/") }

// StartScope moves processes into a new scope unit. The scope lasts until they and all their children have exited.
func StartScope(ctx context.Context, name, description string, pids []int) error {
	var ids []uint32
	for _, pid := range pids {
		ids = append(ids, uint32(pid))
	}

	properties := []dbus.Property{
		dbus.PropDescription(description),
		dbus.PropPids(ids...),
		newProperty("TasksMax", uint64(math.MaxUint64)),
	}
	return withDBusConn(ctx, func(ctx context.Context, conn *dbus.Conn) error {
		// Keep the scope running if one of its processes is OOM-killed. Older systemd versions reject OOMPolicy for scopes,
		// but keep them running anyway, so retry without it.
		if startTransientUnit(ctx, conn, name, append(properties, newProperty("OOMPolicy", "continue"))) == nil {
			return nil
		}
		return startTransientUnit(ctx, conn, name, properties)
	})
}

// ShutdownUnit is a systemd service that exists only to run a script when it is stopped, which happens at shutdown. The
// network stays up until the script has ended.
type ShutdownUnit struct {
	Name, Description string
	Script            string // for /bin/sh
	Timeout           time.Duration
	RequiredMounts    []string // paths that stay mounted until the script has ended
	PIDs              []int    // processes whose units keep running until the script has ended
}

// Start creates the service. No unit of its name may exist.
func (u ShutdownUnit) Start(ctx context.Context) error {
	return withDBusConn(ctx, func(ctx context.Context, conn *dbus.Conn) error {
		// systemd stops units in the reverse of their start order, so the units in "After" outlive the script.
		after := []string{"network.target", "network-online.target", "nss-lookup.target", "remote-fs.target", "dbus.service"}
		for _, pid := range u.PIDs {
			// Skip processes that have exited, for which the lookup fails.
			if unit, err := conn.GetUnitNameByPID(ctx, uint32(pid)); err == nil && !slices.Contains(after, unit) {
				after = append(after, unit)
			}
		}

		// The D-Bus library has no constructor for ExecStop, which has the same format as ExecStart.
		script := dbus.PropExecStart([]string{"/bin/sh", "-c", u.Script}, false)
		script.Name = "ExecStop"
		return startTransientUnit(ctx, conn, u.Name, []dbus.Property{
			dbus.PropDescription(u.Description),
			dbus.PropType("oneshot"),
			dbus.PropRemainAfterExit(true),
			script,
			dbus.PropAfter(after...),
			dbus.PropRequiresMountsFor(u.RequiredMounts...),
			newProperty("TimeoutStopUSec", uint64(u.Timeout.Microseconds())),
			newProperty("IgnoreOnIsolate", true), // do not run the script when the target changes, as with `init 3`
		})
	})
}

// Stop stops a unit if it is active. It does not wait for a unit that is stopping already, so the unit's own script may
// call it.
func Stop(ctx context.Context, name string) error {
	return withDBusConn(ctx, func(ctx context.Context, conn *dbus.Conn) error {
		state, err := conn.GetUnitPropertyContext(ctx, name, "ActiveState")
		if err != nil {
			return fmt.Errorf("read the state of %s: %w", name, err)
		}
		if state.Value.Value() != "active" {
			return nil
		}
		return runJob(ctx, "stop "+name, func(result chan<- string) (int, error) {
			return conn.StopUnitContext(ctx, name, jobModeImmediate, result)
		})
	})
}

// StopServiceByPID begins to stop the service whose main process is pid, and reports whether such a service exists.
// systemd then signals the process, and does not start it again, however it ends.
func StopServiceByPID(ctx context.Context, pid int) (stopping bool, err error) {
	err = withDBusConn(ctx, func(ctx context.Context, conn *dbus.Conn) error {
		name, err := conn.GetUnitNameByPID(ctx, uint32(pid))
		if err != nil {
			return nil // the process has ended
		}
		stopping, err = stopServiceIf(ctx, conn, name, func(s serviceProcess) bool { return s.mainPID == pid })
		return err
	})
	return stopping, err
}

// StopServiceWithArgs begins to stop a service if its command has exactly these arguments, unless this process is the
// service itself. Stopping also cancels a pending restart.
func StopServiceWithArgs(ctx context.Context, name string, args ...string) error {
	return withDBusConn(ctx, func(ctx context.Context, conn *dbus.Conn) error {
		_, err := stopServiceIf(ctx, conn, name, func(s serviceProcess) bool {
			return s.mainPID != os.Getpid() && len(s.argv) > 0 && slices.Equal(s.argv[1:], args)
		})
		return err
	})
}

// serviceProcess is the main process of a service unit. It is zero for other kinds of unit.
type serviceProcess struct {
	mainPID int
	argv    []string
}

// stopServiceIf begins to stop a running service if it matches. It skips a service that is already stopping, because
// the caller may be its ExecStop command.
func stopServiceIf(ctx context.Context, conn *dbus.Conn, name string, matches func(serviceProcess) bool) (bool, error) {
	unit, err := conn.GetAllPropertiesContext(ctx, name)
	if err != nil {
		return false, fmt.Errorf("read the state of %s: %w", name, err)
	}

	pid, _ := unit["MainPID"].(uint32)
	s := serviceProcess{mainPID: int(pid)}
	if commands, _ := unit["ExecStart"].([][]any); len(commands) > 0 { // D-Bus decodes a struct as a list of its fields
		s.argv, _ = commands[0][1].([]string) // the second field is argv
	}

	if state := unit["ActiveState"]; (state != "active" && state != "activating") || !matches(s) {
		return false, nil
	}
	if _, err := conn.StopUnitContext(ctx, name, jobModeImmediate, nil); err != nil {
		return false, fmt.Errorf("stop %s: %w", name, err)
	}
	return true, nil
}

// jobModeImmediate makes systemd run a job without waiting for other units. Otherwise the job could wait for the
// caller's own unit, which would be a deadlock.
const jobModeImmediate = "ignore-dependencies"

// startTransientUnit creates a unit that systemd forgets as soon as it has ended, even after a failure.
func startTransientUnit(ctx context.Context, conn *dbus.Conn, name string, properties []dbus.Property) error {
	properties = append(properties, newProperty("CollectMode", "inactive-or-failed"))
	return runJob(ctx, "start "+name, func(result chan<- string) (int, error) {
		return conn.StartTransientUnitContext(ctx, name, jobModeImmediate, properties, result)
	})
}

// runJob queues a job and waits for its result.
func runJob(ctx context.Context, action string, queue func(result chan<- string) (int, error)) error {
	results := make(chan string, 1)
	if _, err := queue(results); err != nil {
		return fmt.Errorf("%s: %w", action, err)
	}
	select {
	case <-ctx.Done():
		return fmt.Errorf("%s: %w", action, ctx.Err())
	case result := <-results:
		if result != "done" {
			return fmt.Errorf("%s: systemd reports %q", action, result)
		}
		return nil
	}
}

func withDBusConn(ctx context.Context, f func(context.Context, *dbus.Conn) error) error {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	conn, err := dbus.NewWithContext(ctx)
	if err != nil {
		return fmt.Errorf("connect to systemd: %w", err)
	}
	defer conn.Close()
	return f(ctx, conn)
}

func newProperty[T string | uint64 | bool](name string, value T) dbus.Property {
	return dbus.Property{Name: name, Value: godbus.MakeVariant(value)}
}
