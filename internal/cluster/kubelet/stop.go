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

// minGracePeriod is the least time that a container gets between its stop signal and SIGKILL (kubelet's
// minimumGracePeriodInSeconds).
const minGracePeriod = 2 * time.Second

// gracePeriod returns how long a container may take to stop (setTerminationGracePeriod of pkg/kubelet/kuberuntime).
func gracePeriod(pod *v1.Pod, c *v1.Container, reason killReason) time.Duration {
	seconds := func(n int64) time.Duration { return time.Duration(n) * time.Second }
	switch {
	case pod.DeletionGracePeriodSeconds != nil:
		return seconds(*pod.DeletionGracePeriodSeconds)
	case reason == killReasonStartupProbe && c.StartupProbe != nil && c.StartupProbe.TerminationGracePeriodSeconds != nil:
		return seconds(*c.StartupProbe.TerminationGracePeriodSeconds)
	case reason == killReasonLivenessProbe && c.LivenessProbe != nil &&
		c.LivenessProbe.TerminationGracePeriodSeconds != nil:
		return seconds(*c.LivenessProbe.TerminationGracePeriodSeconds)
	case pod.Spec.TerminationGracePeriodSeconds != nil:
		return seconds(*pod.Spec.TerminationGracePeriodSeconds)
	}
	return minGracePeriod
}

// containerStopper stops containers gracefully.
type containerStopper struct {
	runtime          *nodeRuntime
	probeMonitor     *probe.Monitor
	hooks            *hookRunner
	recorder         *recorder
	log              *slog.Logger
	kubeletStartedAt time.Time

	waitPodWithdrawn    func(ctx context.Context, namespace, name string) error // Config.WaitPodWithdrawn
	waitDataplaneSynced func(ctx context.Context) error                         // Config.WaitDataplaneSynced
	dataplaneSyncOnce   sync.Once

	onHookFailed func(pod *v1.Pod, failure string) // optional: receives the failure message, which the Event omits
}

// remainingGrace returns how much of the grace period a pod has left. A pod normally gets the full period. But if it
// was deleted before minato restarted, the time since its deletion is subtracted.
func (s *containerStopper) remainingGrace(pod *v1.Pod, grace time.Duration) time.Duration {
	if pod.DeletionTimestamp == nil {
		return grace
	}

	requestedAt := pod.DeletionTimestamp.Add(-grace) // DeletionTimestamp is the end of the grace period, in whole seconds
	if !requestedAt.Before(s.kubeletStartedAt.Truncate(time.Second)) {
		return grace
	}
	return min(grace, max(0, time.Until(pod.DeletionTimestamp.Time)))
}

// stopContainer runs the preStop hook and stops a container within its grace period (killContainer of
// pkg/kubelet/kuberuntime). If predecessorsDone is not nil, the stop signal waits until it is closed or the grace
// period is over. A container that no longer exists is not an error.
func (s *containerStopper) stopContainer(ctx context.Context, pod *v1.Pod, kill killAction, ips []string,
	predecessorsDone <-chan struct{}) error {
	remaining := s.remainingGrace(pod, gracePeriod(pod, kill.container, kill.reason))
	message := kill.message
	if message == "" {
		message = "Stopping container " + kill.container.Name
	}

	s.probeMonitor.MarkTerminating(kill.id.ID)
	s.recorder.containerEvent(pod, kill.container, v1.EventTypeNormal, events.KillingContainer, message)

	start := time.Now()
	hasPreStop := kill.container.Lifecycle != nil && kill.container.Lifecycle.PreStop != nil
	if hasPreStop && remaining > 0 {
		s.runPreStopHook(ctx, pod, kill, ips, remaining)
	}

	if predecessorsDone != nil && remaining > 0 {
		select {
		case <-predecessorsDone:
		case <-time.After(remaining - time.Since(start)):
		case <-ctx.Done():
		}
	}

	// The hook and the wait count against the grace period, but the container still gets at least minGracePeriod.
	remaining = max(remaining-time.Since(start), minGracePeriod).Round(time.Second)
	err := s.runtime.StopContainer(ctx, kill.id.ID, int64(remaining.Seconds()))
	if err != nil && !crierrors.IsNotFound(err) {
		return fmt.Errorf("stop container %s: %w", kill.container.Name, err)
	}
	return nil
}

// runPreStopHook runs the preStop hook of a container for at most timeout, and reports a failure.
func (s *containerStopper) runPreStopHook(ctx context.Context, pod *v1.Pod, kill killAction, ips []string,
	timeout time.Duration) {
	start := time.Now()
	hookCtx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()

	failure := s.hooks.run(hookCtx, pod, kill.container, kill.id.ID, ips, kill.container.Lifecycle.PreStop)
	if failure == "" || ctx.Err() != nil {
		return
	}

	s.recorder.containerEvent(pod, kill.container, v1.EventTypeWarning, events.FailedPreStopHook, "PreStopHook failed")
	if time.Since(start) >= timeout { // the hook's own error does not mention the timeout
		failure = "the preStop hook of container " + kill.container.Name + " did not end within " + timeout.String()
	}
	if s.onHookFailed != nil {
		s.onHookFailed(pod, failure)
	}
}

