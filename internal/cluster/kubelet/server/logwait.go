//go:build linux

package server

import (
	"context"
	"time"

	"k8s.io/apimachinery/pkg/util/wait"
	internalapi "k8s.io/cri-api/pkg/apis"
	cri "k8s.io/cri-api/pkg/apis/runtime/v1"
)

// logFlushDelay is how long it may take until the last lines of an ended container are in its log. containerd writes the
// log and reports the exit in parallel.
const logFlushDelay = 100 * time.Millisecond

// statusPollInterval is how often the runtime is asked whether a container runs.
const statusPollInterval = 50 * time.Millisecond

// logAwareRuntime is a runtime that reports a container only while it runs, or once its log is complete. After any other state
// than "running", ReadLogs of k8s.io/cri-client/pkg/logs reads a followed log for the last time.
type logAwareRuntime struct{ internalapi.RuntimeService }

// ContainerStatus returns the runtime's answer. It waits for the start of a container, which can write its first lines
// before the runtime says that it runs. It also waits if the container has ended less than logFlushDelay ago.
func (s logAwareRuntime) ContainerStatus(ctx context.Context, id string, verbose bool) (*cri.ContainerStatusResponse, error) {
	var r *cri.ContainerStatusResponse
	if err := wait.PollUntilContextCancel(ctx, statusPollInterval, true, func(ctx context.Context) (_ bool, err error) {
		r, err = s.RuntimeService.ContainerStatus(ctx, id, verbose)
		return r.GetStatus().GetState() != cri.ContainerState_CONTAINER_CREATED, err
	}); err != nil || r.GetStatus().GetState() != cri.ContainerState_CONTAINER_EXITED {
		return r, err
	}

	left := logFlushDelay - time.Since(time.Unix(0, r.GetStatus().GetFinishedAt()))
	if left <= 0 {
		return r, nil
	}

	select {
	case <-ctx.Done():
		return nil, ctx.Err()
	case <-time.After(min(left, logFlushDelay)):
		return r, nil
	}
}
