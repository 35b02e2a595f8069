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

// startedSocket is where an agent listens once it serves the node.
func (c Config) startedSocket() string { return filepath.Join(c.StateDir, "started.sock") }

// abstractProbeSocket takes the place of startedSocket if the state folder cannot be written. The name is abstract, so it needs
// no file, and differs for each container.
func abstractProbeSocket() string {
	container, _ := os.Readlink("/proc/self/ns/pid")
	return "@minato-agent/" + container
}

// serveStartupProbe lets Started succeed from the moment at which the agent is ready, until ctx ends.
func (a *agent) serveStartupProbe(ctx context.Context) error {
	for a.services.Ready() != nil && !a.isServingThroughOutage() {
		if wake.Sleep(ctx, pollInterval) != nil {
			return nil
		}
	}

	if ctx.Err() != nil {
		return nil
	}

	addr := &net.UnixAddr{Net: "unixpacket", Name: abstractProbeSocket()}
	if !a.readOnly {
		addr.Name = a.startedSocket()
		_ = os.Remove(addr.Name) // that of the last agent
	}

	l, err := net.ListenUnix(addr.Net, addr)
	if err != nil {
		a.Log.Warn("--started cannot find this agent", "error", err)
		<-ctx.Done()
		return nil
	}

	l.SetUnlinkOnClose(false) // by then, the file may be that of the next agent
	context.AfterFunc(ctx, func() { l.Close() })
	for ctx.Err() == nil {
		if conn, err := l.Accept(); err == nil {
			conn.Close()
		} else {
			_ = wake.Sleep(ctx, pollInterval)
		}
	}
	return nil
}

// isServingThroughOutage reports whether the agent serves what an earlier one left, because the API has been out of reach for a minute.
// It counts as started then, or the kubelet would end it again and again while it answers DNS queries.
func (a *agent) isServingThroughOutage() bool {
	return a.initialSync.hasSavedState && time.Since(a.initialSync.startedAt) >= time.Minute && !a.builder.Current().Complete &&
		a.servers.Errors.Err() == nil
}

// CheckStarted returns an error unless the agent in this container serves the node. An answer at the node's ports does
// not tell that: it may come from the agent that is to be replaced. So Started asks the kernel which process listens at
// a socket. Processes of other containers have the id 0 here.
func CheckStarted(stateDir string) error {
	err := checkListenerInContainer(Config{StateDir: stateDir}.startedSocket())
	if err != nil && checkListenerInContainer(abstractProbeSocket()) == nil { // second, because any program of the node can take this name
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
	if peer.Pid == 0 {
		return errors.New("the agent of another container serves this node; this container's log says why")
	}
	return nil
}
