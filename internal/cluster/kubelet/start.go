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
	initialBackOff = 10 * time.Second // of restarts and of pulls
	maxBackOff     = 300 * time.Second
)

// startError says why a container could not be started, with the reason and message of its waiting state.
type startError struct {
	reason, message string
	retryAt         time.Time // earliest time of the next attempt; zero means after initialBackOff
}

func (e *startError) Error() string { return e.reason + ": " + e.message }

// waitingState is the reason why a container does not start.
type waitingState struct {
	reason, message string
	retryAt         time.Time // time of the next attempt
	hash            uint64    // of the specification that could not be started
}

// podSandbox is the sandbox that a container is started in, with what the container needs to know about its pod.
type podSandbox struct {
	id             string
	config         *cri.PodSandboxConfig
	ips            []string
	volumes        map[string]volumes.Volume
	imageVolumeIDs map[string]string // the runtime's IDs of the images that are volumes, by the names of the volumes
	status         *kubecontainer.PodStatus
}

// containerStarter starts containers. All pods share it.
type containerStarter struct {
	runtime  *nodeRuntime
	images   *imagePuller
	configs  *podConfigGenerator
	hooks    *hookRunner
	stopper  *containerStopper
	recorder *recorder
	log      *slog.Logger
}

// podStarter starts the containers of one pod, and remembers why some of them do not start.
type podStarter struct {
	*containerStarter
	waiting  map[string]waitingState    // by container name
	restarts map[string]*restartBackOff // by container name
}

// tryStart starts one container, unless it is in back-off. If it did not start, wait is the time until the next attempt.
func (s podStarter) tryStart(ctx context.Context, pod *v1.Pod, c *v1.Container, sandbox podSandbox) (wait time.Duration,
	started bool) {
	if ctx.Err() != nil {
		return 0, false
	}

	hash := kubecontainer.HashContainer(c)
	if why, ok := s.waiting[c.Name]; ok && why.hash == hash && time.Now().Before(why.retryAt) {
		return time.Until(why.retryAt), false // still in back-off
	}

	err := s.checkRestartBackOff(pod, c, sandbox.status)
	if err == nil {
		err = s.startContainer(ctx, pod, c, sandbox)
	}

	var why *startError
	switch {
	case err == nil:
		delete(s.waiting, c.Name)
		return 0, true
	case !errors.As(err, &why):
		why = &startError{reason: reasonRunError, message: err.Error()}
	}

	if why.retryAt.IsZero() {
		why.retryAt = time.Now().Add(initialBackOff)
	}

	s.waiting[c.Name] = waitingState{why.reason, why.message, why.retryAt, hash}
	return max(time.Until(why.retryAt), time.Millisecond), false
}

// clearWaitingOfRunning deletes the waiting reasons of containers that run by now.
func (s podStarter) clearWaitingOfRunning(observed *kubecontainer.PodStatus) {
	for name := range s.waiting {
		if c := observed.FindContainerStatusByName(name); c != nil && c.State == kubecontainer.ContainerStateRunning {
			delete(s.waiting, name)
		}
	}
}

// retryLoadedImages ends the back-off of containers that wait for one of these images, which were just loaded.
func (s podStarter) retryLoadedImages(pod *v1.Pod, images []string) {
	for name, state := range s.waiting {
		c := kubecontainer.GetContainerSpec(pod, name)
		if c == nil || !slices.Contains([]string{reasonErrImagePull, reasonImagePullBackOff, reasonErrImageNeverPull}, state.reason) {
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

// checkRestartBackOff returns a *startError while a container that has ended has to wait for its restart.
func (s podStarter) checkRestartBackOff(pod *v1.Pod, c *v1.Container, observed *kubecontainer.PodStatus) error {
	i := slices.IndexFunc(observed.ContainerStatuses, func(s *kubecontainer.Status) bool {
		return s.Name == c.Name && s.State == kubecontainer.ContainerStateExited
	})
	if i < 0 {
		return nil
	}

	backOff := s.restarts[c.Name]
	if spec := c.Image + " " + c.Resources.String(); backOff == nil || backOff.spec != spec {
		backOff = &restartBackOff{spec: spec}
		s.restarts[c.Name] = backOff
	}

	due, ok := backOff.tryRestart(observed.ContainerStatuses[i])
	if ok {
		return nil
	}

	s.recorder.containerEvent(pod, c, v1.EventTypeWarning, events.BackOffStartContainer,
		fmt.Sprintf("Back-off restarting failed container %s in pod %s", c.Name, formatPod(pod)))
	message := fmt.Sprintf("back-off %s restarting failed container=%s pod=%s", backOff.delay, c.Name, formatPod(pod))
	return &startError{reasonCrashLoop, message, due}
}

// startContainer pulls, creates and starts one container, and runs its postStart hook (startContainer of pkg/kubelet/kuberuntime).
// Its error is a *startError, for which it has recorded an Event. The end of ctx cancels a pull or a hook, but not the
// creation and start of the container, which are quick.
func (s *containerStarter) startContainer(ctx context.Context, pod *v1.Pod, c *v1.Container, sandbox podSandbox) error {
	ref, err := s.images.ensureImage(ctx, pod, c, sandbox.config)
	if err != nil {
		return s.reportFailure(pod, c, "", err, "")
	}
	if sandbox.imageVolumeIDs, err = s.pullImageVolumes(ctx, pod, c, sandbox.config); err != nil {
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
	case ctx.Err() != nil: // the pod is being deleted, or this process ends
		return &startError{reason: reasonPostStartError, message: ctx.Err().Error()}
	}

	// The Event leaves out the output, which may contain secrets.
	s.recorder.containerEvent(pod, c, v1.EventTypeWarning, events.FailedPostStartHook, "PostStartHook failed")
	kill := killAction{kubecontainer.ContainerID{Type: runtimeName, ID: id}, c, "FailedPostStartHook", killReasonOther}
	if err := s.stopper.stopContainer(ctx, pod, kill, sandbox.ips, nil); err != nil {
		s.log.Warn("cannot kill the container whose postStart hook failed", "pod", formatPod(pod), "container", c.Name,
			"error", err)
	}
	return &startError{reason: reasonPostStartError, message: failure}
}

// createAndStart creates a container from a pulled image, and starts it.
func (s *containerStarter) createAndStart(ctx context.Context, pod *v1.Pod, c *v1.Container, ref string,
	sandbox podSandbox) (id string, err error) {
	// An instance that was created but never started is left of a process that ended in between. It does not count as a
	// restart, so its number is used again.
	old := sandbox.status.FindContainerStatusByName(c.Name)
	if old != nil && old.State == kubecontainer.ContainerStateCreated {
		if err := s.runtime.RemoveContainer(ctx, old.ID.ID); err != nil {
			return "", s.reportFailure(pod, c, "", fmt.Errorf("remove a container that was never started: %w", err), reasonCreateError)
		}
	}

	config, err := s.configs.containerConfig(ctx, pod, c, ref, sandbox)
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

// reportFailure records an Event about a container that could not be started. The Event has no container ID, so that Events
// with the same cause are counted together.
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
