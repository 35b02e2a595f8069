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
	reasonConfig    = "CreateContainerConfigError"
	reasonCreate    = "CreateContainerError"
	reasonRun       = "RunContainerError"
	reasonPostStart = "PostStartHookError"
	reasonCrashLoop = "CrashLoopBackOff"
)

const (
	backOffBase  = 10 * time.Second // of restarts and of pulls
	backOffLimit = 300 * time.Second
)

// startError says why a container could not be started, with the reason and message of its waiting state.
type startError struct {
	reason, message string
	retry           time.Time // earliest time of the next attempt; zero means after backOffBase
}

func (e *startError) Error() string { return e.reason + ": " + e.message }

// waiting is the reason why a container does not start.
type waiting struct {
	reason, message string
	until           time.Time // time of the next attempt
	hash            uint64    // of the specification that could not be started
}

// podSandbox is the sandbox that a container is started in, with what the container needs to know about its pod.
type podSandbox struct {
	id      string
	config  *cri.PodSandboxConfig
	ips     []string
	volumes map[string]volumes.Volume
	images  map[string]string // the runtime's IDs of the images that are volumes, by the names of the volumes
	status  *kubecontainer.PodStatus
}

// containerStarter starts containers. All pods share it.
type containerStarter struct {
	runtime  *nodeRuntime
	images   *imagePuller
	configs  *podConfigs
	hooks    *hookRunner
	stopper  *containerStopper
	recorder *recorder
	log      *slog.Logger
}

// podStarter starts the containers of one pod, and remembers why some of them do not start.
type podStarter struct {
	*containerStarter
	waiting  map[string]waiting         // by container name
	restarts map[string]*restartBackOff // by container name
}

// start starts one container, unless it is in back-off. If it did not start, wait is the time until the next attempt.
func (s podStarter) start(ctx context.Context, pod *v1.Pod, c *v1.Container, p podSandbox) (wait time.Duration,
	started bool) {
	if ctx.Err() != nil {
		return 0, false
	}

	hash := kubecontainer.HashContainer(c)
	if why, ok := s.waiting[c.Name]; ok && why.hash == hash && time.Now().Before(why.until) {
		return time.Until(why.until), false // still in back-off
	}

	err := s.backOff(pod, c, p.status)
	if err == nil {
		err = s.run(ctx, pod, c, p)
	}

	var why *startError
	switch {
	case err == nil:
		delete(s.waiting, c.Name)
		return 0, true
	case !errors.As(err, &why):
		why = &startError{reason: reasonRun, message: err.Error()}
	}

	if why.retry.IsZero() {
		why.retry = time.Now().Add(backOffBase)
	}

	s.waiting[c.Name] = waiting{why.reason, why.message, why.retry, hash}
	return max(time.Until(why.retry), time.Millisecond), false
}

// forgetStarted deletes the waiting reasons of containers that run by now.
func (s podStarter) forgetStarted(runtime *kubecontainer.PodStatus) {
	for name := range s.waiting {
		if c := runtime.FindContainerStatusByName(name); c != nil && c.State == kubecontainer.ContainerStateRunning {
			delete(s.waiting, name)
		}
	}
}

// retryLoaded ends the back-off of containers that wait for one of these images, which were just loaded.
func (s podStarter) retryLoaded(pod *v1.Pod, images []string) {
	for name, why := range s.waiting {
		c := kubecontainer.GetContainerSpec(pod, name)
		if c == nil || !slices.Contains([]string{reasonErrImagePull, reasonImagePullBackOff, reasonNeverPull}, why.reason) {
			continue
		}
		for _, image := range imagesOf(pod, c) {
			if contains(images, image) {
				s.images.forget(pullKey(pod, image))
				why.until = time.Time{}
				s.waiting[name] = why
			}
		}
	}
}

// backOff returns a *startError while a container that has ended has to wait for its restart.
func (s podStarter) backOff(pod *v1.Pod, c *v1.Container, runtime *kubecontainer.PodStatus) error {
	i := slices.IndexFunc(runtime.ContainerStatuses, func(s *kubecontainer.Status) bool {
		return s.Name == c.Name && s.State == kubecontainer.ContainerStateExited
	})
	if i < 0 {
		return nil
	}

	b := s.restarts[c.Name]
	if spec := c.Image + " " + c.Resources.String(); b == nil || b.spec != spec {
		b = &restartBackOff{spec: spec}
		s.restarts[c.Name] = b
	}

	due, ok := b.take(runtime.ContainerStatuses[i])
	if ok {
		return nil
	}

	s.recorder.container(pod, c, v1.EventTypeWarning, events.BackOffStartContainer,
		fmt.Sprintf("Back-off restarting failed container %s in pod %s", c.Name, podFormat(pod)))
	message := fmt.Sprintf("back-off %s restarting failed container=%s pod=%s", b.delay, c.Name, podFormat(pod))
	return &startError{reasonCrashLoop, message, due}
}