const (
	// withdrawTimeout bounds the wait for a pod's endpoints to be withdrawn. A load balancer IP may have to move to
	// another node, and some clients ignore the new announcement for a second.
	withdrawTimeout = 2 * time.Second
	// dataplaneSyncTimeout limits how long the first pod deletion after startup waits for the nodes' Service data planes,
	// which cannot withdraw endpoints until they are running.
	dataplaneSyncTimeout = 10 * time.Second
)

// waitEndpointsWithdrawn delays the stop signal of a deleted pod until no node sends it new connections. Otherwise,
// connections opened in the meantime would be refused, unless every application had a preStop hook that sleeps.
func (s *containerStopper) waitEndpointsWithdrawn(ctx context.Context, pod *v1.Pod, observed *kubecontainer.PodStatus) {
	if s.waitPodWithdrawn == nil || pod.DeletionTimestamp == nil || pod.DeletionGracePeriodSeconds == nil {
		return
	}

	timeout := min(withdrawTimeout, time.Duration(*pod.DeletionGracePeriodSeconds)*time.Second)
	if timeout == 0 { // forced deletion
		return
	}

	// After startup, the data planes may still have the state of an earlier process. Wait once for them to catch up.
	s.dataplaneSyncOnce.Do(func() {
		if s.waitDataplaneSynced == nil {
			return
		}
		syncCtx, cancel := context.WithTimeout(ctx, dataplaneSyncTimeout)
		defer cancel()
		if err := s.waitDataplaneSynced(syncCtx); err != nil && ctx.Err() == nil {
			s.log.Warn("the data path of some node is not ready yet; stopping pods anyway", "error", err)
		}
	})

	waitCtx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()

	if err := s.waitPodWithdrawn(waitCtx, pod.Namespace, pod.Name); err != nil && ctx.Err() == nil {
		s.recorder.Event(pod, v1.EventTypeWarning, "EndpointsNotWithdrawn",
			fmt.Sprintf("Stopped after %v although not every node has withdrawn the pod's endpoints: %v", timeout, err))
	}
	// Let the pod accept its queued connections. Skip hostNetwork pods, whose sockets are mixed with other processes'.
	if !pod.Spec.HostNetwork {
		s.waitPendingConnsAccepted(waitCtx, observed)
	}
}

// stopAll stops all running containers of a pod. Regular containers stop in parallel, and sidecars stop after them, in
// reverse order.
func (s *containerStopper) stopAll(ctx context.Context, pod *v1.Pod, status *kubecontainer.PodStatus) error {
	var regularStops, wg sync.WaitGroup
	errs := make(chan error, len(status.ContainerStatuses))
	sidecars := make(map[string]killAction)
	for _, c := range status.ContainerStatuses {
		if c.State == kubecontainer.ContainerStateExited || c.State == kubecontainer.ContainerStateCreated {
			continue
		}

		spec := kubecontainer.GetContainerSpec(pod, c.Name)
		if spec == nil { // for example in an orphaned pod, whose spec is unknown
			spec = &v1.Container{Name: c.Name}
		}
		kill := killAction{id: c.ID, container: spec, reason: killReasonOther}
		if podutil.IsRestartableInitContainer(spec) {
			sidecars[c.Name] = kill
			continue
		}
		regularStops.Go(func() { errs <- s.stopContainer(ctx, pod, kill, status.IPs, nil) })
	}

	regularDone := make(chan struct{})
	wg.Go(func() {
		regularStops.Wait()
		close(regularDone)
	})

	// Chain the sidecars. All run their preStop hooks at once, but each gets its stop signal only after the sidecar that
	// follows it in the spec has stopped. The last sidecar waits for the regular containers.
	previousDone := regularDone
	for _, c := range slices.Backward(pod.Spec.InitContainers) {
		if kill, ok := sidecars[c.Name]; ok {
			predecessorsDone := previousDone
			done := make(chan struct{})
			wg.Go(func() {
				errs <- s.stopContainer(ctx, pod, kill, status.IPs, predecessorsDone)
				close(done)
			})
			previousDone = done
		}
	}

	wg.Wait()
	close(errs)

	var joined error
	for err := range errs {
		joined = errors.Join(joined, err)
	}
	return joined
}

// podIP returns the IP at which a pod's ports are reachable: the pod's own IP or, if it has none, the node's.
func podIP(pod *v1.Pod, ips []string, nodeIP string) string {
	if pod.Spec.HostNetwork || len(ips) == 0 {
		return nodeIP
	}
	return ips[0]
}
