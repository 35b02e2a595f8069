//go:build linux

package controlsocket

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"

	"golang.org/x/sys/unix"
)

// containerSocket returns the address of this container's control socket. It is an abstract socket, because the pod has
// no writable directory. The name differs per container, because two agents share the node's network during an update.
func containerSocket() *net.UnixAddr {
	container, _ := os.Readlink("/proc/self/ns/pid")
	return &net.UnixAddr{Net: "unix", Name: "@minato-control/" + container}
}

// ServeInContainer serves the control socket to processes of the same user in this container, until ctx is canceled. It
// uses only the Backend's Status, Show, Diff, Flows, Observed and Inspect.
func ServeInContainer(ctx context.Context, b Backend) error {
	l, err := net.ListenUnix("unix", containerSocket())
	if err != nil {
		return fmt.Errorf("open the control socket: %w", err)
	}
	defer l.Close()
	return serveRoutes(ctx, sameUserListener{l}, withProfiles(b.commonReadOnlyRoutes()))
}

// sameUserListener rejects connections from other users and containers. File permissions cannot do that, because an
// abstract socket has none.
type sameUserListener struct{ *net.UnixListener }

func (l sameUserListener) Accept() (net.Conn, error) {
	for {
		conn, err := l.AcceptUnix()
		if err != nil {
			return nil, err
		}
		if checkPeer(conn) == nil {
			return conn, nil
		}
		conn.Close()
	}
}

// checkPeer returns an error unless the peer is a process of this user in this container. The kernel reports PID 0 for
// processes of other containers and of the host.
func checkPeer(conn *net.UnixConn) error {
	raw, err := conn.SyscallConn()
	if err != nil {
		return err
	}

	var peer *unix.Ucred
	var sockoptErr error
	err = raw.Control(func(fd uintptr) {
		peer, sockoptErr = unix.GetsockoptUcred(int(fd), unix.SOL_SOCKET, unix.SO_PEERCRED)
	})
	if err := errors.Join(err, sockoptErr); err != nil {
		return err
	}
	if peer.Pid == 0 || int(peer.Uid) != os.Geteuid() {
		return errors.New("it belongs to another user or another container")
	}
	return nil
}

// Pipe relays between the given streams and this container's control socket, until one side ends. It writes
// PipeGreeting to out first.
func Pipe(ctx context.Context, in io.Reader, out io.Writer) error {
	conn, err := net.DialUnix("unix", nil, containerSocket())
	if err == nil {
		defer conn.Close()
		err = checkPeer(conn)
	}
	if err != nil {
		return fmt.Errorf("connect to the control socket of this container: %w", err)
	}
	defer context.AfterFunc(ctx, func() { conn.Close() })()

	if _, err := io.WriteString(out, PipeGreeting); err != nil {
		return err
	}

	// Nobody waits for this goroutine, because its read of the input cannot be interrupted. When the input ends, the
	// half-close makes the server cancel any request in progress.
	go func() {
		_, _ = io.Copy(conn, in)
		_ = conn.CloseWrite()
	}()

	_, err = io.Copy(out, conn)
	return err
}
