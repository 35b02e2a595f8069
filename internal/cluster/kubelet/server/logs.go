//go:build linux

package server

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"time"

	v1 "k8s.io/api/core/v1"
	cri "k8s.io/cri-api/pkg/apis/runtime/v1"
	"k8s.io/cri-client/pkg/logs"
	kubelettypes "k8s.io/kubelet/pkg/types"
)

// listInstances returns the runtime's containers for one container of a pod (one per restart), newest first.
func (s Server) listInstances(ctx context.Context, pod *v1.Pod, container string) ([]*cri.Container, error) {
	list, err := s.Runtime.ListContainers(ctx, &cri.ContainerFilter{LabelSelector: map[string]string{
		kubelettypes.KubernetesPodUIDLabel:        string(pod.UID),
		kubelettypes.KubernetesContainerNameLabel: container,
	}})

	// Sort by attempt instead of creation time, because the clock may have been set back.
	slices.SortFunc(list, func(a, b *cri.Container) int {
		return cmp.Compare(b.GetMetadata().GetAttempt(), a.GetMetadata().GetAttempt())
	})
	return list, err
}

// serveContainerLogs streams a container's log, and flushes each line as soon as it is written.
func (s Server) serveContainerLogs(w http.ResponseWriter, r *http.Request) {
	pod, err := s.findPod(r)
	if err != nil {
		writeError(w, err)
		return
	}

	options, previous, err := parseLogOptions(r.URL.Query(), time.Now())
	if err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}

	name := r.PathValue("container")
	instance, err := s.instanceForLogs(r.Context(), pod, name, previous)
	if err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}

	path := s.logFile(pod, instance)
	w.Header().Set("Content-Type", "text/plain")
	out, errOut := selectStreams(r.URL.Query().Get("stream"), &flushWriter{w})
	stdout := &countingWriter{Writer: out}
	stderr := &countingWriter{Writer: errOut}

	file, _ := os.Stat(path) // nil if there is no log
	err = logs.ReadLogs(r.Context(), path, instance.Id, options, logWaitingRuntime{s.Runtime}, stdout, stderr)

	// kubectl may fetch the whole log of a stdinOnce container and then attach. Remember how much was sent, so that the
	// attach does not send the same output again. Empty options mean that the whole log was requested.
	if file != nil && *options == (logs.LogOptions{}) && isStdinOnce(pod, name) {
		s.logOffsets.store(instance.Id, logOffset{
			file:        file,
			stdoutBytes: stdout.written,
			stderrBytes: stderr.written,
			sentAt:      time.Now(),
		})
	}

	if err != nil && !errors.Is(err, context.Canceled) {
		s.Log.Warn("reading a container log failed", "pod", pod.Namespace+"/"+pod.Name, "container", name, "error", err)
		http.Error(w, err.Error(), http.StatusInternalServerError)
	}
}

// logFile returns the path of the newest log file of a container instance.
func (s Server) logFile(pod *v1.Pod, c *cri.Container) string {
	podDir := fmt.Sprintf("%s_%s_%s", pod.Namespace, pod.Name, pod.UID)
	fileName := fmt.Sprintf("%d.log", c.GetMetadata().GetAttempt())
	return filepath.Join(s.LogDir, podDir, c.GetMetadata().GetName(), fileName)
}

// instanceForLogs returns the current or previous instance of a container. The error messages match the kubelet's
// validateContainerLogStatus.
func (s Server) instanceForLogs(
	ctx context.Context, pod *v1.Pod, container string, previous bool,
) (*cri.Container, error) {
	instances, err := s.listInstances(ctx, pod, container)
	if err != nil {
		return nil, err
	}

	onlyInstanceExited := len(instances) == 1 && instances[0].State == cri.ContainerState_CONTAINER_EXITED
	switch {
	case previous && len(instances) > 1:
		return instances[1], nil
	case previous && onlyInstanceExited && waitingState(pod, container) != nil:
		// The container is waiting to restart, so its newest instance counts as the previous one.
		return instances[0], nil
	case previous:
		return nil, fmt.Errorf("previous terminated container %q in pod %q not found", container, pod.Name)
	case len(instances) == 0:
		return nil, fmt.Errorf("container %q in pod %q is waiting to start: %s",
			container, pod.Name, waitingReason(pod, container))
	}
	return instances[0], nil
}

// waitingState returns the waiting state of the named container, or nil if it is not waiting.
func waitingState(pod *v1.Pod, container string) *v1.ContainerStateWaiting {
	for _, s := range slices.Concat(pod.Status.InitContainerStatuses, pod.Status.ContainerStatuses) {
		if s.Name == container {
			return s.State.Waiting
		}
	}
	return nil
}

// waitingReason describes why a container has not started yet.
func waitingReason(pod *v1.Pod, container string) string {
	state := waitingState(pod, container)
	switch {
	case state == nil:
		return "no status yet"
	case state.Reason == "ErrImagePull":
		return "image can't be pulled"
	case state.Reason == "ImagePullBackOff":
		return "trying and failing to pull image"
	}
	return state.Reason
}

// parseLogOptions parses the query parameters that correspond to v1.PodLogOptions.
func parseLogOptions(query url.Values, now time.Time) (options *logs.LogOptions, previous bool, err error) {
	options = &logs.LogOptions{Follow: boolParam(query, "follow"), Timestamp: boolParam(query, "timestamps")}

	// These two parameters are parsed alike. The map points to the field of options that each one sets.
	limitFields := map[string]**int64{"tailLines": &options.TailLines, "limitBytes": &options.LimitBytes}
	for name, field := range limitFields {
		text := query.Get(name)
		if text == "" {
			continue
		}
		n, err := strconv.ParseInt(text, 10, 64)
		if err != nil || n < 0 {
			return nil, false, fmt.Errorf("%s %q is not a number of at least 0", name, text)
		}
		*field = &n
	}

	if text := query.Get("sinceSeconds"); text != "" {
		n, err := strconv.ParseInt(text, 10, 64)
		if err != nil || n < 1 {
			return nil, false, fmt.Errorf("sinceSeconds %q is not a number of at least 1", text)
		}
		options.Since = now.Add(-time.Duration(n) * time.Second)
	}

	if text := query.Get("sinceTime"); text != "" {
		if options.Since, err = time.Parse(time.RFC3339, text); err != nil {
			return nil, false, fmt.Errorf("sinceTime: %w", err)
		}
	}
	return options, boolParam(query, "previous"), nil
}

// selectStreams returns the writers for a log's stdout and stderr. If name selects one stream, the other one is
// discarded; otherwise both go to w.
func selectStreams(name string, w io.Writer) (stdout, stderr io.Writer) {
	switch name {
	case v1.LogStreamStdout:
		return w, io.Discard
	case v1.LogStreamStderr:
		return io.Discard, w
	}
	return w, w
}

// flushWriter flushes the HTTP response after every write.
type flushWriter struct{ http.ResponseWriter }

func (f *flushWriter) Write(p []byte) (int, error) {
	n, err := f.ResponseWriter.Write(p)
	if err != nil {
		return n, err
	}
	return n, http.NewResponseController(f.ResponseWriter).Flush()
}
