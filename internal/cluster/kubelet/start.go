//go:build linux

package kubelet

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"time"

	"google.golang.org/grpc/status"
	v1 "k8s.io/api/core/v1"
	cri "k8s.io/cri-api/pkg/apis/runtime/v1"
	kubecontainer "k8s.io/kubernetes/pkg/kubelet/container"
	"k8s.io/kubernetes/pkg/kubelet/events"

	"minato/internal/cluster/kubelet/volumes"
)

// The waiting reasons of a container that could not be started (pkg/kubelet/kuberuntime).
const (
	reasonCreateConfigError = "CreateContainerConfigError"
	reasonCreateError       = "CreateContainerError"
	reasonRunError          = "RunContainerError"
	reasonPostStartError    = "PostStartHookError"
	reasonCrashLoop         = "CrashLoopBackOff"
)

const (
	initialBackOff = 10 * time.Second // applies to both restarts and image pulls
	maxBackOff     = 300 * time.Second
)

// startError says why a container could not be started, with the reason and message of its waiting state.
type startError struct {
	reason, message string
	retryAt         time.Time // earliest time of the next attempt; zero means after initialBackOff
}

func (e *startError) Error() string { return e.reason + ": " + e.message }

// waitingState records why a container could not be started, and when to try again.
type waitingState struct {
	reason, message string
	retryAt         time.Time
	specHash        uint64 // hash of the container spec that failed to start
}

// podSandbox is the sandbox that a container is started in, together with the pod's addresses, volumes and status.
type podSandbox struct {
	id             string
	config         *cri.PodSandboxConfig
	ips            []string
	volumes        map[string]volumes.Volume
	imageVolumeIDs map[string]string // image IDs of the image volumes, keyed by volume name
	status         *kubecontainer.PodStatus
}

// containerStarter starts containers. All pods share it.
type containerStarter struct {
	runtime         *nodeRuntime
	images          *imagePuller
	configGenerator *podConfigGenerator
	hooks           *hookRunner
	stopper         *containerStopper
	recorder        *recorder
	log             *slog.Logger
}

// podStarter starts the containers of one pod, and remembers why some of them do not start.
type podStarter struct {
	*containerStarter
	waiting         map[string]waitingState    // by container name
	restartBackOffs map[string]*restartBackOff // by container name
}

// tryStart starts one container, unless it is in back-off. If it did not start, wait is the time until the next
// attempt.
func (s podStarter) tryStart(ctx context.Context, pod *v1.Pod, c *v1.Container, sandbox podSandbox) (wait time.Duration,
	started bool) {
	if ctx.Err() != nil {
		return 0, false
	}

	// After a failed start, wait for the back-off to expire, unless the container's spec has changed since.
	hash := kubecontainer.HashContainer(c)
	state, isWaiting := s.waiting[c.Name]
	if isWaiting && state.specHash == hash && time.Now().Before(state.retryAt) {
		return time.Until(state.retryAt), false
	}

	err := s.checkRestartBackOff(pod, c, sandbox.status)
	if err == nil {
		err = s.startContainer(ctx, pod, c, sandbox)
	}
	if err == nil {
		delete(s.waiting, c.Name)
		return 0, true
	}

	// The start failed. Remember why, for the pod's status, and when to try again.
	var startErr *startError
	if !errors.As(err, &startErr) {
		startErr = &startError{reason: reasonRunError, message: err.Error()}
	}
	if startErr.retryAt.IsZero() {
		startErr.retryAt = time.Now().Add(initialBackOff)
	}

	s.waiting[c.Name] = waitingState{
		reason:   startErr.reason,
		message:  startErr.message,
		retryAt:  startErr.retryAt,
		specHash: hash,
	}
	return max(time.Until(startErr.retryAt), time.Millisecond), false
}

// clearStaleWaitingStates forgets the start failures of containers that are now running.
func (s podStarter) clearStaleWaitingStates(observed *kubecontainer.PodStatus) {
	for name := range s.waiting {
		if c := observed.FindContainerStatusByName(name); c != nil && c.State == kubecontainer.ContainerStateRunning {
			delete(s.waiting, name)
		}
	}
}

// retryLoadedImages resets the back-off of containers that are waiting for one of the newly loaded images.
func (s podStarter) retryLoadedImages(pod *v1.Pod, images []string) {
	for name, state := range s.waiting {
		c := kubecontainer.GetContainerSpec(pod, name)
		if c == nil || !isImageMissing(state.reason) {
			continue
		}

		for _, image := range requiredImages(pod, c) {
			if containsImage(images, image) {
				s.images.resetBackOff(pullKey(pod, image))
				state.retryAt = time.Time{}
				s.waiting[name] = state
			}
		}
	}
}

// isImageMissing reports whether a waiting reason means that the container's image is not on the node.
func isImageMissing(reason string) bool {
	return reason == reasonErrImagePull || reason == reasonImagePullBackOff || reason == reasonErrImageNeverPull
}

