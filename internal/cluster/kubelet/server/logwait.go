//go:build linux

package server

import (
	"context"
	"time"

	"k8s.io/apimachinery/pkg/util/wait"
	internalapi "k8s.io/cri-api/pkg/apis"
	cri "k8s.io/cri-api/pkg/apis/runtime/v1"
)

// logFlushDelay is how long the last lines of an exited container may take to reach its log file. containerd writes the
// log and reports the exit in parallel.
const logFlushDelay = 100 * time.Millisecond

// statusPollInterval is how often the runtime is polled while waiting for a container to start.
const statusPollInterval = 50 * time.Millisecond

// logWaitingRuntime delays ContainerStatus until the container is running or its log is complete. This is needed
// because ReadLogs (k8s.io/cri-client/pkg/logs) stops following a log as soon as it sees any state other than
// "running".
type logWaitingRuntime struct{ internalapi.RuntimeService }

// ContainerStatus waits until the container has started, and returns its status. The wait is needed because a container
// can write its first lines before the runtime reports it as running. For an exited container, it also waits until
// logFlushDelay after the exit.
func (r logWaitingRuntime) ContainerStatus(ctx context.Context, id string,
	verbose bool) (*cri.ContainerStatusResponse, error) {
	var response *cri.ContainerStatusResponse
	hasStarted := func(ctx context.Context) (_ bool, err error) {
		response, err = r.RuntimeService.ContainerStatus(ctx, id, verbose)
		return response.GetStatus().GetState() != cri.ContainerState_CONTAINER_CREATED, err
	}
	if err := wait.PollUntilContextCancel(ctx, statusPollInterval, true, hasStarted); err != nil {
		return response, err
	}
	if response.GetStatus().GetState() != cri.ContainerState_CONTAINER_EXITED {
		return response, nil
	}

	finishedAt := time.Unix(0, response.GetStatus().GetFinishedAt())
	remaining := logFlushDelay - time.Since(finishedAt)
	if remaining <= 0 {
		return response, nil
	}

	select {
	case <-ctx.Done():
		return nil, ctx.Err()
	case <-time.After(min(remaining, logFlushDelay)): // capped, in case the system clock was set back
		return response, nil
	}
}
