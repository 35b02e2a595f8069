package agent

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"

	"minato/internal/sys/wake"
)

// startupProbeSocket returns the path of the socket that an agent listens on once it serves the node.
func (c Config) startupProbeSocket() string { return filepath.Join(c.StateDir, "started.sock") }

// abstractProbeSocket returns an abstract Unix socket name that is unique to this container. It replaces
// startupProbeSocket if the state directory is read-only, because an abstract socket needs no file.
func abstractProbeSocket() string {
	container, _ := os.Readlink("/proc/self/ns/pid")
	return "@minato-agent/" + container
}

// serveStartupProbe opens the socket that CheckStarted dials, as soon as the agent is ready. It serves the socket until
// ctx is done.
func (a *agent) serveStartupProbe(ctx context.Context) error {
	for a.serviceLayer.Ready() != nil && !a.isServingThroughOutage() {
		if wake.Sleep(ctx, pollInterval) != nil {
			return nil
		}
	}

	if ctx.Err() != nil {
		return nil
	}

	addr := &net.UnixAddr{Net: "unixpacket", Name: abstractProbeSocket()}
	if !a.isStateDirReadOnly {
		addr.Name = a.startupProbeSocket()
		_ = os.Remove(addr.Name) // left by the previous agent
	}

	l, err := net.ListenUnix(addr.Net, addr)
	if err != nil {
		a.Log.Warn("--started cannot find this agent", "error", err)
		<-ctx.Done()
		return nil
	}

	l.SetUnlinkOnClose(false) // when this agent stops, its successor may already own the socket file
	context.AfterFunc(ctx, func() { l.Close() })
	// Just close each connection, because CheckStarted needs only the listener's PID.
	for ctx.Err() == nil {
		if conn, err := l.Accept(); err == nil {
			conn.Close()
		} else {
			_ = wake.Sleep(ctx, pollInterval)
		}
	}
	return nil
}

// isServingThroughOutage reports whether the agent is running on saved state because the API server has been
// unreachable for a minute. Such an agent counts as started. Otherwise the kubelet would keep killing it while it
// answers DNS queries.
func (a *agent) isServingThroughOutage() bool {
	return a.initialSync.hasSavedState &&
		time.Since(a.initialSync.startedAt) >= time.Minute &&
		!a.snapshotBuilder.Current().Complete &&
		a.apiServers.Errors.Err() == nil
}

// CheckStarted returns an error unless the agent in this container serves the node. Probing the node's ports is not
// enough, because the old agent may answer. Instead, CheckStarted asks the kernel for the PID behind the probe socket,
// which is 0 for a process in another container.
func CheckStarted(stateDir string) error {
	err := checkListenerInContainer(Config{StateDir: stateDir}.startupProbeSocket())
	// The abstract socket is only a fallback, because any process on the node can bind its name.
	if err != nil && checkListenerInContainer(abstractProbeSocket()) == nil {
		return nil
	}
	return err
}

// checkListenerInContainer returns an error unless a process of this container listens at the socket.
func checkListenerInContainer(socket string) error {
	conn, err := net.Dial("unixpacket", socket)
	if err != nil {
		return fmt.Errorf("the agent does not serve this node yet; its log says why: %w", err)
	}
	defer conn.Close()

	raw, err := conn.(*net.UnixConn).SyscallConn()
	if err != nil {
		return fmt.Errorf("find the agent of this node: %w", err)
	}

	var peer *unix.Ucred
	var sockoptErr error
	err = raw.Control(func(fd uintptr) {
		peer, sockoptErr = unix.GetsockoptUcred(int(fd), unix.SOL_SOCKET, unix.SO_PEERCRED)
	})
	if err := errors.Join(err, sockoptErr); err != nil {
		return fmt.Errorf("find the agent of this node: %w", err)
	}
	// The kernel reports PID 0 for a process outside this container's PID namespace.
	if peer.Pid == 0 {
		return errors.New("the agent of another container serves this node; this container's log says why")
	}
	return nil
}
