//go:build linux

package kubelet

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"time"

	v1 "k8s.io/api/core/v1"
	crierrors "k8s.io/cri-api/pkg/errors"
	podutil "k8s.io/kubernetes/pkg/api/v1/pod"
	kubecontainer "k8s.io/kubernetes/pkg/kubelet/container"
	"k8s.io/kubernetes/pkg/kubelet/events"

	"minato/internal/cluster/kubelet/probe"
)

// minGrace is what every container gets between its stop signal and SIGKILL (kubelet's
// minimumGracePeriodInSeconds).
const minGrace = 2 * time.Second

// grace is how long a container has to stop (setTerminationGracePeriod of pkg/kubelet/kuberuntime).
func grace(pod *v1.Pod, c *v1.Container, reason killReason) time.Duration {
	seconds := func(n int64) time.Duration { return time.Duration(n) * time.Second }
	switch {
	case pod.DeletionGracePeriodSeconds != nil:
		return seconds(*pod.DeletionGracePeriodSeconds)
	case reason == killedByStartup && c.StartupProbe != nil && c.StartupProbe.TerminationGracePeriodSeconds != nil:
		return seconds(*c.StartupProbe.TerminationGracePeriodSeconds)
	case reason == killedByLiveness && c.LivenessProbe != nil && c.LivenessProbe.TerminationGracePeriodSeconds != nil:
		return seconds(*c.LivenessProbe.TerminationGracePeriodSeconds)
	case pod.Spec.TerminationGracePeriodSeconds != nil:
		return seconds(*pod.Spec.TerminationGracePeriodSeconds)
	}
	return minGrace
}

// containerStopper stops containers gracefully.
type containerStopper struct {
	runtime  *nodeRuntime
	monitor  *probe.Monitor
	hooks    *hookRunner
	recorder *recorder
	log      *slog.Logger
	begun    time.Time // start of this process's kubelet

	withdrawn func(ctx context.Context, namespace, name string) error // Config.WaitPodWithdrawn
	settled   func(ctx context.Context) error                         // Config.WaitDataplaneSynced
	settle    sync.Once

	hookFailed func(pod *v1.Pod, failure string) // optional: gets the cause, which the Event leaves out
}

// remainingGrace returns the grace period that a pod has left. It is shorter than grace if the deletion began before
// this process: the containers have already had a part of it.
func (s *containerStopper) remainingGrace(pod *v1.Pod, grace time.Duration) time.Duration {
	if pod.DeletionTimestamp == nil {
		return grace
	}
	asked := pod.DeletionTimestamp.Add(-grace) // in whole seconds
	if !asked.Before(s.begun.Truncate(time.Second)) {
		return grace
	}
	return min(grace, max(0, time.Until(pod.DeletionTimestamp.Time)))
}

// stop runs the preStop hook and stops a container within its grace period (killContainer of
// pkg/kubelet/kuberuntime). In between it waits until before is closed, if not nil: other containers have to end first.
// A container that no longer exists is no error.
func (s *containerStopper) stop(ctx context.Context, pod *v1.Pod, a killAction, ips []string,
	before <-chan struct{}) error {
	left := s.remainingGrace(pod, grace(pod, a.container, a.reason))
	message := a.message
	if message == "" {
		message = "Stopping container " + a.container.Name
	}

	s.monitor.MarkTerminating(a.id.ID)
	s.recorder.container(pod, a.container, v1.EventTypeNormal, events.KillingContainer, message)
	start := time.Now()
	if a.container.Lifecycle != nil && a.container.Lifecycle.PreStop != nil && left > 0 {
		hooking, cancel := context.WithTimeout(ctx, left)
		if failure := s.hooks.run(hooking, pod, a.container, a.id.ID, ips, a.container.Lifecycle.PreStop); failure != "" &&
			ctx.Err() == nil {
			s.recorder.container(pod, a.container, v1.EventTypeWarning, events.FailedPreStopHook, "PreStopHook failed")
			if time.Since(start) >= left { // the hook's own error does not name this limit
				failure = "the preStop hook of container " + a.container.Name + " did not end within " + left.String()
			}
			if s.hookFailed != nil {
				s.hookFailed(pod, failure)
			}
		}
		cancel()
	}

	if before != nil && left > 0 {
		select {
		case <-before:
		case <-time.After(left - time.Since(start)):
		case <-ctx.Done():
		}
	}

	left = max(left-time.Since(start), minGrace).Round(time.Second)
	err := s.runtime.StopContainer(ctx, a.id.ID, int64(left.Seconds()))
	if err != nil && !crierrors.IsNotFound(err) {
		return fmt.Errorf("stop container %s: %w", a.container.Name, err)
	}
	return nil
}

