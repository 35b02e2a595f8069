package podexec

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"strings"

	"k8s.io/client-go/tools/remotecommand"
	"k8s.io/client-go/util/exec"
	"k8s.io/klog/v2"
)

// Dial starts the command, waits until it writes greeting, and returns a connection to its stdin and stdout. ctx limits
// only the wait.
func (c Command) Dial(ctx context.Context, greeting string) (conn net.Conn, err error) {
	err = c.withExecutor(ctx, true, func(e remotecommand.Executor) (err error) {
		conn, err = startProcess(ctx, e, greeting)
		return err
	})
	return conn, err
}

// processError is a one-line error from a process that did start in the pod, as opposed to a failure to connect.
type processError string

func (e processError) Error() string { return string(e) }

// startProcess starts the process with e, waits until it writes the greeting want, and returns a connection to its
// stdin and stdout. The process keeps running after ctx is canceled.
func startProcess(ctx context.Context, e remotecommand.Executor, want string) (net.Conn, error) {
	local, remote := net.Pipe()
	// Use a silent logger, because client-go would log each stream that is closed early.
	streamCtx, stop := context.WithCancel(klog.NewContext(context.Background(), klog.Logger{}))
	conn := processConn{local, stop}

	done := make(chan error, 1)
	go func() { // runs until stop is called or the process exits
		stderr := limitedBuffer{limit: 1024}
		err := e.StreamWithContext(streamCtx, remotecommand.StreamOptions{Stdin: remote, Stdout: remote, Stderr: &stderr})
		if errors.As(err, new(exec.CodeExitError)) {
			line, _, _ := strings.Cut(stderr.String(), "\n")
			err = processError(cmp.Or(line, err.Error()))
		}
		done <- err
		remote.Close()
	}()

	// If ctx is canceled during the read, closing the connection interrupts it.
	stopCloseOnCancel := context.AfterFunc(ctx, func() { conn.Close() })
	greeting := make([]byte, len(want))
	_, err := io.ReadFull(conn, greeting)
	if !stopCloseOnCancel() {
		return nil, ctx.Err()
	}
	if err == nil && string(greeting) == want {
		return conn, nil
	}
	defer conn.Close()

	if err == nil {
		return nil, processError(fmt.Sprintf("the pod greets with %q, which this program does not know; update it", greeting))
	}

	// The read failed because the stream has ended, so the goroutine above has the real error.
	if err := <-done; err != nil {
		return nil, err
	}
	return nil, processError("the process in the pod has ended without an answer")
}

// processConn is a connection to the stdin and stdout of a process in a pod. The process exits when its stdin is
// closed.
type processConn struct {
	net.Conn
	stop func()
}

func (p processConn) Close() error {
	p.stop()
	return p.Conn.Close()
}
