//go:build linux

package server

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"slices"
	"sync"
	"time"

	v1 "k8s.io/api/core/v1"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/remotecommand"
	cri "k8s.io/cri-api/pkg/apis/runtime/v1"
	"k8s.io/cri-client/pkg/logs"
	streaming "k8s.io/cri-streaming/pkg/streaming/remotecommand"
)

// streamIdleTimeout is how long a stream may stay idle before it is closed. It matches the runtime's streaming server.
const streamIdleTimeout = 4 * time.Hour

// isStdinOnce reports whether a container has stdinOnce set and no TTY, as with `kubectl run -i`. Its single client
// expects the container's whole output, but an ordinary attach omits everything written before the client connected.
func isStdinOnce(pod *v1.Pod, container string) bool {
	return slices.ContainsFunc(pod.Spec.Containers, func(c v1.Container) bool {
		return c.Name == container && c.StdinOnce && !c.TTY
	})
}

// serveStdinOnceAttach serves an attach request for a stdinOnce container. It sends the output from the container's log
// and attaches only stdin. It succeeds even if the container has already exited, because after an error kubectl would
// fetch the whole log again.
func (s Server) serveStdinOnceAttach(w http.ResponseWriter, r *http.Request, pod *v1.Pod, name string) {
	instances, err := s.listInstances(r.Context(), pod, name)
	if err == nil && len(instances) == 0 {
		err = fmt.Errorf("container %s of pod %s/%s: %w", name, pod.Namespace, pod.Name, errNotFound)
	}
	if err != nil {
		writeError(w, err)
		return
	}

	options, err := streaming.NewOptions(r)
	if err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}

	attacher := stdinOnceAttacher{Server: s, pod: pod, container: instances[0]}
	streaming.ServeAttach(w, r, attacher, pod.Name, string(pod.UID), name, options, streamIdleTimeout,
		streaming.DefaultStreamCreationTimeout, streaming.SupportedStreamingProtocols)
}

// stdinOnceAttacher handles one attach request for a stdinOnce container.
type stdinOnceAttacher struct {
	Server
	pod       *v1.Pod
	container *cri.Container
}

// AttachContainer forwards stdin to the container and streams its log. It returns once the container has exited and all
// of its output has been sent.
func (a stdinOnceAttacher) AttachContainer(ctx context.Context, _, _, _ string, in io.Reader,
	out, errOut io.WriteCloser, _ bool,
	_ <-chan streaming.TerminalSize) error {
	ctx, cancel := context.WithCancel(ctx)
	var input sync.WaitGroup
	defer input.Wait()
	defer cancel() // runs before input.Wait, and stops the forwarding of stdin

	if in != nil && a.container.State != cri.ContainerState_CONTAINER_EXITED {
		input.Go(func() {
			if err := a.forwardStdin(ctx, in); err != nil && ctx.Err() == nil {
				a.Log.Debug("the input of a container ended", "pod", a.pod.Namespace+"/"+a.pod.Name, "error", err)
			}
		})
	}

	// Skip the output that the client has already received through a log request.
	path := a.logFile(a.pod, a.container)
	sent := a.logOffsets.take(a.container.Id, path)
	stdout := &skippingWriter{Writer: orDiscard(out), bytesToSkip: sent.stdoutBytes}
	stderr := &skippingWriter{Writer: orDiscard(errOut), bytesToSkip: sent.stderrBytes}
	options := &logs.LogOptions{Follow: true}
	return logs.ReadLogs(ctx, path, a.container.Id, options, logWaitingRuntime{a.Runtime}, stdout, stderr)
}

// forwardStdin copies in to the container's stdin until EOF or until ctx is canceled.
func (a stdinOnceAttacher) forwardStdin(ctx context.Context, in io.Reader) error {
	// Attaching works only once the runtime reports the container as running. This call waits for that.
	runtime := logWaitingRuntime{a.Runtime}
	if _, err := runtime.ContainerStatus(ctx, a.container.Id, false); err != nil {
		return err
	}

	response, err := a.Runtime.Attach(ctx, &cri.AttachRequest{ContainerId: a.container.Id, Stdin: true})
	if err != nil {
		return err
	}

	location, err := url.Parse(response.Url)
	if err != nil {
		return err
	}

	executor, err := remotecommand.NewSPDYExecutor(&rest.Config{}, http.MethodPost, location)
	if err != nil {
		return err
	}
	return executor.StreamWithContext(ctx, remotecommand.StreamOptions{Stdin: in})
}

func orDiscard(w io.WriteCloser) io.Writer {
	if w == nil {
		return io.Discard
	}
	return w
}
