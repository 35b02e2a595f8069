// Package podexec runs a command in a pod. The connection goes through the API server and the kubelet, so it depends on
// no Service, and the API server checks the user's permissions.
package podexec

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"sync"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/kubernetes/scheme"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/remotecommand"
	"k8s.io/client-go/util/exec"
)

// Command is a command to run in a container of a pod.
type Command struct {
	API  kubernetes.Interface
	REST *rest.Config // the configuration from which API was created

	Namespace, Pod, Container string
	Argv                      []string
}

// Output runs the command, and returns the first limit bytes of its output. stdin may be nil. An error includes the
// command's error output.
func (c Command) Output(ctx context.Context, stdin []byte, limit int) (output string, err error) {
	err = c.withExecutor(ctx, stdin != nil, func(e remotecommand.Executor) error {
		stdout, stderr := &limitedBuffer{limit: limit}, &limitedBuffer{limit: limit}
		streams := remotecommand.StreamOptions{Stdout: stdout, Stderr: stderr}
		if stdin != nil {
			streams.Stdin = bytes.NewReader(stdin)
		}

		if err := e.StreamWithContext(ctx, streams); err != nil {
			return cmp.Or(ctx.Err(), fmt.Errorf("%w%s", err, strings.TrimRight(": "+stderr.String(), ": \n")))
		}
		output = stdout.String()
		return nil
	})
	return output, err
}

// withExecutor calls run with a WebSocket executor. If the command could not be started, it calls run again with SPDY.
//
// Both are needed: some proxies in front of the API server pass only WebSockets, whereas old API servers lack them.
// WebSockets also need the RBAC verb get.
func (c Command) withExecutor(ctx context.Context, stdin bool, run func(remotecommand.Executor) error) error {
	url := c.API.CoreV1().RESTClient().Post().Namespace(c.Namespace).Resource("pods").Name(c.Pod).SubResource("exec").
		VersionedParams(&corev1.PodExecOptions{
			Container: c.Container,
			Command:   c.Argv,
			Stdin:     stdin,
			Stdout:    true,
			Stderr:    true,
		}, scheme.ParameterCodec).Timeout(0).URL()

	e, err := remotecommand.NewWebSocketExecutor(c.REST, http.MethodGet, url.String())
	if err == nil {
		err = run(e)
	}
	if err == nil || ctx.Err() != nil {
		return err
	}
	if errors.As(err, new(processError)) || errors.As(err, new(exec.CodeExitError)) {
		return err // the command ran and failed, so do not run it again
	}

	e, err = remotecommand.NewSPDYExecutor(c.REST, http.MethodPost, url)
	if err != nil {
		return err
	}
	return run(e)
}

// limitedBuffer keeps the first limit bytes written to it and discards the rest. It has a lock because a stream may
// still write after its context is done.
type limitedBuffer struct {
	limit int
	mu    sync.Mutex
	text  []byte
}

func (b *limitedBuffer) Write(p []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.text = append(b.text, p[:min(len(p), b.limit-len(b.text))]...)
	return len(p), nil
}

func (b *limitedBuffer) String() string {
	b.mu.Lock()
	defer b.mu.Unlock()
	return string(b.text)
}