// withdrawLimit bounds the wait of waitWithdrawn. A load balancer address may have to move to another node, and some
// clients ignore the new announcement for a second. settleLimit bounds the wait for the data paths after a start:
// before they are up, no endpoint can be withdrawn.
const (
	withdrawLimit = 2 * time.Second
	settleLimit   = 10 * time.Second
)

// waitWithdrawn delays the stop signal of a deleted pod until no node sends it new connections. Otherwise, connections
// opened in the meantime would be refused, unless every application had a preStop hook that sleeps.
func (s *containerStopper) waitWithdrawn(ctx context.Context, pod *v1.Pod, runtime *kubecontainer.PodStatus) {
	if s.withdrawn == nil || pod.DeletionTimestamp == nil || pod.DeletionGracePeriodSeconds == nil {
		return
	}

	limit := min(withdrawLimit, time.Duration(*pod.DeletionGracePeriodSeconds)*time.Second)
	if limit == 0 { // forced deletion
		return
	}

	s.settle.Do(func() {
		if s.settled == nil {
			return
		}
		settling, cancel := context.WithTimeout(ctx, settleLimit)
		defer cancel()
		if err := s.settled(settling); err != nil && ctx.Err() == nil {
			s.log.Warn("the data path of some node is not ready yet; stopping pods anyway", "error", err)
		}
	})

	waiting, cancel := context.WithTimeout(ctx, limit)
	defer cancel()

	if err := s.withdrawn(waiting, pod.Namespace, pod.Name); err != nil && ctx.Err() == nil {
		s.recorder.Event(pod, v1.EventTypeWarning, "EndpointsNotWithdrawn",
			fmt.Sprintf("Stopped after %v although not every node has withdrawn the pod's endpoints: %v", limit, err))
	}
	if !pod.Spec.HostNetwork { // else the listeners of other programs would count too
		s.waitAccepted(waiting, runtime)
	}
}

// stopAll stops all running containers of a pod in parallel. Sidecars end after the regular containers, in reverse
// order.
func (s *containerStopper) stopAll(ctx context.Context, pod *v1.Pod, status *kubecontainer.PodStatus) error {
	var regular, all sync.WaitGroup
	errs := make(chan error, len(status.ContainerStatuses))
	sidecars := make(map[string]killAction)
	for _, c := range status.ContainerStatuses {
		if c.State == kubecontainer.ContainerStateExited || c.State == kubecontainer.ContainerStateCreated {
			continue
		}
		spec := kubecontainer.GetContainerSpec(pod, c.Name)
		if spec == nil {
			spec = &v1.Container{Name: c.Name}
		}
		kill := killAction{c.ID, spec, "", killedOtherwise}
		if podutil.IsRestartableInitContainer(spec) {
			sidecars[c.Name] = kill
			continue
		}
		regular.Go(func() { errs <- s.stop(ctx, pod, kill, status.IPs, nil) })
	}

	first := make(chan struct{})
	all.Go(func() { regular.Wait(); close(first) })
	previous := first
	for _, c := range slices.Backward(pod.Spec.InitContainers) {
		if kill, ok := sidecars[c.Name]; ok {
			before := previous
			ended := make(chan struct{})
			all.Go(func() { errs <- s.stop(ctx, pod, kill, status.IPs, before); close(ended) })
			previous = ended
		}
	}

	all.Wait()
	close(errs)
	var joined error
	for err := range errs {
		joined = errors.Join(joined, err)
	}
	return joined
}

// podIP returns the address of a pod's ports: its own or, if it has none, the node's.
func podIP(pod *v1.Pod, ips []string, nodeIP string) string {
	if pod.Spec.HostNetwork || len(ips) == 0 {
		return nodeIP
	}
	return ips[0]
}