// run pulls, creates and starts one container, and runs its postStart hook (startContainer of pkg/kubelet/kuberuntime).
// Its error is a *startError, for which it has recorded an Event. The end of ctx cancels a pull or a hook, but not the
// creation and start of the container, which are quick.
func (s *containerStarter) run(ctx context.Context, pod *v1.Pod, c *v1.Container, p podSandbox) error {
	ref, err := s.images.image(ctx, pod, c, p.config)
	if err != nil {
		return s.failed(pod, c, "", err, "")
	}
	if p.images, err = s.imageVolumes(ctx, pod, c, p.config); err != nil {
		return s.failed(pod, c, "", err, "")
	}

	id, err := s.create(context.WithoutCancel(ctx), pod, c, ref, p)
	if err != nil || c.Lifecycle == nil || c.Lifecycle.PostStart == nil {
		return err
	}

	failure := s.hooks.run(ctx, pod, c, id, p.ips, c.Lifecycle.PostStart)
	switch {
	case failure == "":
		return nil
	case ctx.Err() != nil: // the pod is being deleted, or this process ends
		return &startError{reason: reasonPostStart, message: ctx.Err().Error()}
	}

	// The Event leaves out the output, which may contain secrets.
	s.recorder.container(pod, c, v1.EventTypeWarning, events.FailedPostStartHook, "PostStartHook failed")
	kill := killAction{kubecontainer.ContainerID{Type: runtimeName, ID: id}, c, "FailedPostStartHook", killedOtherwise}
	if err := s.stopper.stop(ctx, pod, kill, p.ips, nil); err != nil {
		s.log.Warn("cannot kill the container whose postStart hook failed", "pod", podFormat(pod), "container", c.Name,
			"error", err)
	}
	return &startError{reason: reasonPostStart, message: failure}
}

// create creates a container from a pulled image, and starts it.
func (s *containerStarter) create(ctx context.Context, pod *v1.Pod, c *v1.Container, ref string,
	p podSandbox) (id string, err error) {
	// An instance that was created but never started is left of a process that ended in between. It does not count as a
	// restart, so its number is used again.
	old := p.status.FindContainerStatusByName(c.Name)
	if old != nil && old.State == kubecontainer.ContainerStateCreated {
		if err := s.runtime.RemoveContainer(ctx, old.ID.ID); err != nil {
			return "", s.failed(pod, c, "", fmt.Errorf("remove a container that was never started: %w", err), reasonCreate)
		}
	}

	config, err := s.configs.container(ctx, pod, c, ref, p)
	if err != nil {
		return "", s.failed(pod, c, "", err, reasonConfig)
	}

	id, err = s.runtime.CreateContainer(ctx, p.id, config, p.config)
	if err != nil {
		return "", s.failed(pod, c, id, err, reasonCreate)
	}

	s.recorder.container(pod, c, v1.EventTypeNormal, events.CreatedContainer, "Container created")
	if err := s.runtime.StartContainer(ctx, id); err != nil {
		return "", s.failed(pod, c, id, err, reasonRun)
	}

	s.recorder.container(pod, c, v1.EventTypeNormal, events.StartedContainer, "Container started")
	return id, nil
}

// failed records an Event about a container that could not be started. The Event has no container ID, so that Events
// with the same cause are counted together.
func (s *containerStarter) failed(pod *v1.Pod, c *v1.Container, id string, err error, reason string) error {
	var known *startError
	if !errors.As(err, &known) {
		known = &startError{reason: reason, message: status.Convert(err).Message()}
	}
	message := "Error: " + known.message
	if reason == "" {
		message = "Error: " + known.reason
	}
	if id != "" {
		message = strings.ReplaceAll(message, id, c.Name)
	}
	s.recorder.container(pod, c, v1.EventTypeWarning, events.FailedToCreateContainer, message)
	return known
}
