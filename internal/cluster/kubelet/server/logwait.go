//go:build linux

package server

import (
	"context"
	"time"

	"k8s.io/apimachinery/pkg/util/wait"
	internalapi "k8s.io/cri-api/pkg/apis"
	cri "k8s.io/cri-api/pkg/apis/runtime/v1"
)

// settleTime is how long it may take until the last lines of an ended container are in its log. containerd writes the
// log and reports the exit in parallel.
const settleTime = 100 * time.Millisecond

// pollTime is how often the runtime is asked whether a container runs.
const pollTime = 50 * time.Millisecond

// settled is a runtime that reports a container only while it runs, or once its log is complete. After any other state
// than "running", ReadLogs of k8s.io/cri-client/pkg/logs reads a followed log for the last time.
type settled struct{ internalapi.RuntimeService }

// ContainerStatus returns the runtime's answer. It waits for the start of a container, which can write its first lines
// before the runtime says that it runs. It also waits if the container has ended less than settleTime ago.
func (s settled) ContainerStatus(ctx context.Context, id string, verbose bool) (*cri.ContainerStatusResponse, error) {
	var r *cri.ContainerStatusResponse
	if err := wait.PollUntilContextCancel(ctx, pollTime, true, func(ctx context.Context) (_ bool, err error) {
		r, err = s.RuntimeService.ContainerStatus(ctx, id, verbose)
		return r.GetStatus().GetState() != cri.ContainerState_CONTAINER_CREATED, err
	}); err != nil || r.GetStatus().GetState() != cri.ContainerState_CONTAINER_EXITED {
		return r, err
	}

	left := settleTime - time.Since(time.Unix(0, r.GetStatus().GetFinishedAt()))
	if left <= 0 {
		return r, nil
	}

	select {
	case <-ctx.Done():
		return nil, ctx.Err()
	case <-time.After(min(left, settleTime)):
		return r, nil
	}
}