// checkRestartBackOff returns a *startError if the container has exited and its restart is not due yet.
func (s podStarter) checkRestartBackOff(pod *v1.Pod, c *v1.Container, observed *kubecontainer.PodStatus) error {
	lastExited := slices.IndexFunc(observed.ContainerStatuses, func(s *kubecontainer.Status) bool {
		return s.Name == c.Name && s.State == kubecontainer.ContainerStateExited
	})
	if lastExited < 0 {
		return nil
	}

	// A new image or new resources reset the back-off.
	backOff := s.restartBackOffs[c.Name]
	spec := c.Image + " " + c.Resources.String()
	if backOff == nil || backOff.imageAndResources != spec {
		backOff = &restartBackOff{imageAndResources: spec}
		s.restartBackOffs[c.Name] = backOff
	}

	due, ok := backOff.tryRestart(observed.ContainerStatuses[lastExited])
	if ok {
		return nil
	}

	s.recorder.containerEvent(pod, c, v1.EventTypeWarning, events.BackOffStartContainer,
		fmt.Sprintf("Back-off restarting failed container %s in pod %s", c.Name, formatPod(pod)))
	message := fmt.Sprintf("back-off %s restarting failed container=%s pod=%s", backOff.delay, c.Name, formatPod(pod))
	return &startError{reason: reasonCrashLoop, message: message, retryAt: due}
}

// startContainer pulls, creates and starts one container, and runs its postStart hook (startContainer of
// pkg/kubelet/kuberuntime). On failure it records an Event and returns a *startError. Canceling ctx aborts a pull or a
// hook, but not the creation and start of the container, which are quick.
func (s *containerStarter) startContainer(ctx context.Context, pod *v1.Pod, c *v1.Container, sandbox podSandbox) error {
	ref, err := s.images.ensureImage(ctx, pod, c, sandbox.config)
	if err != nil {
		return s.reportFailure(pod, c, "", err, "")
	}
	sandbox.imageVolumeIDs, err = s.pullImageVolumes(ctx, pod, c, sandbox.config)
	if err != nil {
		return s.reportFailure(pod, c, "", err, "")
	}

	id, err := s.createAndStart(context.WithoutCancel(ctx), pod, c, ref, sandbox)
	if err != nil || c.Lifecycle == nil || c.Lifecycle.PostStart == nil {
		return err
	}

	failure := s.hooks.run(ctx, pod, c, id, sandbox.ips, c.Lifecycle.PostStart)
	switch {
	case failure == "":
		return nil
	case ctx.Err() != nil: // the pod is being deleted, or the process is exiting
		return &startError{reason: reasonPostStartError, message: ctx.Err().Error()}
	}

	// The postStart hook failed, so kill the container. The Event leaves out the output, which may contain secrets.
	s.recorder.containerEvent(pod, c, v1.EventTypeWarning, events.FailedPostStartHook, "PostStartHook failed")
	kill := killAction{
		id:        kubecontainer.ContainerID{Type: runtimeName, ID: id},
		container: c,
		message:   "FailedPostStartHook",
		reason:    killReasonOther,
	}
	if err := s.stopper.stopContainer(ctx, pod, kill, sandbox.ips, nil); err != nil {
		s.log.Warn("cannot kill the container whose postStart hook failed", "pod", formatPod(pod), "container", c.Name,
			"error", err)
	}
	return &startError{reason: reasonPostStartError, message: failure}
}

// createAndStart creates a container from a pulled image, and starts it.
func (s *containerStarter) createAndStart(ctx context.Context, pod *v1.Pod, c *v1.Container, ref string,
	sandbox podSandbox) (id string, err error) {
	// If minato exited between creating and starting this container, remove the leftover. The new container reuses its
	// attempt number, so this does not count as a restart.
	old := sandbox.status.FindContainerStatusByName(c.Name)
	if old != nil && old.State == kubecontainer.ContainerStateCreated {
		if err := s.runtime.RemoveContainer(ctx, old.ID.ID); err != nil {
			err = fmt.Errorf("remove a container that was never started: %w", err)
			return "", s.reportFailure(pod, c, "", err, reasonCreateError)
		}
	}

	config, err := s.configGenerator.containerConfig(ctx, pod, c, ref, sandbox)
	if err != nil {
		return "", s.reportFailure(pod, c, "", err, reasonCreateConfigError)
	}

	id, err = s.runtime.CreateContainer(ctx, sandbox.id, config, sandbox.config)
	if err != nil {
		return "", s.reportFailure(pod, c, id, err, reasonCreateError)
	}

	s.recorder.containerEvent(pod, c, v1.EventTypeNormal, events.CreatedContainer, "Container created")
	if err := s.runtime.StartContainer(ctx, id); err != nil {
		return "", s.reportFailure(pod, c, id, err, reasonRunError)
	}

	s.recorder.containerEvent(pod, c, v1.EventTypeNormal, events.StartedContainer, "Container started")
	return id, nil
}

// reportFailure records an Event about a container that could not be started, and returns err as a *startError. Pass an
// empty reason for image errors, which carry their own. In the Event, the container's name replaces id, so that
// repeated Events are identical and get aggregated.
func (s *containerStarter) reportFailure(pod *v1.Pod, c *v1.Container, id string, err error, reason string) error {
	var startErr *startError
	if !errors.As(err, &startErr) {
		startErr = &startError{reason: reason, message: status.Convert(err).Message()}
	}

	message := "Error: " + startErr.message
	if reason == "" {
		message = "Error: " + startErr.reason
	}
	if id != "" {
		message = strings.ReplaceAll(message, id, c.Name)
	}

	s.recorder.containerEvent(pod, c, v1.EventTypeWarning, events.FailedToCreateContainer, message)
	return startErr
}
