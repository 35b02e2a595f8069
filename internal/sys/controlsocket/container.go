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

// containerSocket is the control socket of this container. The name is abstract, because pods have no writable folder.
// It differs for each container, because two agents share the node's network during an update.
func containerSocket() *net.UnixAddr {
	container, _ := os.Readlink("/proc/self/ns/pid")
	return &net.UnixAddr{Net: "unix", Name: "@minato-control/" + container}
}

// ServeInContainer answers the processes of this container and this user until ctx ends. It needs only Status, Show,
// Diff, Flows and Inspect of the Backend.
func ServeInContainer(ctx context.Context, b Backend) error {
	l, err := net.ListenUnix("unix", containerSocket())
	if err != nil {
		return fmt.Errorf("open the control socket: %w", err)
	}
	defer l.Close()
	return serveRoutes(ctx, sameUserListener{l}, withProfiles(b.podRoutes()))
}

// sameUserListener closes the connections of strangers. An abstract socket has no file mode that would keep them out.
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

// checkPeer returns an error unless the other end belongs to this user, in this container. The kernel gives processes
// of other containers, and those of the host, the id 0 here.
func checkPeer(conn *net.UnixConn) error {
	raw, err := conn.SyscallConn()
	if err != nil {
		return err
	}

	var peer *unix.Ucred
	var sockoptErr error
	err = raw.Control(func(fd uintptr) { peer, sockoptErr = unix.GetsockoptUcred(int(fd), unix.SOL_SOCKET, unix.SO_PEERCRED) })
	if err := errors.Join(err, sockoptErr); err != nil {
		return err
	}
	if peer.Pid == 0 || int(peer.Uid) != os.Geteuid() {
		return errors.New("it belongs to another user or another container")
	}
	return nil
}

// Pipe connects in and out to the control socket of this container, until one side ends. It writes Greeting first.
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

	if _, err := io.WriteString(out, Greeting); err != nil {
		return err
	}

	go func() { // ends with the process; the server then cancels a request that is in progress
		_, _ = io.Copy(conn, in)
		_ = conn.CloseWrite()
	}()

	_, err = io.Copy(out, conn)
	return err
}
