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
	err = c.connect(ctx, true, func(e remotecommand.Executor) (err error) {
		conn, err = start(ctx, e, greeting)
		return err
	})
	return conn, err
}

// exited is the first line of the error of a process that has run in a pod.
type exited string

func (e exited) Error() string { return string(e) }

func start(ctx context.Context, e remotecommand.Executor, want string) (net.Conn, error) {
	near, far := net.Pipe()
	// client-go would log each stream that is closed early.
	running, stop := context.WithCancel(klog.NewContext(context.Background(), klog.Logger{}))
	conn := process{near, stop}
	ended := make(chan error, 1)
	go func() { // ended by stop, or by the process
		problem := head{limit: 1024}
		err := e.StreamWithContext(running, remotecommand.StreamOptions{Stdin: far, Stdout: far, Stderr: &problem})
		if errors.As(err, new(exec.CodeExitError)) {
			line, _, _ := strings.Cut(problem.String(), "\n")
			err = exited(cmp.Or(line, err.Error()))
		}
		ended <- err
		far.Close()
	}()

	interrupt := context.AfterFunc(ctx, func() { conn.Close() })
	greeting := make([]byte, len(want))
	_, err := io.ReadFull(conn, greeting)
	if !interrupt() {
		return nil, ctx.Err()
	}
	if err == nil && string(greeting) == want {
		return conn, nil
	}
	defer conn.Close()

	if err == nil {
		return nil, exited(fmt.Sprintf("the pod greets with %q, which this program does not know; update it", greeting))
	}
	if err := <-ended; err != nil {
		return nil, err
	}
	return nil, exited("the process in the pod has ended without an answer")
}

// process is the input and output of a process in a pod. The process ends when its input is closed.
type process struct {
	net.Conn
	stop func()
}

func (p process) Close() error {
	p.stop()
	return p.Conn.Close()
}
