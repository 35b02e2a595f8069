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

// Dial starts the command, and returns its input and output once it has written a greeting. ctx limits only this wait.
func (c Command) Dial(ctx context.Context, greeting string) (conn net.Conn, err error) {
	err = c.withExecutor(ctx, true, func(e remotecommand.Executor) (err error) {
		conn, err = startProcess(ctx, e, greeting)
		return err
	})
	return conn, err
}

// processError is the first line of the error of a process that has run in a pod.
type processError string

func (e processError) Error() string { return string(e) }

func startProcess(ctx context.Context, e remotecommand.Executor, want string) (net.Conn, error) {
	local, remote := net.Pipe()
	// client-go would log each stream that is closed early.
	streamCtx, stop := context.WithCancel(klog.NewContext(context.Background(), klog.Logger{}))
	conn := processConn{local, stop}
	done := make(chan error, 1)
	go func() { // ended by stop, or by the process
		stderr := limitedBuffer{limit: 1024}
		err := e.StreamWithContext(streamCtx, remotecommand.StreamOptions{Stdin: remote, Stdout: remote, Stderr: &stderr})
		if errors.As(err, new(exec.CodeExitError)) {
			line, _, _ := strings.Cut(stderr.String(), "\n")
			err = processError(cmp.Or(line, err.Error()))
		}
		done <- err
		remote.Close()
	}()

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
	if err := <-done; err != nil {
		return nil, err
	}
	return nil, processError("the process in the pod has ended without an answer")
}

// processConn is the input and output of a process in a pod. The process ends when its input is closed.
type processConn struct {
	net.Conn
	stop func()
}

func (p processConn) Close() error {
	p.stop()
	return p.Conn.Close()
}
